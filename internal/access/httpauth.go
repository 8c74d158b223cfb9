package access

import (
	"bytes"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"mime"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
)

// HTTPAuthOptions configure HTTP authentication, which is compatible with that of EMQX. The zero
// value disables it.
type HTTPAuthOptions struct {
	URL    string
	Method string // POST (JSON body) or GET (query string)
	// Fields are the body or query parameters, as NAME=TEXT. Placeholders in TEXT, such as
	// ${username}, are replaced with the client's values.
	Fields []string
	// Authorization is the value of the Authorization header that identifies the node to the
	// server, or "" for none.
	Authorization string
	Timeout       time.Duration
	CA            string // PEM file with the server's CA certificates; "" uses the system roots
}

// httpAuth authenticates clients with a request to an HTTP server.
type httpAuth struct {
	o      HTTPAuthOptions
	client *http.Client
	limit  *fairshare.Semaphore
}

const (
	maxCalls        = 64       // maximum number of concurrent requests
	maxResponseSize = 64 << 10 // maximum size of a response body, in bytes
)

func newHTTPAuth(o HTTPAuthOptions) (*httpAuth, error) {
	u, err := url.Parse(o.URL)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return nil, errors.New("access.http: invalid url: expected http://HOST/PATH or https://HOST/PATH")
	}
	for i, f := range o.Fields {
		if name, _, ok := strings.Cut(f, "="); !ok || name == "" {
			return nil, fmt.Errorf("access.http: invalid field number %d: expected NAME=TEXT", i+1)
		}
	}
	t := http.DefaultTransport.(*http.Transport).Clone()
	t.MaxIdleConnsPerHost, t.MaxConnsPerHost = maxCalls, maxCalls
	if o.CA != "" {
		text, err := os.ReadFile(o.CA)
		if err != nil {
			return nil, fmt.Errorf("access.http.ca: %w", err)
		}
		t.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		if !t.TLSClientConfig.RootCAs.AppendCertsFromPEM(text) {
			return nil, fmt.Errorf("access.http.ca: %s contains no PEM certificate", o.CA)
		}
	}
	// Do not follow redirects, which could send the password to another server.
	stay := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &httpAuth{o: o, client: &http.Client{Transport: t, Timeout: o.Timeout, CheckRedirect: stay}, limit: fairshare.NewSemaphore(maxCalls)}, nil
}

func (h *httpAuth) semaphore() *fairshare.Semaphore { return h.limit }

func (h *httpAuth) tryCached(p *ClientIdentity, password []byte) (a loginVerdict, known bool) {
	return pass, p.User == "" && password == nil // anonymous clients need no request
}

// httpAuthResponse is the body of a response with status 200. Status 204 has no body and accepts
// the client.
type httpAuthResponse struct {
	Result     string          `json:"result"` // allow, deny, or ignore
	Superuser  bool            `json:"is_superuser"`
	Attributes map[string]any  `json:"client_attrs"`
	ACL        json.RawMessage `json:"acl"`
	ExpireAt   int64           `json:"expire_at"` // Unix time, in seconds
}

func (h *httpAuth) method() Method { return ByHTTP }

func (h *httpAuth) authenticate(ctx context.Context, p *ClientIdentity, password []byte) (loginVerdict, error) {
	if !utf8.Valid(password) {
		return deny, nil // the password cannot be encoded as JSON
	}
	r, err := h.newRequest(ctx, p, password)
	if err != nil {
		return pass, err
	}
	response, err := h.client.Do(r)
	if e, ok := errors.AsType[*url.Error](err); ok {
		err = e.Err // drop the URL, which may contain the password
	}
	if err != nil {
		return pass, fmt.Errorf("request to the HTTP authentication server failed: %w", err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, maxResponseSize))
	if err != nil {
		return pass, fmt.Errorf("failed to read the response of the HTTP authentication server: %w", err)
	}
	switch {
	case response.StatusCode == http.StatusNoContent:
		return allow, nil
	case response.StatusCode >= 500 || response.StatusCode == http.StatusTooManyRequests:
		return pass, fmt.Errorf("HTTP authentication server returned %s", response.Status)
	case response.StatusCode != http.StatusOK:
		return pass, nil // unknown client; try the next method
	}
	return h.parseResponse(response.Header.Get("Content-Type"), body, p)
}

func (h *httpAuth) parseResponse(kind string, body []byte, p *ClientIdentity) (loginVerdict, error) {
	var v httpAuthResponse
	if kind, _, _ = mime.ParseMediaType(kind); kind != "application/json" {
		return pass, fmt.Errorf("HTTP authentication server returned Content-Type %q, expected application/json", kind)
	}
	if err := json.Unmarshal(body, &v); err != nil {
		return pass, fmt.Errorf("invalid response from the HTTP authentication server: %w", err)
	}
	switch v.Result {
	case "deny":
		return deny, nil
	case "allow":
	default:
		return pass, nil
	}
	if v.ExpireAt > 0 {
		p.Expires = time.Unix(v.ExpireAt, 0)
		if !p.Expires.After(time.Now()) {
			return deny, nil
		}
	}
	p.Superuser = v.Superuser
	p.Attributes = make(map[string]string, len(v.Attributes))
	for name, value := range v.Attributes {
		p.Attributes[name] = fmt.Sprint(value)
	}
	if len(v.ACL) > 0 && string(v.ACL) != "null" {
		if err := p.setLoginRules(v.ACL); err != nil {
			return pass, fmt.Errorf("invalid response from the HTTP authentication server for user %s: %w", p.User, err)
		}
	}
	return allow, nil
}

// newRequest builds the authentication request, substituting the client's values for the
// placeholders in the fields.
func (h *httpAuth) newRequest(ctx context.Context, p *ClientIdentity, password []byte) (*http.Request, error) {
	subject, name := "", ""
	if leaf := p.Certificate(); leaf != nil {
		subject, name = leaf.Subject.String(), leaf.Subject.CommonName
	}
	host := ""
	if a := fairshare.AddressOf(p.Remote); a.IsValid() {
		host = a.String()
	}
	fill := strings.NewReplacer(
		"${username}", p.User, "${password}", string(password), "${clientid}", p.ClientID, "${peerhost}", host,
		"${cert_subject}", subject, "${cert_common_name}", name, "${listener}", p.Listener,
	)
	fields := make(map[string]string, len(h.o.Fields))
	query := make(url.Values, len(h.o.Fields))
	for _, f := range h.o.Fields {
		name, text, _ := strings.Cut(f, "=")
		fields[name] = fill.Replace(text)
		query.Set(name, fields[name])
	}
	to, body := h.o.URL, []byte(nil)
	if h.o.Method == http.MethodGet {
		u, err := url.Parse(to)
		if err != nil {
			return nil, err
		}
		maps.Copy(query, u.Query())
		u.RawQuery = query.Encode()
		to = u.String()
	} else {
		var err error
		if body, err = json.Marshal(fields); err != nil {
			return nil, err
		}
	}
	r, err := http.NewRequestWithContext(ctx, h.o.Method, to, bytes.NewReader(body))
	if err != nil {
		return nil, errors.New("failed to build the request to the HTTP authentication server")
	}
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Accept", "application/json")
	if h.o.Authorization != "" {
		r.Header.Set("Authorization", h.o.Authorization)
	}
	return r, nil
}
