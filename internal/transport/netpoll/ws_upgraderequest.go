package netpoll

import (
	"bytes"
	"encoding/base64"
	"errors"
	"net/url"
	"strings"
)

// upgradeRequest is a parsed WebSocket upgrade request (RFC 9112, sections 2 to 5). Its slices
// point into the loop's buffer. Parsing with net/http would allocate 5 KB per client, ten times the
// memory that a connected client uses. Malformed requests are rejected, because a proxy in front of
// the node might interpret them differently than the node does. FuzzRequest compares the parser
// with net/http.
type upgradeRequest struct {
	method, target, version []byte
	key                     []byte // Sec-WebSocket-Key header
	wsVersion               []byte // Sec-WebSocket-Version header
	origin                  []byte // Origin header
	forwarded               []byte // last X-Forwarded-For header

	keys, wsVersions, origins int // number of occurrences of each header
	upgrade, connection, mqtt bool
	body                      bool // the headers announce a request body
	proxied                   bool // a header shows that a proxy has forwarded the request
}

var errRequest = errors.New("netpoll: malformed HTTP request")

// parseRequest parses an HTTP request head. The input excludes the terminating empty line.
func parseRequest(b []byte) (r upgradeRequest, err error) {
	line, rest, _ := bytes.Cut(b, crlf)
	r.method, line, _ = bytes.Cut(line, space)
	if !isToken(r.method) {
		return r, errRequest
	}
	var found bool
	r.target, r.version, found = bytes.Cut(line, space)
	if !found || len(r.target) == 0 || !isVersion(r.version) {
		return r, errRequest
	}
	for _, c := range r.target {
		if c <= ' ' || c >= 0x7f {
			return r, errRequest
		}
	}
	hosts := 0
	for len(rest) > 0 {
		line, rest, _ = bytes.Cut(rest, crlf)
		name, value, found := bytes.Cut(line, colon)
		// Also rejects folded header lines, which start with whitespace.
		if !found || !isToken(name) {
			return r, errRequest
		}
		value = bytes.Trim(value, " \t")
		for _, c := range value {
			if c < ' ' && c != '\t' || c == 0x7f {
				return r, errRequest
			}
		}
		if equalFold(name, "Host") {
			hosts++
		}
		r.recordHeaderField(name, value)
	}
	if hosts > 1 {
		return r, errRequest
	}
	return r, nil
}

var crlf, space, colon = []byte("\r\n"), []byte(" "), []byte(":")

// recordHeaderField stores a header field if it is relevant to the upgrade.
func (r *upgradeRequest) recordHeaderField(name, value []byte) {
	switch {
	case equalFold(name, "Upgrade"):
		r.upgrade = r.upgrade || containsToken(value, "websocket")
	case equalFold(name, "Connection"):
		r.connection = r.connection || containsToken(value, "upgrade")
	case equalFold(name, "Sec-WebSocket-Key"):
		r.key = value
		r.keys++
	case equalFold(name, "Sec-WebSocket-Version"):
		r.wsVersion = value
		r.wsVersions++
	case equalFold(name, "Sec-WebSocket-Protocol"):
		r.mqtt = r.mqtt || containsToken(value, subprotocol)
	case equalFold(name, "Origin"):
		r.origin = value
		r.origins++
	case equalFold(name, "X-Forwarded-For"):
		r.forwarded, r.proxied = value, true
	case equalFold(name, "Forwarded"), equalFold(name, "Via"), equalFold(name, "X-Real-IP"),
		equalFold(name, "X-Forwarded-Host"), equalFold(name, "X-Forwarded-Proto"):
		r.proxied = true
	case equalFold(name, "Content-Length"):
		r.body = r.body || string(value) != "0"
	case equalFold(name, "Transfer-Encoding"):
		r.body = true
	}
}

// anyPath is the value of WebSocketOptions.Path that matches every request path.
const anyPath = "/*"

// matchesPath reports whether the request is for the given path, ignoring the query string.
func (r *upgradeRequest) matchesPath(path string) bool {
	target, _, _ := bytes.Cut(r.target, []byte("?"))
	if string(target) == path || path == anyPath {
		return true
	}
	if bytes.HasPrefix(target, []byte("/")) && bytes.IndexByte(target, '%') < 0 {
		return false
	}
	// The target is percent-encoded or an absolute URL.
	u, err := url.ParseRequestURI(string(target))
	return err == nil && u.Path == path
}

// validKey reports whether there is exactly one Sec-WebSocket-Key header and it holds 16
// base64-encoded bytes.
func (r *upgradeRequest) validKey() bool {
	var key [18]byte
	if r.keys != 1 || len(r.key) != 24 {
		return false
	}
	n, err := base64.StdEncoding.Decode(key[:], r.key)
	return err == nil && n == 16
}

// isVersion reports whether b is HTTP/digit.digit.
func isVersion(b []byte) bool {
	return len(b) == 8 && string(b[:5]) == "HTTP/" && isDigit(b[5]) && b[6] == '.' && isDigit(b[7])
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }

// isToken reports whether b is an HTTP token, such as a method or header name (RFC 9110, section
// 5.6.2).
func isToken(b []byte) bool {
	for _, c := range b {
		if !isDigit(c) && (c|0x20 < 'a' || c|0x20 > 'z') && strings.IndexByte("!#$%&'*+-.^_`|~", c) < 0 {
			return false
		}
	}
	return len(b) > 0
}

// containsToken reports whether a comma-separated header value contains token, ignoring case.
func containsToken(list []byte, token string) bool {
	for len(list) > 0 {
		var item []byte
		item, list, _ = bytes.Cut(list, []byte(","))
		if equalFold(bytes.Trim(item, " \t"), token) {
			return true
		}
	}
	return false
}

// equalFold reports whether b and s are equal, ignoring ASCII case.
func equalFold(b []byte, s string) bool {
	return len(b) == len(s) && strings.EqualFold(string(b), s)
}
