// Package web serves the dashboard: static files that a browser loads once and that then call the
// admin API like any other client. The sources are in src, and "make page" builds them into dist.
// Both directories are committed.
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

// A staticFile is a dashboard file prepared for serving.
type staticFile struct {
	contentType string
	etag        string // without quotes
	text        []byte
	gzipped     []byte // text, compressed
}

// contentTypes maps file extensions to content types. The system's MIME table is not used because
// it varies between machines.
var contentTypes = map[string]string{
	".html": "text/html; charset=utf-8",
	".js":   "text/javascript; charset=utf-8",
	".css":  "text/css; charset=utf-8",
	".svg":  "image/svg+xml",
}

// load returns the dashboard files by name. It reads and compresses them on the first call.
var load = sync.OnceValue(func() map[string]staticFile {
	files := map[string]staticFile{}
	entries, err := dist.ReadDir("dist")
	if err != nil {
		panic(err) // unreachable: the files are embedded
	}
	for _, e := range entries {
		text, err := dist.ReadFile("dist/" + e.Name())
		if err != nil {
			panic(err)
		}
		var packed bytes.Buffer
		z, _ := gzip.NewWriterLevel(&packed, gzip.BestCompression) // the level is valid
		// Writes to a bytes.Buffer cannot fail.
		_, _ = z.Write(text)
		_ = z.Close()
		sum := sha256.Sum256(text)
		files[e.Name()] = staticFile{contentType: contentTypes[path.Ext(e.Name())], etag: hex.EncodeToString(sum[:8]), text: text, gzipped: packed.Bytes()}
	}
	return files
})

// Register calls handle with the routes of the dashboard at / and of its assets under /assets/.
func Register(handle func(pattern string, h http.HandlerFunc)) {
	handle("GET /{$}", func(w http.ResponseWriter, r *http.Request) { serve(w, r, "index.html") })
	handle("GET /assets/{name}", func(w http.ResponseWriter, r *http.Request) { serve(w, r, r.PathValue("name")) })
}

func serve(w http.ResponseWriter, r *http.Request, name string) {
	f, ok := load()[name]
	if !ok {
		http.NotFound(w, r)
		return
	}
	h := w.Header()
	h.Set("Content-Security-Policy", contentSecurityPolicy(r.Host))
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Referrer-Policy", "no-referrer")
	// Browsers revalidate by ETag on each load, so unchanged files are not sent again.
	h.Set("Cache-Control", "no-cache")
	h.Set("Content-Type", f.contentType)
	h.Set("Vary", "Accept-Encoding")
	if !strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		h.Set("ETag", `"`+f.etag+`"`)
		http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(f.text))
		return
	}
	h.Set("Content-Encoding", "gzip")
	h.Set("ETag", `"`+f.etag+`-gzip"`)
	http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(f.gzipped))
}

// hostName matches the hosts that a Content-Security-Policy can name. The policy syntax does not
// support IPv6 addresses.
var hostName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9.-]*$`)

// contentSecurityPolicy returns a policy that restricts the dashboard to its own origin. It also
// allows WebSocket connections to any port of the same host, for the built-in MQTT client.
func contentSecurityPolicy(host string) string {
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
