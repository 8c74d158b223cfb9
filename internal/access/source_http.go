package access

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"mime"
	"net"
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"golang.org/x/net/http/httpguts"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

// HTTPAuthOptions configure the requests to an HTTP service for authentication or authorization.
// The fields are those of config.HTTPAuth and config.HTTPAuthorization. The zero value disables
// the service.
type HTTPAuthOptions struct {
	URL, SuperuserURL    string
	Method               string   // POST or GET
	Encoding             string   // of a POST: json (the default) or form
	Response             string   // emqx (the default), or mosquitto-go-auth's status, json or text
	Fields               []string // NAME=TEXT
	Headers, HeaderFiles []string // NAME: TEXT and NAME: FILE
	Authorization        string
	Timeout              time.Duration
	MaxConcurrency       int // 0 means maxCalls
	// PEM file with the server's CA certificates; "" uses the system roots.
	CA              string
	DeniesWildcards bool
	// Dialer replaces the operating system's network, unless it is nil.
	Dialer Dialer
}

// Dialer opens connections, like net.Dialer.
type Dialer interface {
	DialContext(ctx context.Context, network, address string) (net.Conn, error)
}

const (
	maxCalls        = 64       // default number of concurrent requests
	maxResponseSize = 64 << 10 // maximum size of a response body, in bytes
)

// httpService sends requests to one HTTP service. It is safe for concurrent use.
type httpService struct {
	*remote
	o            HTTPAuthOptions
	files        []string // contents of the header files and the CA file
	client       *http.Client
	url          template
	fields       map[string]template
	headers      map[string]template
	placeholders []slot // of all of the above
}

