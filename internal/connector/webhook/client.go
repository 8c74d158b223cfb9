package webhook

import (
	"bytes"
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"encoding/base64"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"maps"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/connector/progress"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/secrets"
	"github.com/millrace-mq/millrace/internal/platform/textfile"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// webhookClient sends the HTTP requests of a webhook connector. The headers follow Standard
// Webhooks (standardwebhooks.com), so retries have the same webhook-id.
type webhookClient struct {
	c      *connector
	client http.Client
	meter  progress.Meter
	credentials
}

// credentials holds the settings that come from secret files.
type credentials struct {
	key    []byte      // signing key; nil if requests are not signed
	header http.Header // all configured headers
}

// newWebhookClient reads the connector's secrets and returns a client that uses them.
func (c *connector) newWebhookClient() (*webhookClient, error) {
	t, err := c.TLSConfig()
	if err != nil {
		return nil, err
	}
	h := &webhookClient{c: c}
	h.client = http.Client{
		Transport: &http.Transport{
			TLSClientConfig: t, Proxy: http.ProxyFromEnvironment, ForceAttemptHTTP2: true, DialContext: h.meter.Dial,
			IdleConnTimeout: time.Minute, MaxIdleConnsPerHost: cmp.Or(c.Settings.Concurrency, defaultConcurrency),
		},
		// Do not follow redirects. The POST would become an empty GET, whose success would be
		// mistaken for a delivery.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	h.credentials, err = c.readCredentials()
	return h, err
}

// readCredentials reads the settings, and the files that they name.
func (c *connector) readCredentials() (all credentials, err error) {
	o := &c.Settings
	all.header = http.Header{"User-Agent": {"millrace"}}
	if o.SecretFile != "" {
		text, err := textfile.ReadSecret(o.SecretFile)
		if err != nil {
			return all, err
		}
		if all.key, err = base64.StdEncoding.DecodeString(strings.TrimPrefix(text, "whsec_")); err != nil {
			return all, fmt.Errorf("%s: invalid webhook secret: expected whsec_ followed by base64", o.SecretFile)
		}
	}
	if o.Username != "" {
		password, err := c.ReadPassword()
		if err != nil {
			return all, err
		}
		all.header.Set("Authorization", "Basic "+base64.StdEncoding.EncodeToString([]byte(o.Username+":"+password)))
	}
	for _, item := range o.Headers {
		all.header.Set(config.SplitPair(item))
	}
	for _, item := range o.HeaderFiles {
		name, file := config.SplitPair(item)
		value, err := textfile.ReadSecret(file)
		if err != nil {
			return all, err
		}
		all.header.Set(name, value)
	}
	return all, nil
}

// hasOutdatedCredentials reports whether a secret file has changed since the client was created.
// Many endpoints answer a wrong signature like a bad message, with status 400.
func (h *webhookClient) hasOutdatedCredentials() bool {
	current, err := h.c.readCredentials()
	return err == nil && !reflect.DeepEqual(current, h.credentials)
}

// disconnect closes all connections, including those with a request in progress.
func (h *webhookClient) disconnect() {
	h.client.CloseIdleConnections()
	h.meter.CloseAll()
}

// webhookResponse is the part of an HTTP response that a connector uses.
type webhookResponse struct {
	status     int
	retryAfter string
	excerpt    string // start of the body
	isWebPage  bool
	exception  string // error code that ClickHouse reports after it has chosen status 200
}

func (r *webhookResponse) Error() string {
	text := fmt.Sprintf("status %d %s", r.status, http.StatusText(r.status))
	if r.status/100 == 3 {
		return text + ": redirects are not followed; set the connector URL to the redirect target"
	} else if r.status/100 == 2 && r.exception == "" {
		return fmt.Sprintf("%s, but the response does not confirm a write; check the path of the connector URL: %.60s", text, r.excerpt)
	} else if r.excerpt != "" {
		return text + ": " + r.excerpt
	}
	return text
}

// Advice implements driver.Advised.
func (r *webhookResponse) Advice() string {
	if r.status == http.StatusUnauthorized || r.status == http.StatusForbidden {
		return "check the username, the password and the headers"
	}
	return ""
}

// do sends a request, and fails over to the next address unless one accepts the request or rejects
// its content. If all addresses fail, it returns the first response, if there is one.
func (h *webhookClient) do(ctx context.Context, method string, header http.Header, body []byte, timeout time.Duration) (response *webhookResponse, err error) {
	err = h.c.WithFailover(ctx, func(address config.URL) error {
		r, err := h.doAt(ctx, address, method, header.Clone(), body, timeout)
		if err != nil {
			return err
		} else if !r.isSuccess(h.c.Settings.Format) && !r.blamesContent() {
			response = cmp.Or(response, r)
			return r
		}
		response = r
		return nil
	})
	if response != nil {
		return response, nil
	}
	return nil, err
}

// doAt sends one request. It fails with driver.ErrNoResponse once the request has made no progress
// for timeout. The configured headers take precedence over the headers that the caller passes.
func (h *webhookClient) doAt(ctx context.Context, address config.URL, method string, header http.Header, body []byte, timeout time.Duration) (*webhookResponse, error) {
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	var conn atomic.Pointer[progress.SlidingConn]
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{GotConn: func(got httptrace.GotConnInfo) {
		for layer, ok := got.Conn.(*tls.Conn); ok; layer, ok = got.Conn.(*tls.Conn) {
			got.Conn = layer.NetConn()
		}
		tcp, _ := got.Conn.(*progress.SlidingConn)
		conn.Store(tcp)
	}})
	r, err := http.NewRequestWithContext(ctx, method, string(address), bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	maps.Copy(header, h.header)
	r.Header, r.Host = header, cmp.Or(header.Get("Host"), r.Host)
	stall := progress.StallDetector{Traffic: func() (delivered, _ int64) {
		if tcp := conn.Load(); tcp != nil {
			delivered, _ = tcp.Traffic()
		}
		return delivered, 0
	}}
	began := time.Now()
	watchdog := time.AfterFunc(h.c.CheckInterval(), func() { // exits when ctx is done
		for stall.StalledFor(began, len(body)) <= timeout && clock.Sleep(ctx, h.c.CheckInterval()) {
		}
		abort(fmt.Errorf("%w to a request within %s", driver.ErrNoResponse, timeout))
	})
	defer watchdog.Stop()
	answer, err := h.client.Do(r)
	if e, ok := errors.AsType[*url.Error](err); ok {
		return nil, cmp.Or(context.Cause(ctx), e.Err) // omit the URL, which may contain a secret
	} else if err != nil {
		return nil, err
	}
	defer answer.Body.Close()
	response := &webhookResponse{status: answer.StatusCode, retryAfter: answer.Header.Get("Retry-After")}
	if response.status/100 != 2 || h.c.Settings.Format != "" {
		start, _ := io.ReadAll(io.LimitReader(answer.Body, 200))
		response.excerpt = strings.Join(strings.Fields(strings.ToValidUTF8(string(start), "")), " ")
		if h.isEchoed(response.excerpt, r.URL) {
			response.excerpt = secrets.Hidden
		}
		response.isWebPage = strings.HasPrefix(http.DetectContentType(start), "text/html")
		response.exception = answer.Header.Get("X-Clickhouse-Exception-Code")
	}
	_, _ = io.CopyN(io.Discard, answer.Body, 64<<10) // so that the connection can be reused
	return response, nil
}

// isEchoed reports whether the excerpt of a response repeats a configured header, or the path, the
// query or the password of the URL. It compares only the first bytes, because the excerpt may end
// inside a secret.
func (h *webhookClient) isEchoed(excerpt string, u *url.URL) bool {
	const compared = 6
	password, _ := u.User.Password()
	values := []string{u.Path, u.RawQuery, password}
	// A token in the URL can also be quoted alone. Shorter parts are names, such as a database's,
	// and the errors that quote those are needed to fix the URL.
	const minToken = 16
	for part := range strings.FieldsFuncSeq(u.Path+"?"+u.RawQuery, func(r rune) bool { return strings.ContainsRune("/?&=", r) }) {
		if len(part) >= minToken {
			values = append(values, part)
		}
	}
	for name := range h.header {
		if words := strings.Fields(h.header.Get(name)); name != "User-Agent" && len(words) > 0 {
			values = append(values, words[len(words)-1]) // without a scheme such as Bearer
		}
	}
	return slices.ContainsFunc(values, func(v string) bool { return len(v) > 1 && strings.Contains(excerpt, v[:min(len(v), compared)]) })
}

// post sends a POST request. If the response is not a success, the error is that response.
func (h *webhookClient) post(ctx context.Context, header http.Header, body []byte, timeout time.Duration) (*webhookResponse, error) {
	r, err := h.do(ctx, http.MethodPost, header, body, timeout)
	if err == nil && !r.isSuccess(h.c.Settings.Format) {
		err = r
	}
	return r, err
}

// isSuccess reports whether the response confirms a write in the given format. Databases with a web
// interface answer a request for an unknown path with status 200 and a page.
func (r *webhookResponse) isSuccess(format string) bool {
	switch format {
	case config.FormatInflux:
		return r.status/100 == 2 && r.excerpt == ""
	case config.FormatNDJSON:
		return r.status/100 == 2 && !r.isWebPage && r.exception == ""
	}
	return r.status/100 == 2
}

// Try tests the endpoint without side effects: with an empty write if the connector writes
// rows, and otherwise with an OPTIONS request.
func (c *connector) Try(ctx context.Context) (string, error) {
	h, err := c.newWebhookClient()
	if err != nil {
		return "", err
	}
	defer h.disconnect()
	if c.Settings.Format != "" {
		return h.tryEmptyWrite(ctx)
	}
	r, err := h.do(ctx, http.MethodOptions, http.Header{}, nil, c.Settings.Timeout)
	if err != nil {
		return "", err
	}
	switch r.status {
	case http.StatusUnauthorized, http.StatusProxyAuthRequired, http.StatusBadGateway, http.StatusServiceUnavailable, http.StatusGatewayTimeout,
		http.StatusMovedPermanently, http.StatusFound, http.StatusTemporaryRedirect, http.StatusPermanentRedirect:
		return "", fmt.Errorf("OPTIONS request: %w", r)
	case http.StatusNotFound:
		if !c.Runner.IsDelivering() {
			return "", fmt.Errorf("OPTIONS request: %w; check the path, unless the endpoint answers only POST requests", r)
		}
	}
	return fmt.Sprintf("the endpoint answered an OPTIONS request with status %d; no message was sent", r.status), nil
}

// tryEmptyWrite checks the URL, the credentials and the database with a request that has no rows.
// Some servers reject every empty request. That is harmless if the connector is delivering, or if
// an InfluxDB server gets as far as parsing a line.
func (h *webhookClient) tryEmptyWrite(ctx context.Context) (string, error) {
	r, err := h.post(ctx, http.Header{}, nil, h.c.Settings.Timeout)
	if r != nil && r.blamesContent() {
		if h.c.Settings.Format == config.FormatInflux {
			if other, _ := h.post(ctx, http.Header{}, []byte("line_without_fields"), h.c.Settings.Timeout); other != nil && other.blamesContent() && *other != *r {
				err = nil
			}
		} else if h.c.Runner.IsDelivering() {
			err = nil
		}
	}
	if err != nil {
		return "", fmt.Errorf("empty write: %w", err)
	}
	return fmt.Sprintf("the endpoint answered an empty write request with status %d; no data was written", r.status), nil
}

// retryDelay returns the delay that the response's Retry-After header requests, up to an hour.
func (r *webhookResponse) retryDelay() (pause time.Duration) {
	if seconds, bad := strconv.Atoi(r.retryAfter); bad == nil {
		pause = time.Duration(min(seconds, 3600)) * time.Second
	} else if at, bad := http.ParseTime(r.retryAfter); bad == nil {
		pause = time.Until(at)
	}
	return min(max(pause, 0), time.Hour)
}

// encodeRequest returns the headers and the body of a request for the given messages. The HTTP
// transport may still read the body after the response has arrived, so the body never aliases a
// buffer that the sender reuses.
func (s *webhookSink) encodeRequest(list []*driver.Outgoing) (header http.Header, body []byte) {
	id := s.w.MessageID(list[0])
	if s.c.Settings.Batch == 0 && s.c.Settings.Format == "" {
		body = list[0].Payload
		if cap(body) <= driver.ReusedBytes {
			body = bytes.Clone(body)
		}
		header = describeMessage(list[0])
	} else {
		offsets := fnv.New64a()
		for _, m := range list {
			if s.c.Settings.Format == "" {
				body = s.w.AppendJSONLine(body, m)
			} else {
				body = append(body, m.Payload...) // holds the encoded rows
			}
			_, _ = offsets.Write(binary.BigEndian.AppendUint64(nil, m.Offset))
		}
		id, header = fmt.Sprintf("%s-%x", id, offsets.Sum64()), http.Header{"Content-Type": {"application/x-ndjson"}}
		if s.c.Settings.Format == config.FormatInflux {
			header.Set("Content-Type", "text/plain; charset=utf-8")
		}
	}
	now := s.c.Queues.Clock()
	at := strconv.FormatInt(now.Date(now.Now()).Unix(), 10)
	header.Set("Webhook-Id", id)
	header.Set("Webhook-Timestamp", at)
	if s.key != nil {
		mac := hmac.New(sha256.New, s.key)
		_, _ = fmt.Fprintf(mac, "%s.%s.", id, at)
		_, _ = mac.Write(body)
		header.Set("Webhook-Signature", "v1,"+base64.StdEncoding.EncodeToString(mac.Sum(nil)))
	}
	return header, body
}

// describeMessage returns the headers for the topic, content type and user properties of m.
func describeMessage(m *driver.Outgoing) http.Header {
	to := http.Header{"Content-Type": {"application/octet-stream"}, "Mqtt-Topic": {headerText(m.Topic)}}
	var p mqtt.Properties
	if p.DecodeForward(message.AppendWithoutPath(nil, m.Props)) != nil {
		return to
	}
	if p.Has.Contains(mqtt.PropContentType) {
		to.Set("Content-Type", headerText(p.ContentType))
	}
	for key, value := range p.User.All() {
		to.Add("Mqtt-User-Property", headerText(key)+"="+headerText(value))
	}
	return to
}

// headerText percent-encodes the bytes of b that are not printable ASCII, and the percent sign, for
// use in an HTTP header.
func headerText(b []byte) string {
	var s strings.Builder
	for _, c := range b {
		if c < ' ' || c == '%' || c > '~' {
			fmt.Fprintf(&s, "%%%02X", c)
		} else {
			s.WriteByte(c)
		}
	}
	return s.String()
}
