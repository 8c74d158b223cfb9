package netpoll

import (
	"bytes"
	"crypto/sha1"
	"encoding/base64"
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/netip"
	"time"
)

// WebSocketOptions say how connections become WebSocket ones (RFC 6455, section 4.2; MQTT 5.0,
// section 6).
type WebSocketOptions struct {
	// Path is what a request must ask for; "" means /mqtt.
	Path string
	// Origins are the values of Origin that are allowed, such as https://app.example.org. Empty, or
	// with "*" among them: any. Requests without one, which do not come from browsers, are always
	// allowed.
	Origins []string
	// Proxies are the networks of those who are believed where their clients are, by
	// X-Forwarded-For.
	Proxies []netip.Prefix
	// MaxFrame bounds the length of a frame, in bytes; 0 means 256 MiB and a little, as long as an
	// MQTT packet can be. Frames are not held in memory; the bound refuses nonsense early.
	MaxFrame int64
	// PingInterval is how often clients are sent a ping; 0: never.
	PingInterval time.Duration
}

const (
	maxRequest      = 8 << 10
	defaultMaxFrame = 256<<20 + 1<<10
	acceptSuffix    = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11" // RFC 6455, section 1.3
	subprotocol     = "mqtt"                                 // [MQTT-6.0.0-3], [MQTT-6.0.0-4]
)

// upgradeHandler is the setup step that reads the HTTP request of a WebSocket.
type upgradeHandler struct {
	setupStepHandler
	cfg *WebSocketOptions
}

func (u *upgradeHandler) Data(t *Turn, b []byte) (int, error) {
	end := bytes.Index(b, []byte("\r\n\r\n"))
	switch {
	case end < 0 && len(b) < maxRequest:
		return 0, nil
	case end < 0 || end > maxRequest:
		return 0, u.refuse(t, http.StatusRequestHeaderFieldsTooLarge, "the request is too long")
	case end+4 < len(b): // frames may follow only the answer
		return 0, u.refuse(t, http.StatusBadRequest, "something follows the request")
	}
	req, err := parseRequest(b[:end])
	if err != nil {
		return 0, u.refuse(t, http.StatusBadRequest, "no valid HTTP request")
	}
	if status, reason := u.cfg.check(&req); status != 0 {
		return 0, u.refuse(t, status, reason)
	}
	if from := u.cfg.client(&req, u.c.RemoteAddr()); from != nil {
		u.c.extend().remote = &from
	}
	u.grant(t, req.key)
	u.c.extendWebSocket(u.cfg.limit())
	u.c.beginPings(u.cfg.PingInterval)
	t.loop.proceed(u.c, stepUpgraded)
	return len(b), nil
}

// limit is the longest frame, in bytes.
func (w *WebSocketOptions) limit() uint32 {
	if w.MaxFrame <= 0 {
		return defaultMaxFrame
	}
	return uint32(min(w.MaxFrame, math.MaxUint32))
}

// grant answers a request.
func (u *upgradeHandler) grant(t *Turn, key []byte) {
	sum := sha1.Sum(append(append(t.scratch[:0], key...), acceptSuffix...))
	answer := append(t.scratch[:0], "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"+
		"Sec-WebSocket-Protocol: "+subprotocol+"\r\nSec-WebSocket-Accept: "...)
	answer = append(base64.StdEncoding.AppendEncode(answer, sum[:]), "\r\n\r\n"...)
	t.scratch = answer[:0]
	u.c.sendRaw(t, answer)
}

// refuse answers a request that is not granted.
func (u *upgradeHandler) refuse(t *Turn, status int, reason string) error {
	version := ""
	if status == http.StatusUpgradeRequired {
		version = "Sec-WebSocket-Version: 13\r\nUpgrade: websocket\r\n"
	}
	u.c.sendRaw(t, fmt.Appendf(nil, "HTTP/1.1 %d %s\r\n%sConnection: close\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: %d\r\n\r\n%s\n",
		status, http.StatusText(status), version, len(reason)+1, reason))
	return errors.New("netpoll: websocket: " + reason)
}

// check returns why a request is not granted; 0 if it is.
func (w *WebSocketOptions) check(r *upgradeRequest) (status int, reason string) {
	path := w.Path
	if path == "" {
		path = "/mqtt"
	}
	switch {
	case !r.asksFor(path):
		return http.StatusNotFound, "MQTT is served at " + path
	case string(r.method) != http.MethodGet || string(r.version) < "HTTP/1.1":
		return http.StatusMethodNotAllowed, "a WebSocket begins with GET and HTTP/1.1"
	case r.body:
		return http.StatusBadRequest, "the request has a body"
	case !r.upgrade || !r.connection || r.wsVersions != 1 || string(r.wsVersion) != "13":
		return http.StatusUpgradeRequired, "this is a WebSocket of version 13"
	case !r.validKey():
		return http.StatusBadRequest, "Sec-WebSocket-Key is not valid"
	case !r.mqtt:
		return http.StatusBadRequest, "the subprotocol mqtt is not offered"
	case !w.allowed(r):
		return http.StatusForbidden, "the origin is not allowed"
	}
	return 0, ""
}

// allowed reports whether the Origin of a request may connect.
func (w *WebSocketOptions) allowed(r *upgradeRequest) bool {
	if r.origins == 0 || len(w.Origins) == 0 {
		return true
	}
	for _, o := range w.Origins {
		if o == "*" || r.origins == 1 && equalFold(r.origin, o) {
			return true
		}
	}
	return false
}