// openHTTPService returns the service with the given options, or nil if they have no URL. It
// returns old, with its cached answers, if nothing has changed.
func openHTTPService(setting string, o HTTPAuthOptions, scope templateScope, cache *answerCache, old *httpService) (*httpService, error) {
	if o.URL == "" {
		return nil, nil
	}
	concurrency := cmp.Or(o.MaxConcurrency, maxCalls)
	s := &httpService{remote: newRemote(setting, cache, concurrency, o.Timeout), o: o, fields: map[string]template{}, headers: map[string]template{}}
	if err := s.parseRequest(scope); err != nil {
		return nil, fmt.Errorf("%s.%w", setting, err)
	}
	t := http.DefaultTransport.(*http.Transport).Clone()
	t.MaxIdleConns = concurrency
	t.MaxIdleConnsPerHost = concurrency
	t.MaxConnsPerHost = concurrency
	if o.Dialer != nil {
		t.DialContext = o.Dialer.DialContext
	}
	if o.CA != "" {
		text, err := textfile.Read(o.CA)
		if err != nil {
			return nil, fmt.Errorf("%s.ca: %w", setting, err)
		}
		s.files, t.TLSClientConfig = append(s.files, string(text)), &tls.Config{RootCAs: x509.NewCertPool()}
		if !t.TLSClientConfig.RootCAs.AppendCertsFromPEM(text) {
			return nil, fmt.Errorf("%s.ca: %s contains no PEM certificate", setting, o.CA)
		}
	}
	if old != nil && reflect.DeepEqual(old.o, o) && slices.Equal(old.files, s.files) {
		return old, nil
	}
	// Do not follow redirects, which could send the password to another server.
	s.client = &http.Client{Transport: t, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
	return s, nil
}

// parseRequest parses the URL, the fields and the headers. An error begins with the setting's key.
func (s *httpService) parseRequest(scope templateScope) (err error) {
	parse := func(key, text string) template {
		t, failure := parseTemplate(text, scope)
		s.placeholders = append(s.placeholders, t.slots...)
		if failure != nil && err == nil {
			err = fmt.Errorf("%s: %w", key, failure)
		}
		return t
	}
	for key, text := range map[string]string{"url": s.o.URL, "superuser_url": s.o.SuperuserURL} {
		// url.Parse rejects braces before the path, so a client cannot choose the server.
		if u, failure := url.Parse(text); text != "" && (failure != nil || u.Host == "" || u.Scheme != "http" && u.Scheme != "https") {
			return fmt.Errorf("%s: invalid URL: expected http://HOST/PATH or https://HOST/PATH", key)
		}
	}
	s.url = parse("url", s.o.URL)
	if s.o.SuperuserURL != "" {
		s.placeholders = append(s.placeholders, usernameSlot)
	}
	for i, f := range s.o.Fields {
		name, text, ok := strings.Cut(f, "=")
		if !ok || name == "" {
			return fmt.Errorf("fields: invalid field number %d: expected NAME=TEXT", i+1)
		}
		s.fields[name] = parse("fields", text)
	}
	for _, item := range s.o.Headers {
		name, text := config.SplitPair(item)
		s.headers[http.CanonicalHeaderKey(name)] = parse("headers", text)
	}
	for _, item := range s.o.HeaderFiles {
		name, file := config.SplitPair(item)
		text, failure := textfile.ReadSecret(file)
		if failure != nil {
			return fmt.Errorf("header_files: %w", failure)
		}
		s.files, s.headers[http.CanonicalHeaderKey(name)] = append(s.files, text), template{texts: []string{text}}
	}
	if s.o.Authorization != "" {
		s.headers["Authorization"] = template{texts: []string{s.o.Authorization}}
	}
	for name, t := range s.headers {
		if !httpguts.ValidHeaderFieldName(name) || !httpguts.ValidHeaderFieldValue(strings.Join(t.texts, "")) {
			return errors.New("headers: each header needs a valid name and a value without control characters, as in {X-Site: north}")
		}
	}
	return err
}

// escapeURLValue escapes a value for both the path and the query of a URL.
func escapeURLValue(value string) string {
	if value == "." || value == ".." {
		return strings.Repeat("%2E", len(value))
	}
	return strings.ReplaceAll(url.QueryEscape(value), "+", "%20")
}

// newRequest builds a request with the client's values. It returns nil if they cannot be sent.
func (s *httpService) newRequest(ctx context.Context, to string, fields map[string]template, v *templateValues) *http.Request {
	object, form := make(map[string]any, len(fields)), make(url.Values, len(fields))
	for name, t := range fields {
		text := t.expand(v, nil)
		object[name], form[name] = text, []string{text}
		if usesAcc(t.slots) && len(text) == 1 {
			object[name] = v.acc // mosquitto-go-auth sends a number
		}
	}
	kind, body := "application/json", []byte(nil)
	if s.o.Method != http.MethodGet && s.o.Encoding == "form" {
		kind, body = formType, []byte(form.Encode())
	} else if s.o.Method != http.MethodGet {
		body, _ = json.Marshal(object) // cannot fail for strings and integers
	}
	r, err := http.NewRequestWithContext(ctx, s.o.Method, to, bytes.NewReader(body))
	if err != nil || !utf8.Valid(v.password) {
		return nil
	}
	r.Header.Set("Accept", "application/json")
	if s.o.Method == http.MethodGet {
		maps.Copy(form, r.URL.Query())
		r.URL.RawQuery = form.Encode()
	} else {
		r.Header.Set("Content-Type", kind)
	}
	for name, t := range s.headers {
		text := t.expand(v, nil)
		// HTTP trims a header's value, so the service would take " anna" for "anna".
		r.Header.Set(name, text)
		if !httpguts.ValidHeaderFieldValue(text) || len(t.slots) > 0 && !t.lacksValue(v) && strings.TrimSpace(text) != text {
			return nil
		}
	}
	r.Host = cmp.Or(r.Header.Get("Host"), r.Host)
	return r
}

const formType = "application/x-www-form-urlencoded"

// httpResponse is a service's decision. The fields after Result are used only for a login.
type httpResponse struct {
	Result     string          `json:"result"` // allow, deny, ignore or resultRejected
	Superuser  any             `json:"is_superuser"`
	Groups     any             `json:"groups"`
	Tenant     json.RawMessage `json:"tenant"`
	Attributes map[string]any  `json:"client_attrs"`
	ACL        json.RawMessage `json:"acl"`
	ClientID   string          `json:"clientid_override"`
	ExpireAt   int64           `json:"expire_at"` // Unix time, in seconds

	size int // of the body, in bytes
}

// The results. resultRejected stands for the statuses 400, 401 and 403, which EMQX treats like
// ignore.
const resultAllow, resultDeny, resultIgnore, resultRejected = "allow", "deny", "ignore", "rejected"

var errNotFound error = requestFault{error: errors.New("the service returned 404 Not Found; check the URL, and deny with status 403")}

// hasGoAuthResponses reports whether the service responds in a format of mosquitto-go-auth.
func (s *httpService) hasGoAuthResponses() bool { return s.o.Response != "" && s.o.Response != "emqx" }

// call sends one request. An error means that the service has made no decision.
func (s *httpService) call(ctx context.Context, to string, fields map[string]template, v *templateValues) (*httpResponse, error) {
	request := s.newRequest(ctx, to, fields, v)
	if request == nil {
		return &httpResponse{Result: resultDeny}, nil
	}
	response, err := s.client.Do(request)
	if e, ok := errors.AsType[*url.Error](err); ok {
		err = e.Err // drop the URL, which may contain the password
	}
	if err != nil {
		return nil, fmt.Errorf("the request failed: %w", err)
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, maxResponseSize))
	switch status := response.StatusCode; {
	case err != nil:
		return nil, fmt.Errorf("failed to read the response: %w", err)
	case status > http.StatusInternalServerError || status == http.StatusTooManyRequests || status == http.StatusRequestTimeout:
		return nil, fmt.Errorf("the service returned %s", response.Status)
	case status == http.StatusRequestEntityTooLarge || status == http.StatusRequestURITooLong || status == http.StatusRequestHeaderFieldsTooLarge:
		// A client must not skip the service with a long name.
		return &httpResponse{Result: resultDeny}, nil
	case status == http.StatusBadRequest || status == http.StatusUnauthorized || status == http.StatusForbidden:
		return &httpResponse{Result: resultRejected}, nil
	case status == http.StatusNotFound:
		return nil, errNotFound
	case status/100 != 2:
		return nil, requestFault{error: fmt.Errorf("the service returned %s", response.Status)}
	}
	return s.parseResponse(response, body)
}

