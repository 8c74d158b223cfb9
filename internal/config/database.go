package config

import (
	"fmt"
	"net/url"
)

// Values of Connector.Format.
const (
	FormatInflux = "influx"
	FormatNDJSON = "ndjson"
)

// checkPostgres validates the URL and the settings of a PostgreSQL connector. Its errors do not
// quote the URL, which may contain a password.
func (c *Connector) checkPostgres(ps *errorCollector, key string) {
	u, err := url.Parse(string(c.URL))
	if err != nil || u.Host == "" && !u.Query().Has("host") {
		ps.add(key+".url", "not a valid URL; use the form postgres://HOST:5432/DATABASE, and percent-encode special characters")
		return
	}
	if _, hasPassword := u.User.Password(); u.User != nil && c.Username != "" || hasPassword && c.PasswordFile != "" {
		ps.add(key+".url", "credentials are set both in the URL and in the 'username' or 'password_file' setting; set them in only one place")
	}
	if mode := u.Query().Get("sslmode"); c.TLS != (ConnectorTLS{}) && mode != "" && mode != "verify-full" {
		ps.add(key+".tls", "the 'tls' section always enables server certificate verification, which conflicts with sslmode="+mode+" in the URL; remove one of the two")
	}
}

// checkFormat validates the format setting, and the parts of the URL that it depends on.
func (c *Connector) checkFormat(ps *errorCollector, key string) {
	if c.Format != "" && c.Format != FormatInflux && c.Format != FormatNDJSON {
		ps.add(key+".format", fmt.Sprintf("%q is not valid (accepted: %s, %s)", c.Format, FormatInflux, FormatNDJSON))
	}
	u, err := url.Parse(string(c.Addresses()[0]))
	if err != nil || c.Format != FormatInflux {
		return
	}
	switch precision := u.Query().Get("precision"); {
	case precision != "" && precision != "n" && precision != "ns" && precision != "nanosecond":
		ps.add(key+".url", "the connector always writes timestamps in nanoseconds; remove the 'precision' parameter from the URL")
	case len(u.Path) <= 1:
		ps.add(key+".url", "the URL needs the path of the write endpoint, such as /write?db=NAME or /api/v2/write?org=ORG&bucket=NAME")
	}
}
