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

// WebSocketOptions configures the WebSocket upgrade (RFC 6455, section 4.2; MQTT 5.0, section 6).
type WebSocketOptions struct {
	// Path is the required request path; "" means /mqtt.
	Path string
	// Origins lists the allowed values of the Origin header, such as https://app.example.org. If
	// the list is empty or contains "*", any origin is allowed. Requests without the header do not
	// come from browsers and are always allowed.
	Origins []string
	// Proxies lists the networks of trusted proxies, whose X-Forwarded-For header is used as the
	// client address.
	Proxies []netip.Prefix
	// MaxFrame is the maximum frame size in bytes; 0 means slightly over 256 MiB, enough for the
	// largest MQTT packet. Frames are not buffered, so the limit only serves to reject invalid
	// lengths early.
	MaxFrame int64
	// PingInterval is the interval between WebSocket pings to clients; 0 disables them.
	PingInterval time.Duration
}

const (
	maxRequest      = 8 << 10
	defaultMaxFrame = 256<<20 + 1<<10
	acceptSuffix    = "258EAFA5-E914-47DA-95CA-C5AB0DC85B11" // RFC 6455, section 1.3
	subprotocol     = "mqtt"                                 // [MQTT-6.0.0-3], [MQTT-6.0.0-4]
)

// upgradeHandler is the setup step that handles the HTTP request for a WebSocket upgrade.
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
		return 0, u.refuse(t, http.StatusRequestHeaderFieldsTooLarge, "upgrade request headers are too large")
	case end+4 < len(b): // the client must wait for the response before sending frames
		return 0, u.refuse(t, http.StatusBadRequest, "unexpected data after the upgrade request")
	}
	req, err := parseRequest(b[:end])
	if err != nil {
		return 0, u.refuse(t, http.StatusBadRequest, "malformed HTTP request")
	}
	if status, reason := u.cfg.check(&req); status != 0 {
		return 0, u.refuse(t, status, reason)
	}
	if from := u.cfg.clientAddress(&req, u.c.RemoteAddr()); from != nil {
		u.c.extend().remote = &from
	}
	u.acceptUpgrade(t, req.key)
	u.c.extendWebSocket(u.cfg.limit())
	u.c.beginPings(u.cfg.PingInterval)
	t.loop.nextStep(u.c, stepUpgraded)
	return len(b), nil
}

// limit returns the maximum frame size in bytes.
func (w *WebSocketOptions) limit() uint32 {
	if w.MaxFrame <= 0 {
		return defaultMaxFrame
	}
	return uint32(min(w.MaxFrame, math.MaxUint32))
}

// acceptUpgrade sends the 101 Switching Protocols response.
func (u *upgradeHandler) acceptUpgrade(t *Turn, key []byte) {
	sum := sha1.Sum(append(append(t.scratch[:0], key...), acceptSuffix...))
	answer := append(t.scratch[:0], "HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"+
		"Sec-WebSocket-Protocol: "+subprotocol+"\r\nSec-WebSocket-Accept: "...)
	answer = append(base64.StdEncoding.AppendEncode(answer, sum[:]), "\r\n\r\n"...)
	t.scratch = answer[:0]
	u.c.sendRaw(t, answer)
}

// refuse sends an HTTP error response and returns the reason as an error.
func (u *upgradeHandler) refuse(t *Turn, status int, reason string) error {
	version := ""
	if status == http.StatusUpgradeRequired {
		version = "Sec-WebSocket-Version: 13\r\nUpgrade: websocket\r\n"
	}
	u.c.sendRaw(t, fmt.Appendf(nil, "HTTP/1.1 %d %s\r\n%sConnection: close\r\nContent-Type: text/plain; charset=utf-8\r\nContent-Length: %d\r\n\r\n%s\n",
		status, http.StatusText(status), version, len(reason)+1, reason))
	return errors.New("netpoll: websocket: " + reason)
}

// check validates an upgrade request. It returns the HTTP status and reason for refusing it, or 0
// if it is acceptable.
func (w *WebSocketOptions) check(r *upgradeRequest) (status int, reason string) {
	path := w.Path
	if path == "" {
		path = "/mqtt"
	}
	switch {
	case !r.matchesPath(path):
		return http.StatusNotFound, "unknown path; MQTT is served at " + path
	case string(r.method) != http.MethodGet || string(r.version) < "HTTP/1.1":
		return http.StatusMethodNotAllowed, "a WebSocket upgrade requires a GET request over HTTP/1.1"
	case r.body:
		return http.StatusBadRequest, "upgrade request must not have a body"
	case !r.upgrade || !r.connection || r.wsVersions != 1 || string(r.wsVersion) != "13":
		return http.StatusUpgradeRequired, "this endpoint requires a WebSocket upgrade (version 13)"
	case !r.validKey():
		return http.StatusBadRequest, "missing or invalid Sec-WebSocket-Key header"
	case !r.mqtt:
		return http.StatusBadRequest, "Sec-WebSocket-Protocol header must include the mqtt subprotocol"
	case !w.allowed(r):
		return http.StatusForbidden, "request origin is not in the listener's allowed origins"
	}
	return 0, ""
}

// allowed reports whether the request's Origin header is permitted.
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