func (s *httpService) parseResponse(response *http.Response, body []byte) (r *httpResponse, err error) {
	r = &httpResponse{size: len(body)}
	switch kind, _, _ := mime.ParseMediaType(response.Header.Get("Content-Type")); {
	case s.o.Response == "json" || s.o.Response == "text":
		r.Result, err = parseGoAuthBody(s.o.Response, body)
	case s.o.Response == "status" || response.StatusCode == http.StatusNoContent:
		r.Result = resultAllow
	case kind == formType:
		var form url.Values
		form, err = url.ParseQuery(string(body))
		r.Result, r.Superuser, r.Groups = form.Get("result"), form.Get("is_superuser"), form.Get("groups")
		if form.Has("tenant") {
			r.Tenant, _ = json.Marshal(form.Get("tenant")) // cannot fail for a string
		}
	case kind == "application/json" || kind == "":
		decoder := json.NewDecoder(bytes.NewReader(body))
		decoder.UseNumber()
		err = decoder.Decode(r)
	default:
		err = fmt.Errorf("its Content-Type is %q, not application/json", kind)
	}
	if err == nil && !slices.Contains([]string{resultAllow, resultDeny, resultIgnore, resultRejected}, r.Result) {
		err = errors.New("the field result must be allow, deny or ignore")
	}
	if err != nil {
		return nil, requestFault{error: fmt.Errorf("invalid response: %w", err)}
	}
	return r, nil
}

// parseGoAuthBody returns the result in a body of mosquitto-go-auth's format json or text.
func parseGoAuthBody(format string, body []byte) (result string, err error) {
	var fields struct{ OK, Error any }
	if format == "json" {
		err = json.Unmarshal(body, &fields)
	}
	switch {
	case err != nil:
		return "", err
	case fields.OK == true || string(body) == "ok":
		return resultAllow, nil
	case format == "json" && fields.OK == nil && fields.Error == nil:
		return "", errors.New("it has neither the field ok nor the field error")
	case bytes.HasPrefix(bytes.TrimSpace(body), []byte("<")):
		return "", errors.New("it is a web page")
	}
	return resultRejected, nil
}

// authorize asks the service about v.op, and returns the result.
func (s *httpService) authorize(ctx context.Context, v templateValues) (result string, err error) {
	// Mosquitto asks for read access with each message. Here, that is asked once for the filter.
	for {
		r, err := s.call(ctx, s.url.expand(&v, escapeURLValue), s.fields, &v)
		switch {
		case err != nil:
			return "", err
		case r.Result != resultAllow || v.acc != accSubscribe || !usesAcc(s.placeholders):
			return r.Result, nil
		}
		v.acc = accRead
	}
}
