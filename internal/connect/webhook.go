package connect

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

	"github.com/millrace-mq/millrace/mqtt"
)

// webhookSink posts one message after the other, so that they keep their order. The headers are
// those of Standard Webhooks (standardwebhooks.com): repeats have the same webhook-id.
type webhookSink struct {
	w      *partitionSender
	client http.Client
	key    []byte // to sign with; nil: requests are not signed
}

func (c *connector) openWebhook(w *partitionSender) (sink, error) {
	t, err := c.tls()
	if err != nil {
		return nil, err
	}
	h := &webhookSink{w: w}
	h.client = http.Client{
		Transport: &http.Transport{TLSClientConfig: t, Proxy: http.ProxyFromEnvironment, ForceAttemptHTTP2: true, IdleConnTimeout: time.Minute},
		Timeout:   c.o.Timeout,
		// one that is followed turns into an empty GET, whose 200 says nothing of the message
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	if c.o.SecretFile != "" {
		text, err := secret(c.o.SecretFile)
		if err != nil {
			return nil, err
		}
		if h.key, err = base64.StdEncoding.DecodeString(strings.TrimPrefix(text, "whsec_")); err != nil {
			return nil, fmt.Errorf("%s: the secret is not whsec_ and base64", c.o.SecretFile)
		}
	}
	return h, nil
}

func (h *webhookSink) window() int            { return 1 }
func (h *webhookSink) ended() <-chan struct{} { return nil }
func (h *webhookSink) err() error             { return nil }
func (h *webhookSink) close()                 { h.client.CloseIdleConnections() }

// send implements sink.
func (h *webhookSink) send(list []*outgoingMessage) error {
	for _, m := range list {
		never, err := h.post(m)
		if err != nil {
			return err
		}
		if err := h.w.answered([]sendResult{{m.at, never}}, nil); err != nil {
			return err
		}
	}
	return nil
}

// post sends one request. never says that the other side will not take the message, err that it may
// later.
func (h *webhookSink) post(m *outgoingMessage) (never, err error) {
	r, err := http.NewRequestWithContext(h.w.c.stopped, http.MethodPost, h.w.c.o.URL, bytes.NewReader(m.payload))
	if err != nil {
		return nil, err
	}
	h.describe(r.Header, m)
	answer, err := h.client.Do(r)
	if err != nil {
		if e, ok := errors.AsType[*url.Error](err); ok {
			err = e.Err // the address may hold a secret
		}
		return nil, &retryAfterError{err, 0}
	}
	_, _ = io.CopyN(io.Discard, answer.Body, 64<<10) // so that the connection can be used again
	_ = answer.Body.Close()
	return judge(answer.StatusCode, answer.Header.Get("Retry-After"))
}

func judge(status int, retryAfter string) (never, err error) {
	if status/100 == 2 {
		return nil, nil
	}
	why := fmt.Errorf("status %d %s", status, http.StatusText(status))
	switch status {
	case http.StatusBadRequest, http.StatusGone, http.StatusRequestEntityTooLarge, http.StatusUnsupportedMediaType, http.StatusUnprocessableEntity:
		return why, nil
	}
	if status/100 == 3 {
		why = fmt.Errorf("%w: write the address that it leads to into the settings", why)
	}
	pause := time.Duration(0)
	if seconds, bad := strconv.Atoi(retryAfter); bad == nil {
		pause = time.Duration(seconds) * time.Second
	} else if at, bad := http.ParseTime(retryAfter); bad == nil {
		pause = time.Until(at)
	}
	return nil, &retryAfterError{why, min(max(pause, 0), time.Hour)}
}

// describe sets the headers: what Standard Webhooks want, and what the message has beside its
// payload.
func (h *webhookSink) describe(to http.Header, m *outgoingMessage) {
	id := h.w.idOf(m)
	now := h.w.c.set.o.Queues.Clock()
	at := strconv.FormatInt(now.Date(now.Now()).Unix(), 10)
	to.Set("Webhook-Id", id)
	to.Set("Webhook-Timestamp", at)
	if h.key != nil {
		mac := hmac.New(sha256.New, h.key)
		_, _ = fmt.Fprintf(mac, "%s.%s.", id, at)
		_, _ = mac.Write(m.payload)
		to.Set("Webhook-Signature", "v1,"+base64.StdEncoding.EncodeToString(mac.Sum(nil)))
	}
	to.Set("User-Agent", "millrace")
	to.Set("Content-Type", "application/octet-stream")
	to.Set("Mqtt-Topic", headerText(m.topic))
	var p mqtt.Properties
	if p.DecodeForward(m.props) != nil {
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

// headerText is text as a header can have it: what it cannot is written as in a URL.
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
