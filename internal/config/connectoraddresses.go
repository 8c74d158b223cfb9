package config

import (
	"fmt"
	"net/url"
	"strings"
)

// Addresses returns one URL for each of the comma-separated hosts in the connector's URL. There is
// always at least one. Spaces and other unsafe characters after the hosts are percent-encoded.
func (c *Connector) Addresses() (list []URL) {
	scheme, rest, ok := strings.Cut(string(c.URL), "://")
	if !ok || c.Kind() == KindProgram {
		return []URL{c.URL}
	}
	end := strings.IndexAny(rest+"/", "/?#")
	start := strings.LastIndexByte(rest[:end], '@') + 1
	for host := range strings.SplitSeq(rest[start:end], ",") {
		list = append(list, URL(scheme+"://"+rest[:start]+strings.TrimSpace(host)+escapeUnsafe(rest[end:])))
	}
	return list
}

// escapeUnsafe percent-encodes the printable characters that an HTTP request line must not contain.
// Package net/http does that for the path, but not for the query.
func escapeUnsafe(s string) string {
	var b strings.Builder
	for _, c := range []byte(s) {
		if c > 0x7f || strings.IndexByte(" \"<>\\^`{|}", c) >= 0 {
			fmt.Fprintf(&b, "%%%02X", c)
		} else {
			b.WriteByte(c)
		}
	}
	return b.String()
}

// checkAddresses validates each address of a bridge or a webhook. Its errors do not quote the URL,
// which may contain a secret.
func (c *Connector) checkAddresses(ps *errorCollector, key string) {
	if !c.checkHost(ps, key) {
		return
	}
	for i, address := range c.Addresses() {
		u, err := url.Parse(string(address))
		if err != nil || u.Hostname() == "" && i > 0 || u.Host == "" || strings.HasSuffix(u.Host, ":") || strings.Contains(strings.ReplaceAll(u.Path, " ", ""), ","+u.Scheme+"://") {
			ps.add(key+".url", fmt.Sprintf("address %d is not valid; write the scheme and the path once, as in wss://HOST:PORT,HOST:PORT/PATH", i+1))
			return
		}
		if _, err := url.QueryUnescape(u.RawQuery); err != nil || strings.Contains(string(address), "#") {
			ps.add(key+".url", "the URL contains # or a % that starts no escape sequence; write # as %23, and % as %25")
			return
		}
	}
}
