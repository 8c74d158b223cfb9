package admin

import (
	"cmp"
	"context"
	"crypto/subtle"
	"mime"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/danielgtaylor/huma/v2"
	"github.com/danielgtaylor/huma/v2/adapters/humago"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// caller identifies the sender of a request.
type caller struct {
	// name is the user name or the name of the token setting. It is empty for a local caller.
	name       string
	role       adminauth.Role
	tenant     tenant.ID // of an API key that is limited to one
	authMethod string    // "token", "key", "login" or "local"
	token      string    // the bearer token, for logins only

	// A key with one of these two fields has only the operations of its kind; see checkKeyRequest.
	user        *actingUser
	provisioner *adminauth.ProvisionerScope

	isConnProtected bool // see connLimits.markAuthenticated

	method, path, remote string
	isPublish            bool
	changesState         bool  // the request belongs in the timeline
	auditFields          []any // key-value pairs for the audit log line
}

// address returns the remote address of the request, or nil if it cannot be parsed.
func (c *caller) address() net.Addr {
	at, err := netip.ParseAddrPort(c.remote)
	if err != nil {
		return nil
	}
	return net.TCPAddrFromAddrPort(at)
}

// host returns the caller's IP address as used for per-address limits. For IPv6, that is the /64
// prefix; see fairshare.Origin.
func (c *caller) host() string { return fairshare.Origin(c.address()).String() }

// addAuditField adds a key-value pair to the audit log line of the request.
func (c *caller) addAuditField(key string, value any) {
	c.auditFields = append(c.auditFields, key, value)
}

func (a *api) me(ctx context.Context, _ *struct{}) (adminapi.Me, error) {
	c := callerFromContext(ctx)
	me := adminapi.Me{Name: c.name, Role: c.roleName(), Tenant: string(c.anyTenant()), By: c.authMethod}
	if c.user != nil {
		me.User, me.Client = c.user.User, c.user.ClientID
	}
	return me, nil
}

type callerContextKey struct{}

// callerFromContext returns the caller stored in a request context, or an empty caller if there is
// none.
func callerFromContext(ctx context.Context) *caller {
	c, _ := ctx.Value(callerContextKey{}).(*caller)
	if c == nil {
		return new(caller)
	}
	return c
}

// transientOperations are in the audit log, but not in the timeline. A change of the settings has
// its own event there.
var transientOperations = []string{
	"POST login", "DELETE login", "POST config", "POST traces", "DELETE traces/{trace}",
	"POST connectors/{connector}/try", "POST connectors/{connector}/preview",
}

// publishOperations share their entries in the audit log.
var publishOperations = []string{"POST messages", "POST message-batches", "POST requests", "POST queues/{queue}/messages"}

// operationOf returns the method and the path pattern of a request, without the prefix.
func operationOf(r *http.Request) string { return strings.Replace(r.Pattern, prefix, "", 1) }

// authenticate identifies the sender of a request. If that fails, it returns a *Failure to send as
// the response.
func (o *Options) authenticate(r *http.Request) (*caller, error) {
	c := &caller{method: r.Method, path: r.URL.Path, remote: r.RemoteAddr}
	c.isPublish = r.Method == http.MethodPost && slices.Contains(publishOperations, operationOf(r))
	c.changesState = !slices.Contains(transientOperations, operationOf(r))
	given, ok := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
	if !ok && o.Token == "" {
		if err := checkLocal(r); err != nil {
			return c, &adminapi.Failure{Message: err.Error() + "; log in or send a bearer token", Code: "login", Status: http.StatusUnauthorized}
		}
		c.role, c.authMethod = adminauth.Admin, "local"
		return c, nil
	}
	if !ok {
		return c, &adminapi.Failure{Message: "a bearer token is required: send admin.token, an API key or a login token", Code: "login", Status: http.StatusUnauthorized}
	}
	if o.Replicas != nil {
		if k := o.keys.Find(o.Replicas, given, o.Clock.Now()); k != nil {
			return c, o.applyKey(c, k)
		}
	}
	if o.applyLogin(r.Context(), c, given, o.logins.Find(adminauth.HashToken(given))) {
		return c, nil
	}
	return c, o.authenticateToken(r.Context(), c, given)
}

// applyLogin fills in c from a login session and reports whether the session is still valid. It
// returns false for a nil session.
func (o *Options) applyLogin(ctx context.Context, c *caller, token string, in *adminauth.LoginSession) bool {
	if in == nil || o.isLoggedOut(in.Key) {
		return false
	}
	role := o.loginRole(o.currentProof(ctx, in, token, c.method != http.MethodGet))
	if role > adminauth.Anyone {
		c.name = in.User
		c.role = role
		c.authMethod = "login"
		c.token = token
	}
	return role > adminauth.Anyone
}

// authenticateToken checks a bearer token against the configured tokens. If none matches, it looks
// for a login session with that token on the other nodes. Failed attempts are rate-limited to
// prevent guessing.
func (o *Options) authenticateToken(ctx context.Context, c *caller, given string) error {
	from, held := fairshare.Origin(c.address()), false
	var metricsToken string
	if c.path == "/metrics" {
		metricsToken = o.MetricsToken
	}
	for _, t := range []struct {
		token, name string
		role        adminauth.Role
	}{
		{o.Token, "admin.token", adminauth.Admin}, {o.OperatorToken, "admin.operator_token", adminauth.Operator},
		{o.ViewerToken, "admin.viewer_token", adminauth.Viewer}, {metricsToken, "admin.metrics_token", adminauth.Viewer},
	} {
		try := o.guesses.Attempt(from, t.name, []byte(given))
		switch {
		case t.token == "":
		case !o.guesses.Allows(try):
			held = true
		case subtle.ConstantTimeCompare([]byte(given), []byte(t.token)) == 1:
			o.guesses.RecordSuccess(try)
			c.name = t.name
			c.role = t.role
			c.authMethod = "token"
			return nil
		}
	}
	if held {
		return &adminapi.Failure{Message: "too many invalid tokens from this address; try again later", Code: "busy", Status: http.StatusTooManyRequests}
	}
	if o.applyLogin(ctx, c, given, o.fetchPeerLogin(ctx, c, given)) {
		return nil
	}
	o.guesses.RecordFailure(o.guesses.Attempt(from, "", []byte(given)))
	access.LogFailedLogin(o.Log, c.address(), "admin", "", "", "the token is invalid or has expired")
	return &adminapi.Failure{Message: "the token is invalid or has expired", Code: "login", Status: http.StatusUnauthorized}
}

// checkCrossOrigin protects against cross-site request forgery. A web page can send simple requests
// to any address without a CORS preflight, including to a node on the visitor's own machine. The
// function therefore rejects cross-origin requests, and browser requests whose body is not JSON.
func checkCrossOrigin(r *http.Request) error {
	if err := http.NewCrossOriginProtection().Check(r); err != nil {
		return &adminapi.Failure{Message: "cross-origin requests are not allowed", Status: http.StatusForbidden}
	}
	if r.Header.Get("Origin") == "" && r.Header.Get("Sec-Fetch-Site") == "" || r.ContentLength == 0 {
		return nil
	}
	if kind, _, err := mime.ParseMediaType(r.Header.Get("Content-Type")); err != nil || kind != "application/json" {
		return &adminapi.Failure{Message: "browser requests must use Content-Type application/json", Status: http.StatusUnsupportedMediaType}
	}
	return nil
}

// authMiddleware returns middleware that requires at least the given role, and records all requests
// except GET in the audit log. The middleware does not read the body of an unauthorized request.
func (a *api) authMiddleware(least adminauth.Role) func(huma.Context, func(huma.Context)) {
	return func(ctx huma.Context, next func(huma.Context)) {
		r, w := humago.Unwrap(ctx)
		c, err := a.authorize(r, least)
		if err == nil && slices.Contains(r.URL.Query()["tenant"], "") {
			err = adminapi.ErrEmptyTenant
		}
		if err != nil {
			writeFailure(w, a.toFailure(r.Context(), err))
			return
		}
		// Treat every body as JSON, even if a client such as curl sends another type.
		r.Header.Set("Content-Type", "application/json")
		next(huma.WithValue(ctx, callerContextKey{}, c))
		if r.Method != http.MethodGet {
			a.recordAudit(c, ctx.Status())
		}
	}
}

// authorize authenticates a request and returns its caller. It returns a *Failure unless the caller
// has at least the given role.
func (o *Options) authorize(r *http.Request, least adminauth.Role) (*caller, error) {
	if err := checkCrossOrigin(r); err != nil {
		return nil, err
	}
	c, err := o.authenticate(r)
	if conn, ok := r.Context().Value(connContextKey{}).(net.Conn); ok && err == nil {
		c.isConnProtected = o.conns.markAuthenticated(conn, c)
	}
	if least == adminauth.Anyone {
		return &caller{method: c.method, path: c.path, remote: c.remote}, nil
	}
	if err == nil {
		err = o.checkKeyRequest(c, r)
	}
	if err == nil && c.role < least {
		err = &adminapi.Failure{Message: "this request requires the role " + least.String() + ", but your role is " + c.role.String(), Code: "role", Status: http.StatusForbidden}
	}
	return c, err
}

// describe returns the caller's name for the history of the settings.
func (c *caller) describe() string { return cmp.Or(c.name, "local caller") }
