package connector

import (
	"bytes"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// webhookSink sends one HTTP POST at a time, which preserves message order. The headers follow
// Standard Webhooks (standardwebhooks.com), so retries have the same webhook-id.
type webhookSink struct {
	w      *partitionSender
	client http.Client
	key    []byte // signing key; nil if requests are not signed
}

func (c *connector) openWebhook(w *partitionSender) (sink, error) {
	t, err := c.tlsConfig()
	if err != nil {
		return nil, err
	}
	h := &webhookSink{w: w}
	h.client = http.Client{
		Transport: &http.Transport{TLSClientConfig: t, Proxy: http.ProxyFromEnvironment, ForceAttemptHTTP2: true, IdleConnTimeout: time.Minute},
		Timeout:   c.o.Timeout,
		// Do not follow redirects. The POST would become an empty GET, whose success would be
		// mistaken for a delivery.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	if c.o.SecretFile != "" {
		text, err := readSecret(c.o.SecretFile)
		if err != nil {
			return nil, err
		}
		if h.key, err = base64.StdEncoding.DecodeString(strings.TrimPrefix(text, "whsec_")); err != nil {
			return nil, fmt.Errorf("%s: invalid webhook secret: expected whsec_ followed by base64", c.o.SecretFile)
		}
	}
	return h, nil
}

func (s *webhookSink) window() int            { return 1 }
func (s *webhookSink) ended() <-chan struct{} { return nil }
func (s *webhookSink) err() error             { return nil }
func (s *webhookSink) close()                 { s.client.CloseIdleConnections() }

// send implements sink.
func (s *webhookSink) send(list []*outgoingMessage) error {
	for _, m := range list {
		never, err := s.post(m)
		if err != nil {
			return err
		}
		if err := s.w.handleResults([]sendResult{{at: m.at, err: never}}, nil); err != nil {
			return err
		}
	}
	return nil
}

// post sends one request. The first result is non-nil if the endpoint rejected the message
// permanently, and the second if the request should be retried.
func (s *webhookSink) post(m *outgoingMessage) (never, err error) {
	r, err := http.NewRequestWithContext(s.w.c.stopped, http.MethodPost, s.w.c.o.URL, bytes.NewReader(m.payload))
	if err != nil {
		return nil, err
	}
	s.setHeaders(r.Header, m)
	answer, err := s.client.Do(r)
	if err != nil {
		if e, ok := errors.AsType[*url.Error](err); ok {
			err = e.Err // omit the URL, which may contain a secret
		}
		return nil, &retryAfterError{err, 0}
	}
	// Drain the body so that the connection can be reused.
	_, _ = io.CopyN(io.Discard, answer.Body, 64<<10)
	_ = answer.Body.Close()
	return classifyStatus(answer.StatusCode, answer.Header.Get("Retry-After"))
}

func classifyStatus(status int, retryAfter string) (never, err error) {
	if status/100 == 2 {
		return nil, nil
	}
	why := fmt.Errorf("status %d %s", status, http.StatusText(status))
	switch status {
	case http.StatusBadRequest, http.StatusGone, http.StatusRequestEntityTooLarge, http.StatusUnsupportedMediaType, http.StatusUnprocessableEntity:
		return why, nil
	}
	if status/100 == 3 {
		why = fmt.Errorf("%w: redirects are not followed; set the connector URL to the redirect target", why)
	}
	pause := time.Duration(0)
	if seconds, bad := strconv.Atoi(retryAfter); bad == nil {
		pause = time.Duration(seconds) * time.Second
	} else if at, bad := http.ParseTime(retryAfter); bad == nil {
		pause = time.Until(at)
	}
	return nil, &retryAfterError{why, min(max(pause, 0), time.Hour)}
}

// setHeaders sets the Standard Webhooks headers and the headers for the topic, content type and
// user properties of m.
func (s *webhookSink) setHeaders(to http.Header, m *outgoingMessage) {
	id := s.w.messageID(m)
	now := s.w.c.set.o.Queues.Clock()
	at := strconv.FormatInt(now.Date(now.Now()).Unix(), 10)
	to.Set("Webhook-Id", id)
	to.Set("Webhook-Timestamp", at)
	if s.key != nil {
		mac := hmac.New(sha256.New, s.key)
		_, _ = fmt.Fprintf(mac, "%s.%s.", id, at)
		_, _ = mac.Write(m.payload)
		to.Set("Webhook-Signature", "v1,"+base64.StdEncoding.EncodeToString(mac.Sum(nil)))
	}
	to.Set("User-Agent", "millrace")
	to.Set("Content-Type", "application/octet-stream")
	to.Set("Mqtt-Topic", headerText(m.topic))
	var p mqtt.Properties
	if p.DecodeForward(message.AppendWithoutPath(nil, m.props)) != nil {
		return
	}
	if p.Has.Contains(mqtt.PropContentType) {
		to.Set("Content-Type", headerText(p.ContentType))
	}
	if p.Has.Contains(mqtt.PropUser) {
		for key, value := range p.User.All() {
			to.Add("Mqtt-User-Property", headerText(key)+"="+headerText(value))
		}
	}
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
