// Package pgurl parses PostgreSQL URLs, so that a connection uses only what its URL names. The
// driver would otherwise also use PG* variables, service files, and files in the home directory.
package pgurl

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"net/url"
	"os/user"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"
)

var (
	// fileKeys are the parameters that name a file.
	fileKeys = []string{"sslcert", "sslkey", "sslrootcert"}
	// serverKeys are the parameters that are passed to the server. Other server settings can be set
	// through the URL parameter "options".
	serverKeys = []string{"application_name", "options", "search_path", "timezone", "statement_timeout", "lock_timeout", "synchronous_commit"}
	// defaults has a value for each parameter that the driver would take from its environment.
	defaults = map[string]string{
		"host": "", "port": "5432", "dbname": "", "user": "", "password": "", "connect_timeout": "0", "target_session_attrs": "any",
		"sslmode": "prefer", "sslcert": "", "sslkey": "", "sslrootcert": "", "sslpassword": "", "sslcertmode": "allow", "sslsni": "1",
		"sslnegotiation": "postgres", "channel_binding": "", "require_auth": "", "min_protocol_version": "", "max_protocol_version": "",
	}
	allowedKeys = slices.Concat(slices.Sorted(maps.Keys(defaults)), serverKeys)
)

// errInvalid does not quote the URL, which may contain a password.
var errInvalid = errors.New("invalid URL; use the form postgres://USER@HOST:PORT/DATABASE?NAME=VALUE, and percent-encode special characters")

// split returns a URL without its query, and its parameters. As in libpq, + is not a space.
func split(text string) (*url.URL, url.Values, error) {
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "postgres" && u.Scheme != "postgresql" || u.Opaque != "" || u.Fragment != "" {
		return nil, nil, errInvalid
	}
	query, err := url.ParseQuery(strings.ReplaceAll(u.RawQuery, "+", "%2B"))
	if err != nil {
		return nil, nil, errInvalid
	}
	return u, query, nil
}

// ListFiles returns the files that Parse reads for a URL. It returns none for any other text.
func ListFiles(text string) (files []string) {
	_, query, _ := split(text) // Parse reports the error
	for _, key := range fileKeys {
		files = append(files, slices.DeleteFunc(query[key], func(name string) bool { return key == "sslrootcert" && name == "system" })...)
	}
	return files
}

// OmitsSSLMode reports whether a valid URL names a remote host and leaves its TLS to the default,
// which verifies nothing and falls back to plaintext. It reads no files.
func OmitsSSLMode(text string) bool {
	u, query, err := split(text)
	// With sslrootcert=system, the driver verifies the server.
	if err != nil || query.Get("sslmode") != "" || query.Get("sslrootcert") == "system" {
		return false
	}
	hosts := u.Host
	if query.Has("host") {
		hosts = strings.Join(query["host"], ",")
	}
	return slices.ContainsFunc(strings.Split(hosts, ","), isRemote)
}

// isRemote reports whether a host, with an optional port, is neither a loopback address nor the
// directory of a Unix socket.
func isRemote(host string) bool {
	if address, err := netip.ParseAddr(host); err == nil {
		return !address.IsLoopback()
	}
	name := (&url.URL{Host: host}).Hostname()
	address, _ := netip.ParseAddr(name) // a name gives the zero address, which is not loopback
	return name != "" && !strings.HasPrefix(host, "/") && !strings.EqualFold(name, "localhost") && !address.IsLoopback()
}

// Parse returns the driver's configuration for a URL, and reads the files of ListFiles. Its errors
// do not quote the URL. The driver fails if the variable PGSERVICE names an unknown service.
func Parse(text string) (*pgconn.Config, error) {
	u, query, err := split(text)
	if err != nil {
		return nil, err
	}
	for key := range query {
		if !slices.Contains(allowedKeys, key) {
			return nil, fmt.Errorf("the URL has the unsupported parameter %.40q; accepted: %s", key, strings.Join(allowedKeys, ", "))
		}
	}
	complete(u, query)
	query.Set("passfile", "")
	u.RawQuery = strings.ReplaceAll(query.Encode(), "+", "%20")
	// Pass allowedKeys to the driver too, in case it parses the URL differently from split.
	_, rest, _ := strings.Cut(u.String(), ":")
	c, err := pgconn.ParseConfigWithOptions("postgres://"+strings.TrimPrefix(rest, "//"), pgconn.ParseConfigOptions{ConnStringAllowedKeys: append(slices.Clip(allowedKeys), "passfile")})
	if file, ok := errors.AsType[*fs.PathError](err); ok {
		return nil, file
	} else if e, ok := errors.AsType[*pgconn.ParseConfigError](err); ok {
		e.ConnString = "the URL"
	}
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(c.RuntimeParams, func(key, _ string) bool { return !query.Has(key) })
	return c, nil
}

// complete adds the defaults for the parameters that a URL omits.
func complete(u *url.URL, query url.Values) {
	_, hasPassword := u.User.Password()
	isGiven := map[string]bool{
		"host": u.Hostname() != "", "port": u.Port() != "" || strings.Contains(u.Host, ","), "dbname": len(u.Path) > 1,
		"user": u.User.Username() != "", "password": hasPassword,
	}
	for key, value := range defaults {
		if !isGiven[key] && !query.Has(key) {
			query.Set(key, value)
		}
	}
	if password, _ := u.User.Password(); hasPassword && password == "" && !query.Has("password") {
		query.Set("password", "")
	}
	if !isGiven["user"] && query.Get("user") == "" {
		query.Set("user", "millrace")
		if account, err := user.Current(); err == nil {
			query.Set("user", account.Username)
		}
	}
}
