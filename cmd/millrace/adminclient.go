package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strings"
	"sync"
	"syscall"

	"github.com/spf13/pflag"

	"github.com/millrace-mq/millrace/internal/admin"
)

// adminFlags holds the flags that say which node's admin listener is asked.
type adminFlags struct {
	url, tokenFile, ca string
	token              string // where neither the file nor the environment says one
	// client trusts the authorities of ca, and is made once; nil: those of the system count.
	client func() (*http.Client, error)
}

func (o *adminFlags) flags(f *pflag.FlagSet) {
	address := os.Getenv("MILLRACE_ADMIN_URL")
	if address == "" {
		address = "http://127.0.0.1:18083"
	}
	f.StringVarP(&o.url, "admin", "a", address, "`URL` or HOST:PORT of the node's admin listener; also MILLRACE_ADMIN_URL")
	f.StringVar(&o.ca, "admin-ca", os.Getenv("MILLRACE_ADMIN_CA"), "`file` with the authorities of the admin listener's certificate, PEM; also MILLRACE_ADMIN_CA; those of the system unless given")
	o.client = sync.OnceValues(func() (*http.Client, error) { return trusting(o.ca) })
	f.StringVar(&o.tokenFile, "token-file", "", "`file` whose first line is the node's admin.token; or MILLRACE_ADMIN_TOKEN")
}

// request asks the node, and gives the answer if it is one of success. Whoever calls closes its
// body.
func (o *adminFlags) request(ctx context.Context, method, path string, body io.Reader) (*http.Response, error) {
	address := o.url
	if !strings.Contains(address, "://") { // HOST:PORT, as admin.address has it
		address = "http://" + address
	}
	base, err := url.Parse(address)
	if err != nil || base.Scheme != "http" && base.Scheme != "https" || base.Host == "" {
		return nil, fmt.Errorf("--admin %s: write HOST:PORT, or http://HOST:PORT", o.url)
	}
	token := cmp.Or(os.Getenv("MILLRACE_ADMIN_TOKEN"), o.token)
	if o.tokenFile != "" {
		text, err := os.ReadFile(o.tokenFile)
		if err != nil {
			return nil, err
		}
		token, _, _ = strings.Cut(string(text), "\n")
		token = strings.TrimSuffix(token, "\r")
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
	if o.client != nil {
		if client, err = o.client(); err != nil {
			return nil, err
		}
	}
	answer, err := client.Do(r)
	if errors.Is(err, syscall.ECONNREFUSED) {
		return nil, fmt.Errorf("no node listens at %s: is it running, and is that its admin.address? --admin says another", o.url)
	}
	if errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) {
		return nil, fmt.Errorf("what listens at %s is no admin listener; --admin says where that is, port 18083 unless admin.address says otherwise", o.url)
	}
	if err != nil {
		return nil, err
	}
	if answer.StatusCode/100 == 2 {
		return answer, nil
	}
	defer answer.Body.Close()
	f := &apiError{status: answer.Status}
	text, _ := io.ReadAll(io.LimitReader(answer.Body, 64<<10)) // what there is of it
	if json.Unmarshal(text, f) != nil || f.Message == "" {
		f.Message = strings.TrimSpace(string(text))
	}
	if strings.Contains(f.Message, "HTTP request to an HTTPS server") {
		return nil, fmt.Errorf("the admin listener speaks HTTPS: --admin https://%s", base.Host)
	}
	if answer.StatusCode == http.StatusUnauthorized {
		f.Message += "; give it with --token-file or MILLRACE_ADMIN_TOKEN"
	}
	return nil, f
}

// trusting gives a client that trusts the authorities in a file; "": those of the system.
func trusting(ca string) (*http.Client, error) {
	if ca == "" {
		return http.DefaultClient, nil
	}
	pool, err := authorities("--admin-ca", ca)
	if err != nil {
		return nil, err
	}
	return &http.Client{Transport: &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: &tls.Config{RootCAs: pool}}}, nil
}

// apiError is the node's answer to a request that failed.
type apiError struct {
	status  string
	Message string          `json:"error"`
	Code    string          `json:"code"`
	Done    json.RawMessage `json:"done"` // what had been done before
}

func (f *apiError) Error() string {
	if f.Code != "" {
		return f.Message
	}
	return strings.TrimSuffix(f.status+": "+f.Message, ": ")
}

// done reads what had been done before.
func (f *apiError) done(into any) error { return json.Unmarshal(f.Done, into) }

// jsonBody is the body of a request that says in, nil for nothing.
func jsonBody(in any) (io.Reader, error) {
	if in == nil {
		return nil, nil
	}
	b, err := json.Marshal(in)
	return bytes.NewReader(b), err
}

// call sends in as JSON, unless it is nil, and reads the answer into out, unless that is nil.
func (o *adminFlags) call(ctx context.Context, method, path string, in, out any) error {
	body, err := jsonBody(in)
	if err != nil {
		return err
	}
	answer, err := o.request(ctx, method, path, body)
	if err != nil {
		return err
	}
	defer answer.Body.Close()
	if out == nil {
		return nil
	}
	if err := json.NewDecoder(answer.Body).Decode(out); err != nil {
		return fmt.Errorf("the answer of %s: %w", o.url, err)
	}
	return nil
}

// eachPage calls each with one page of a list after the other, until it wants no more. cursor is
// the parameter that names the next one.
func eachPage[T any](ctx context.Context, o *adminFlags, path, cursor string, parameters url.Values, each func([]T) (more bool, err error)) error {
	v := url.Values{}
	for key, values := range parameters {
		v[key] = values
	}
	for {
		var page admin.Page[T]
		if err := o.call(ctx, http.MethodGet, path+"?"+v.Encode(), nil, &page); err != nil {
			return err
		}
		more, err := each(page.Items)
		if err != nil || !more || page.Next == "" {
			return err
		}
		v.Set(cursor, page.Next)
	}
}
