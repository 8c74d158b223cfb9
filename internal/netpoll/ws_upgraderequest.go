package netpoll

import (
	"bytes"
	"encoding/base64"
	"errors"
	"net/url"
	"strings"
)

// upgradeRequest is what the HTTP request of a WebSocket says (RFC 9112, sections 2 to 5). Its
// parts lie in the loop's buffer: net/http would leave 5 KB of garbage per client, ten times what
// the client keeps. What is malformed is refused, so that nothing is taken for a request that a
// proxy in front of the node understood in another way; FuzzRequest holds it against net/http.
type upgradeRequest struct {
	method, target, version []byte
	key                     []byte // Sec-WebSocket-Key, one
	wsVersion               []byte // Sec-WebSocket-Version, one
	origin                  []byte // Origin, one
	forwarded               []byte // X-Forwarded-For, the last

	keys, wsVersions, origins int // how many of them there were
	upgrade, connection, mqtt bool
	body                      bool // it says that a body follows
}

var errRequest = errors.New("netpoll: no valid HTTP request")

// parseRequest reads a request up to and without the empty line at its end.
func parseRequest(b []byte) (r upgradeRequest, err error) {
	line, rest, _ := bytes.Cut(b, crlf)
	if r.method, line, _ = bytes.Cut(line, space); !isToken(r.method) {
		return r, errRequest
	}
	var found bool
	if r.target, r.version, found = bytes.Cut(line, space); !found || len(r.target) == 0 || !isVersion(r.version) {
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
		if !found || !isToken(name) { // a line that goes on from the one before has a space here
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
		r.field(name, value)
	}
	if hosts > 1 {
		return r, errRequest
	}
	return r, nil
}

var crlf, space, colon = []byte("\r\n"), []byte(" "), []byte(":")

// field notes one header field.
func (r *upgradeRequest) field(name, value []byte) {
	switch {
	case equalFold(name, "Upgrade"):
		r.upgrade = r.upgrade || listed(value, "websocket")
	case equalFold(name, "Connection"):
		r.connection = r.connection || listed(value, "upgrade")
	case equalFold(name, "Sec-WebSocket-Key"):
		r.key = value
		r.keys++
	case equalFold(name, "Sec-WebSocket-Version"):
		r.wsVersion = value
		r.wsVersions++
	case equalFold(name, "Sec-WebSocket-Protocol"):
		r.mqtt = r.mqtt || listed(value, subprotocol)
	case equalFold(name, "Origin"):
		r.origin = value
		r.origins++
	case equalFold(name, "X-Forwarded-For"):
		r.forwarded = value
	case equalFold(name, "Content-Length"):
		r.body = r.body || string(value) != "0"
	case equalFold(name, "Transfer-Encoding"):
		r.body = true
	}
}

// anyPath is the Path of a WebSocket that is served at each.
const anyPath = "/*"

// asksFor reports whether the request is for a path, whatever its query.
func (r *upgradeRequest) asksFor(path string) bool {
	target, _, _ := bytes.Cut(r.target, []byte("?"))
	if string(target) == path || path == anyPath {
		return true
	}
	if bytes.HasPrefix(target, []byte("/")) && bytes.IndexByte(target, '%') < 0 {
		return false
	}
	u, err := url.ParseRequestURI(string(target)) // escaped, or with scheme and host
	return err == nil && u.Path == path
}

// validKey reports whether the key is 16 bytes in base64.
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

// isToken reports whether b is a token: a method, or the name of a field (RFC 9110, section 5.6.2).
func isToken(b []byte) bool {
	for _, c := range b {
		if !isDigit(c) && (c|0x20 < 'a' || c|0x20 > 'z') && strings.IndexByte("!#$%&'*+-.^_`|~", c) < 0 {
			return false
		}
	}
	return len(b) > 0
}

// listed reports whether a field that is a comma-separated list has the token.
func listed(list []byte, token string) bool {
	for len(list) > 0 {
		var item []byte
		item, list, _ = bytes.Cut(list, []byte(","))
		if equalFold(bytes.Trim(item, " \t"), token) {
			return true
		}
	}
	return false
}

// equalFold compares without regard to the case of ASCII letters.
func equalFold(b []byte, s string) bool {
	return len(b) == len(s) && strings.EqualFold(string(b), s)
}
