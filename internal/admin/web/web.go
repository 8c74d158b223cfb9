// Package web has the page for operators: files that a browser loads once, and that then speak to
// the admin API like any other client. It is written in src, and built into dist by "make page";
// both are committed.
package web

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"net"
	"net/http"
	"path"
	"regexp"
	"strings"
	"sync"
	"time"
)

//go:embed dist
var dist embed.FS

// A staticFile is ready to be sent.
type staticFile struct {
	kind   string // Content-Type
	tag    string // ETag, without quotes
	text   []byte
	packed []byte // by gzip
}

// kinds are given here, since the system's own table may say otherwise.
var kinds = map[string]string{
	".html": "text/html; charset=utf-8",
	".js":   "text/javascript; charset=utf-8",
	".css":  "text/css; charset=utf-8",
	".svg":  "image/svg+xml",
}

// load packs the files when somebody asks for the first one.
var load = sync.OnceValue(func() map[string]staticFile {
	files := map[string]staticFile{}
	entries, err := dist.ReadDir("dist")
	if err != nil {
		panic(err) // they are in the binary
	}
	for _, e := range entries {
		text, err := dist.ReadFile("dist/" + e.Name())
		if err != nil {
			panic(err)
		}
		var packed bytes.Buffer
		z, _ := gzip.NewWriterLevel(&packed, gzip.BestCompression) // the level is valid
		_, _ = z.Write(text)                                       // a buffer takes all
		_ = z.Close()
		sum := sha256.Sum256(text)
		files[e.Name()] = staticFile{kind: kinds[path.Ext(e.Name())], tag: hex.EncodeToString(sum[:8]), text: text, packed: packed.Bytes()}
	}
	return files
})

// Register adds the page at / and its files at /assets/.
func Register(mux *http.ServeMux) {
	mux.HandleFunc("GET /{$}", func(w http.ResponseWriter, r *http.Request) { serve(w, r, "index.html") })
	mux.HandleFunc("GET /assets/{name}", func(w http.ResponseWriter, r *http.Request) { serve(w, r, r.PathValue("name")) })
}

func serve(w http.ResponseWriter, r *http.Request, name string) {
	f, ok := load()[name]
	if !ok {
		http.NotFound(w, r)
		return
	}
	h := w.Header()
	h.Set("Content-Security-Policy", policy(r.Host))
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	// asked for again each time, and not sent again while it is the same
	h.Set("Cache-Control", "no-cache")
	h.Set("Content-Type", f.kind)
	h.Set("Vary", "Accept-Encoding")
	if !strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		h.Set("ETag", `"`+f.tag+`"`)
		http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(f.text))
		return
	}
	h.Set("Content-Encoding", "gzip")
	h.Set("ETag", `"`+f.tag+`-gzip"`)
	http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(f.packed))
}

// hostName is what a policy can name; it has no form for IPv6 addresses.
var hostName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9.-]*$`)

// policy lets the page load what is its own, and nothing else. "Try it" speaks MQTT over WebSocket
// to other ports of the same host.
func policy(host string) string {
	connect := "'self'"
	if name, _, err := net.SplitHostPort(host); err == nil {
		host = name
	}
	if hostName.MatchString(host) {
		connect += " ws://" + host + ":* wss://" + host + ":*"
	}
	return strings.Join([]string{
		"default-src 'none'", "script-src 'self'", "style-src 'self'", "img-src 'self'", "connect-src " + connect,
		"base-uri 'none'", "form-action 'none'", "frame-ancestors 'none'", "require-trusted-types-for 'script'",
	}, "; ")
}
