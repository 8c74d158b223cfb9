package main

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
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync"
	"syscall"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

// adminFlags holds the flags that select a node's admin API and authenticate to it.
type adminFlags struct {
	url, tokenFile, ca string
	token              string      // fallback if --token-file and MILLRACE_ADMIN_TOKEN are unset
	caFlag             *pflag.Flag // --admin-ca; nil if the command does not have the flag
	// client returns an HTTP client, created once, that trusts the CA certificates in the
	// --admin-ca file. If client is nil, http.DefaultClient is used.
	client func() (*http.Client, error)

	errs          io.Writer // receives warnings; may be nil
	warnedPartial bool      // see warnIfPartial
	unconfirmed   string    // the nodes that warnIfUnconfirmed last named
}

func (a *adminFlags) addFlags(f *pflag.FlagSet) {
	address := cmp.Or(os.Getenv("MILLRACE_ADMIN_URL"), "http://127.0.0.1:18083")
	f.StringVarP(&a.url, "admin", "a", address, "`URL` or HOST:PORT of the node's admin API (env: MILLRACE_ADMIN_URL)")
	f.StringVar(&a.ca, "admin-ca", os.Getenv("MILLRACE_ADMIN_CA"), "PEM `file` with CA certificates to verify the admin API (env: MILLRACE_ADMIN_CA; default: system CAs)")
	a.caFlag = f.Lookup("admin-ca")
	a.client = sync.OnceValues(func() (*http.Client, error) { return newHTTPClient(a.ca) })
	f.StringVar(&a.tokenFile, "token-file", "", "read the admin token from the first line of this `file` (or set MILLRACE_ADMIN_TOKEN to the token)")
}

// addConfigFlag adds --config to a command that has no other use for a configuration file. It must
// be called after addFlags.
func (a *adminFlags) addConfigFlag(c *cobra.Command) {
	var conf configFlags
	c.Flags().StringVarP(&conf.file, "config", "c", "", "take the admin API's address and token from this configuration `file`")
	c.PreRunE = func(c *cobra.Command, _ []string) error {
		if conf.file == "" {
			return nil
		}
		address := a.url
		err := conf.readAdminSettings(a)
		if c.Flags().Changed("admin") {
			a.url = address
		}
		return err
	}
}

// baseURL returns the URL of the admin API. An empty or unspecified host means localhost.
func (a *adminFlags) baseURL() (*url.URL, error) {
	address := a.url
	if !strings.Contains(address, "://") { // accept HOST:PORT, the form of admin.address
		address = "http://" + address
	}
	base, err := url.Parse(address)
	if err != nil || base.Scheme != "http" && base.Scheme != "https" || base.Host == "" {
		return nil, fmt.Errorf("invalid --admin %s: must be HOST:PORT or http://HOST:PORT", a.url)
	}
	base.Host = dialAddress(base.Host)
	// MILLRACE_ADMIN_CA does not require TLS, because it may be set for other nodes.
	if base.Scheme == "http" && a.ca != "" && a.caFlag != nil && a.caFlag.Changed {
		return nil, fmt.Errorf("%w, but the admin address uses http://, which is not encrypted; use --admin https://%s, or remove --admin-ca", errAdminCAWithoutTLS, base.Host)
	}
	return base, nil
}

var errAdminCAWithoutTLS = errors.New("--admin-ca requires TLS")

// request sends a request to the admin API. It returns the response if the status is 2xx, and an
// error otherwise. The caller must close the response body.
func (a *adminFlags) request(ctx context.Context, method, path string, body io.Reader) (*http.Response, error) {
	base, err := a.baseURL()
	if err != nil {
		return nil, err
	}
	token := cmp.Or(os.Getenv("MILLRACE_ADMIN_TOKEN"), a.token)
	if a.tokenFile != "" {
		if token, err = textfile.ReadFirstLine(a.tokenFile); err != nil {
			return nil, err
		}
	}
	path, query, _ := strings.Cut(path, "?")
	u := base.JoinPath(path)
	u.RawQuery = query
	r, err := http.NewRequestWithContext(ctx, method, u.String(), body)
	if err != nil {
		return nil, err
	}
	if token != "" {
		r.Header.Set("Authorization", "Bearer "+token)
	}
	client := http.DefaultClient
	if a.client != nil {
		if client, err = a.client(); err != nil {
			return nil, err
		}
	}
	answer, err := client.Do(r)
	if errors.Is(err, syscall.ECONNREFUSED) {
		return nil, fmt.Errorf("%w by %s: check that the node is running, or pass its admin address with --admin", syscall.ECONNREFUSED, a.url)
	}
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		if a.ca != "" {
			return nil, fmt.Errorf("%s: server certificate is not signed by a CA in %s; set --admin-ca to the certificate of the CA that signed the node's admin certificate", a.url, a.ca)
		}
		return nil, fmt.Errorf("%s: server certificate is signed by an unknown CA; pass the CA certificate with --admin-ca FILE", a.url)
	}
	if errors.Is(err, http.ErrSchemeMismatch) {
		return nil, fmt.Errorf("the admin API does not use HTTPS on this port: use --admin http://%s, or configure admin.tls on the node", base.Host)
	}
	if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
		return nil, fmt.Errorf("%s closed the connection without a response. If the node has stopped, the command may or may not have taken effect. Otherwise, check that --admin matches the node's admin.address setting (port 18083 by default)", a.url)
	}
	if err != nil {
		return nil, err
	}
	if answer.StatusCode/100 == 2 {
		a.warnIfUnconfirmed(answer.Header.Get(adminapi.UnconfirmedHeader))
		return answer, nil
	}
	defer answer.Body.Close()
	f := &apiError{status: answer.Status}
	text, _ := io.ReadAll(io.LimitReader(answer.Body, 64<<10)) // a partial body is still useful
	if json.Unmarshal(text, f) != nil || f.Message == "" {
		f.Message = strings.TrimSpace(string(text))
	}
	if strings.Contains(f.Message, "HTTP request to an HTTPS server") {
		return nil, fmt.Errorf("the admin API requires HTTPS: use --admin https://%s", base.Host)
	}
	if answer.StatusCode == http.StatusUnauthorized {
		f.Message = describeUnauthorized(f.Message)
	}
	return nil, f
}

