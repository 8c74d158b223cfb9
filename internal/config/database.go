package config

import (
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/pgurl"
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

// CheckDatabaseTLS returns an error for each remote PostgreSQL server whose settings do not state
// whether TLS is verified. c holds the settings of next. A cluster must be able to run on its
// stored settings in order to change them, so there it checks only what differs from current.
func (c *Config) CheckDatabaseTLS(current, next Document) error {
	urls := map[string]URL{FeaturePostgreSQL: c.Access.PostgreSQL.URL}
	for name, k := range c.Connectors {
		if k.TLS == (ConnectorTLS{}) {
			urls[ConnectorFeature(name)] = k.URL
		}
	}
	var errs []error
	for _, feature := range slices.Sorted(maps.Keys(urls)) {
		if pgurl.OmitsSSLMode(string(urls[feature])) && (c.Cluster.Address == "" || current.ChangesFeature(next, feature)) {
			errs = append(errs, fmt.Errorf("%s.url: the URL of a remote PostgreSQL server must state whether TLS is verified; add the parameter "+
				`sslmode=verify-full, or sslmode=prefer for optional TLS without verification. See "sslmode" in CHANGELOG.md`, feature))
		}
	}
	return errors.Join(errs...)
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
