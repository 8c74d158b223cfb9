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
	"mime"
	"net/http"
	"net/url"
	"os"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/fairshare"
)

// HTTPAuthOptions say which server is asked about clients over HTTP, in the way of EMQX. The zero
// value asks none.
type HTTPAuthOptions struct {
	URL    string
	Method string // POST, with a JSON object as the body, or GET, with a query
	// of the body or the query, as NAME=TEXT; ${username} and its likes stand for what the client
	// says
	Fields []string
	// Authorization is the value of that header, by which the server knows the node; "" for none.
	Authorization string
	Timeout       time.Duration
	CA            string // file with authorities of the server, PEM; "" for those of the system
}

// httpAuth authenticates clients by asking an HTTP server.
type httpAuth struct {
	o      HTTPAuthOptions
	client *http.Client
	limit  *loginSemaphore
}

const (
	maxCalls  = 64       // at a time
	maxAnswer = 64 << 10 // bytes
)

func newHTTPAuth(o HTTPAuthOptions) (*httpAuth, error) {
	u, err := url.Parse(o.URL)
	if err != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https" {
		return nil, fmt.Errorf("http: url %q: http://HOST/PATH or https://HOST/PATH is wanted", o.URL)
	}
	for _, f := range o.Fields {
		if name, _, ok := strings.Cut(f, "="); !ok || name == "" {
			return nil, fmt.Errorf("http: field %q: NAME=TEXT is wanted", f)
		}
	}
	t := http.DefaultTransport.(*http.Transport).Clone()
	t.MaxIdleConnsPerHost, t.MaxConnsPerHost = maxCalls, maxCalls
	if o.CA != "" {
		text, err := os.ReadFile(o.CA)
		if err != nil {
			return nil, fmt.Errorf("http: ca: %w", err)
		}
		t.TLSClientConfig = &tls.Config{RootCAs: x509.NewCertPool()}
		if !t.TLSClientConfig.RootCAs.AppendCertsFromPEM(text) {
			return nil, fmt.Errorf("http: ca: %s has no certificate", o.CA)
		}
	}
	// a password goes nowhere else
	stay := func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &httpAuth{o: o, client: &http.Client{Transport: t, Timeout: o.Timeout, CheckRedirect: stay}, limit: newLoginSemaphore(maxCalls)}, nil
}

func (m *httpAuth) places() *loginSemaphore { return m.limit }

func (m *httpAuth) recall(p *ClientIdentity, password []byte) (a loginVerdict, known bool) {
	return pass, p.User == "" && password == nil // nobody to ask about
}

// httpAuthResponse is what the server answers with status 200; 204 lets the client in with nothing
// to add.
type httpAuthResponse struct {
	Result     string          `json:"result"` // allow, deny, or ignore
	Superuser  bool            `json:"is_superuser"`
	Attributes map[string]any  `json:"client_attrs"`
	ACL        json.RawMessage `json:"acl"`
	ExpireAt   int64           `json:"expire_at"` // Unix time, in seconds
}

func (m *httpAuth) ask(ctx context.Context, p *ClientIdentity, password []byte) (loginVerdict, error) {
	if !utf8.Valid(password) {
		return deny, nil // JSON has no place for it
	}
	r, err := m.request(ctx, p, password)
	if err != nil {
		return pass, err
	}
	response, err := m.client.Do(r)
	if e, ok := errors.AsType[*url.Error](err); ok {
		err = e.Err // without the URL, which may have the password
	}
	if err != nil {
		return pass, fmt.Errorf("the login server does not answer: %w", err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, maxAnswer))
	if err != nil {
		return pass, fmt.Errorf("the answer of the login server: %w", err)
	}
	switch {
	case response.StatusCode == http.StatusNoContent:
		return allow, nil
	case response.StatusCode >= 500 || response.StatusCode == http.StatusTooManyRequests:
		return pass, fmt.Errorf("the login server answers %s", response.Status)
	case response.StatusCode != http.StatusOK:
		return pass, nil // it does not know the client
	}
	return m.read(response.Header.Get("Content-Type"), body, p)
}

func (m *httpAuth) read(kind string, body []byte, p *ClientIdentity) (loginVerdict, error) {
	var v httpAuthResponse
	if kind, _, _ = mime.ParseMediaType(kind); kind != "application/json" {
		return pass, fmt.Errorf("the login server answers with %q, where application/json is wanted", kind)
	}
	if err := json.Unmarshal(body, &v); err != nil {
		return pass, fmt.Errorf("the answer of the login server: %w", err)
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
		if err := p.bring(v.ACL); err != nil {
			return pass, fmt.Errorf("the answer of the login server about %s: %w", p.User, err)
		}
	}
	return allow, nil
}

// request fills in what the server wants to know.
func (m *httpAuth) request(ctx context.Context, p *ClientIdentity, password []byte) (*http.Request, error) {
	subject, name := "", ""
	if len(p.Certificates) > 0 {
		subject, name = p.Certificates[0].Subject.String(), p.Certificates[0].Subject.CommonName
	}
	host := ""
	if a := fairshare.AddressOf(p.Remote); a.IsValid() {
		host = a.String()
	}
	fill := strings.NewReplacer(
		"${username}", p.User, "${password}", string(password), "${clientid}", p.ClientID, "${peerhost}", host,
		"${cert_subject}", subject, "${cert_common_name}", name, "${listener}", p.Listener,
	)
	fields := make(map[string]string, len(m.o.Fields))
	query := make(url.Values, len(m.o.Fields))
	for _, f := range m.o.Fields {
		name, text, _ := strings.Cut(f, "=")
		fields[name] = fill.Replace(text)
		query.Set(name, fields[name])
	}
	to, body := m.o.URL, []byte(nil)
	if m.o.Method == http.MethodGet {
		u, err := url.Parse(to)
		if err != nil {
			return nil, err
		}
		for name, values := range u.Query() {
			query[name] = values
		}
		u.RawQuery = query.Encode()
		to = u.String()
	} else {
		var err error
		if body, err = json.Marshal(fields); err != nil {
			return nil, err
		}
	}
	r, err := http.NewRequestWithContext(ctx, m.o.Method, to, bytes.NewReader(body))
	if err != nil {
		return nil, errors.New("the request to the login server cannot be made")
	}
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Accept", "application/json")
	if m.o.Authorization != "" {
		r.Header.Set("Authorization", m.o.Authorization)
	}
	return r, nil
}
