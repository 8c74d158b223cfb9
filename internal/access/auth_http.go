package access

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
)

// httpAuth authenticates clients with a request to an HTTP service.
type httpAuth struct {
	*httpService
	ttl             time.Duration
	limit           *fairshare.Semaphore // lets addresses take turns
	allowsAnonymous bool                 // access.anonymous is true
}

func (h *httpAuth) method() Method { return ByHTTP }

func (h *httpAuth) semaphore() *fairshare.Semaphore { return h.limit }

func (h *httpAuth) tryCached(p *ClientIdentity, password []byte) (a loginVerdict, known bool) {
	// The service may decide by certificate or client ID, except that mosquitto-go-auth never does.
	skipsNameless := h.hasGoAuthResponses() || h.allowsAnonymous && p.Certificate() == nil
	return pass, p.User == "" && password == nil && skipsNameless
}

func (h *httpAuth) authenticate(ctx context.Context, p *ClientIdentity, password []byte) (loginVerdict, error) {
	v := &templateValues{ClientIdentity: new(*p), password: password}
	key := h.keyOf(0, append(slices.Clip(h.placeholders), usernameSlot), v)
	a, err := h.ask(ctx, key, p.User, p.ShareKey(), h.ttl, func(ctx context.Context) (any, int, error) {
		r, err := h.requestLogin(ctx, v)
		if err != nil {
			return nil, 0, err
		}
		return r, 2 + r.size/256, nil
	})
	if err != nil {
		return pass, err
	}
	verdict, err := a.value.(*httpResponse).applyTo(p)
	if verdict == allow {
		p.login = newExternalLogin(p.User, password, a)
	}
	return verdict, err
}

var superuserFields = map[string]template{"username": {texts: []string{"", ""}, slots: []slot{usernameSlot}}}

func (h *httpAuth) requestLogin(ctx context.Context, v *templateValues) (*httpResponse, error) {
	r, err := h.call(ctx, h.url.expand(v, escapeURLValue), h.fields, v)
	if err != nil || r.Result != resultAllow || h.o.SuperuserURL == "" {
		return r, err
	}
	super, err := h.call(ctx, h.o.SuperuserURL, superuserFields, v)
	if errors.Is(err, errNotFound) { // the service has just responded, so it has no such endpoint
		return r, nil
	}
	r.Superuser = err == nil && super.Result == resultAllow
	return r, err
}

// applyTo fills in p if the response accepts the client.
func (r *httpResponse) applyTo(p *ClientIdentity) (loginVerdict, error) {
	switch {
	case r.Result == resultDeny, r.Result == resultAllow && r.ExpireAt > 0 && !time.Unix(r.ExpireAt, 0).After(time.Now()):
		return deny, nil
	case r.Result != resultAllow:
		return pass, nil
	case r.ExpireAt > 0:
		p.Expires = time.Unix(r.ExpireAt, 0)
	}
	if err := checkClientIDOverride(p, r.ClientID); err != nil {
		return deny, err
	}
	p.Groups, p.Superuser = parseGroupsClaim(r.Groups)
	p.Superuser = p.Superuser || isTrue(fmt.Sprint(r.Superuser))
	p.Attributes = make(map[string]string, len(r.Attributes))
	for name, value := range r.Attributes {
		if value == nil || value == "" {
			p.blankAttributes = append(p.blankAttributes, name)
		}
		if value != nil {
			p.Attributes[name] = fmt.Sprint(value)
		}
	}
	if r.Tenant != nil {
		var number json.Number
		if json.Unmarshal(r.Tenant, &p.grantedTenant) != nil && json.Unmarshal(r.Tenant, &number) == nil {
			p.grantedTenant = number.String()
		}
		if p.grantedTenant == "" {
			return deny, refuseTenant("the field tenant of the HTTP response is empty")
		}
	}
	if len(r.ACL) > 0 && string(r.ACL) != "null" {
		if err := p.setLoginRules(r.ACL); err != nil {
			return pass, fmt.Errorf("access.http: invalid response for user %s: %w", p.User, err)
		}
	}
	return allow, nil
}

// isTrue reports whether text is a true boolean or a positive integer.
func isTrue(text string) bool {
	n, _ := strconv.Atoi(text) // 0 if it is not an integer
	return n > 0 || text == "t" || text == "true"
}