// warnIfUnconfirmed warns that the given nodes did not confirm a change. A command that makes
// several requests does not repeat the warning.
func (a *adminFlags) warnIfUnconfirmed(nodes string) {
	if nodes != "" && nodes != a.unconfirmed && a.errs != nil {
		a.unconfirmed = nodes
		fmt.Fprintf(a.errs, "warning: the change was not confirmed by %s and may not be in effect there yet; see \"millrace cluster status\"\n", printable(nodes))
	}
}

// describeUnauthorized adds a fix to the message of a 401 response. It matches the text because the
// error code is the same whether or not the node has an admin token.
func describeUnauthorized(message string) string {
	reason := strings.TrimSuffix(message, "; log in or send a bearer token")
	switch {
	case strings.HasPrefix(reason, "admin.token is not set"):
		return reason + "; run the command on the node's machine with --admin localhost:PORT, as root or the user that runs the node, or set admin.token on the node"
	case strings.Contains(reason, "; set admin.token"):
		return reason
	}
	return message + "; pass the admin token with --token-file or MILLRACE_ADMIN_TOKEN"
}

// newHTTPClient returns an HTTP client that trusts the CA certificates in the file ca, or the
// system CAs if ca is empty.
func newHTTPClient(ca string) (*http.Client, error) {
	if ca == "" {
		return http.DefaultClient, nil
	}
	pool, err := loadCertPool("--admin-ca", ca)
	if err != nil {
		return nil, err
	}
	return &http.Client{Transport: &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: &tls.Config{RootCAs: pool}}}, nil
}

// apiError is an error response from the admin API.
type apiError struct {
	status  string
	Message string          `json:"error"`
	Code    string          `json:"code"`
	Missing []string        `json:"missing"` // nodes that did not respond
	Done    json.RawMessage `json:"done"`    // result of the work done before the failure
}

func (e *apiError) Error() string {
	if e.Code != "" {
		return e.Message
	}
	return strings.TrimSuffix(e.status+": "+e.Message, ": ")
}

// decodePartialResult decodes the result of the work that was done before the request failed.
func (e *apiError) decodePartialResult(into any) error { return json.Unmarshal(e.Done, into) }

// jsonBody encodes its argument as a JSON request body. It returns nil if the argument is nil.
func jsonBody(in any) (io.Reader, error) {
	if in == nil {
		return nil, nil
	}
	b, err := json.Marshal(in)
	return bytes.NewReader(b), err
}

// call sends a request to the admin API. It encodes input as the JSON request body, and decodes the
// JSON response into output. Either may be nil.
func (a *adminFlags) call(ctx context.Context, method, path string, input, output any) error {
	body, err := jsonBody(input)
	if err != nil {
		return err
	}
	answer, err := a.request(ctx, method, path, body)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	if output == nil {
		return nil
	}
	if err := json.NewDecoder(answer.Body).Decode(output); err != nil {
		return fmt.Errorf("invalid response from %s: %w", a.url, err)
	}
	return nil
}

// eachPage fetches a paginated list and calls the function named each with every page. It stops at
// the end of the list, or when that function returns false or an error. cursor is the name of the
// query parameter that selects the next page.
func eachPage[T any](ctx context.Context, o *adminFlags, path, cursor string, parameters url.Values, each func([]T) (more bool, err error)) error {
	v := url.Values{}
	maps.Copy(v, parameters)
	for {
		var page adminapi.Page[T]
		if err := o.call(ctx, http.MethodGet, path+"?"+v.Encode(), nil, &page); err != nil {
			return err
		}
		o.warnIfPartial(page.Missing)
		more, err := each(page.Items)
		if err != nil || !more || page.Next == "" {
			return err
		}
		v.Set(cursor, page.Next)
	}
}

// callConfirmed sends a request whose path has no query. If the node wants a confirmation, it asks
// for one, unless yes is true, and repeats the request.
func (a *adminCommand) callConfirmed(c *cobra.Command, yes bool, method, path string, body, result any) error {
	err := a.call(a.ctx, method, path, body, result)
	if failure, ok := errors.AsType[*apiError](err); ok && failure.Code == "unconfirmed" {
		if err = confirm(c, yes, "%s", strings.TrimSuffix(failure.Message, adminapi.ConfirmHint)); err == nil {
			err = a.call(a.ctx, method, path+"?confirm=true", body, result)
		}
	}
	return err
}
