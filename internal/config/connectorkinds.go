package config

import (
	"fmt"
	"net/url"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
)

// connectorKind describes the configuration of one kind of connector. Package connector has a
// driver with the same name for each kind.
type connectorKind struct {
	name    string
	plural  string   // how errors name the connectors of this kind
	schemes []string // of the URL; those in tlsSchemes also accept the tls section
	// settings lists the keys that this kind accepts and that some other kind does not.
	settings []string
	// duplicateHint, if not empty, explains why exactly_once is not supported.
	duplicateHint string
	// checkURL validates the URL, and checkRoute an outbound route. If they are nil, the URL needs
	// a host and no credentials, and a route maps topics to topics.
	checkURL   func(c *Connector, ps *errorCollector, key string)
	checkRoute func(c *Connector, r *ConnectorRoute) error
	tlsSchemes []string
	forms      []formLayout // see ConnectorForms
}

// Values of Connector.Kind.
const (
	KindBridge   = "bridge"
	KindWebhook  = "webhook"
	KindKafka    = "kafka"
	KindPostgres = "postgres"
	KindProgram  = "program"
	KindLocal    = "local"
)

// connectorKinds lists all kinds. It is constant after initialization.
var connectorKinds []connectorKind

// The checks look up kinds themselves, so a plain initializer would be a cycle.
func init() {
	connectorKinds = []connectorKind{{
		name: KindBridge, plural: "MQTT bridges", schemes: []string{"mqtt", "mqtts", "ws", "wss"}, tlsSchemes: []string{"mqtts", "wss"},
		settings: []string{"in", "username", "password_file", "client_id", "version", "separate_inbound", "clean_session", "strip_retain", "status_topic", "remote_status_topic"},
		checkURL: (*Connector).checkBridgeURL,
		forms:    []formLayout{bridgeForm},
	}, {
		name: KindWebhook, plural: "webhooks", schemes: []string{"http", "https"}, tlsSchemes: []string{"https"},
		settings:      []string{"username", "password_file", "secret_file", "headers", "header_files", "concurrency", "batch", "format"},
		duplicateHint: "the receiver can detect duplicates by the webhook-id header",
		checkURL:      (*Connector).checkAddresses, checkRoute: (*Connector).checkWebhookRoute,
		forms: []formLayout{webhookForm, influxForm},
	}, {
		name: KindKafka, plural: "Kafka connectors", schemes: []string{"kafka", "kafkas"}, tlsSchemes: []string{"kafkas"},
		settings:   []string{"in", "username", "password_file", "sasl_mechanism", "compression"},
		checkRoute: func(_ *Connector, r *ConnectorRoute) error { return r.checkKafkaOut() },
		forms:      []formLayout{kafkaForm},
	}, {
		name: KindPostgres, plural: "PostgreSQL connectors", schemes: []string{"postgres", "postgresql"}, tlsSchemes: []string{"postgres", "postgresql"},
		settings: []string{"username", "password_file", "keep_written"},
		checkURL: (*Connector).checkPostgres, checkRoute: (*Connector).checkPostgresRoute,
		forms: []formLayout{postgresForm},
	}, {
		name: KindProgram, plural: "exec connectors", schemes: []string{"exec"},
		duplicateHint: "the program can detect duplicates by the message ID",
		checkURL:      (*Connector).checkProgramURL,
		forms:         []formLayout{programForm},
	}, {
		name: KindLocal, plural: "local routes", schemes: []string{"local"},
		settings: []string{"strip_retain"},
		checkURL: (*Connector).checkLocalURL, checkRoute: (*Connector).checkLocalRoute,
		forms: []formLayout{localForm},
	}}
}

// ConnectorKinds returns the possible results of Connector.Kind for a valid connector.
func ConnectorKinds() (names []string) {
	for _, k := range connectorKinds {
		names = append(names, k.name)
	}
	return names
}

// scheme returns the scheme of the connector's URL, in lower case.
func (c *Connector) scheme() string {
	scheme, _, _ := strings.Cut(string(c.URL), "://")
	return strings.ToLower(scheme)
}

// unknownKind is the kind of a connector whose URL has no supported scheme.
var unknownKind connectorKind

func (c *Connector) kind() *connectorKind {
	scheme := c.scheme()
	for i := range connectorKinds {
		if slices.Contains(connectorKinds[i].schemes, scheme) {
			return &connectorKinds[i]
		}
	}
	return &unknownKind
}

// Kind returns the kind that the scheme of the connector's URL selects, such as KindBridge, or ""
// if the scheme is not supported.
func (c *Connector) Kind() string { return c.kind().name }

// Bridge reports whether the connector's remote endpoint is an MQTT broker.
func (c *Connector) Bridge() bool { return c.Kind() == KindBridge }

// Kafka reports whether the connector's remote endpoint is Kafka.
func (c *Connector) Kafka() bool { return c.Kind() == KindKafka }

// Postgres reports whether the connector writes to PostgreSQL.
func (c *Connector) Postgres() bool { return c.Kind() == KindPostgres }

// Program returns the path of the program that receives the messages of an exec:// connector, or ""
// for other kinds.
func (c *Connector) Program() string {
	if c.Kind() != KindProgram {
		return ""
	}
	_, path, _ := strings.Cut(string(c.URL), "://")
	return path
}

// checkScheme reports whether the URL selects a kind, and adds an error if it does not.
func (c *Connector) checkScheme(ps *errorCollector, key string) bool {
	switch {
	case c.Kind() != "":
		return true
	case c.URL == "":
		ps.add(key+".url", "missing value; set the remote URL, such as mqtts://broker.example.com")
	case c.checkHost(ps, key):
		var schemes []string
		for _, k := range connectorKinds {
			schemes = append(schemes, k.schemes...)
		}
		text := c.scheme() + " is not a supported URL scheme"
		if near := closestMatch(c.scheme(), schemes); near != "" {
			text += "; closest match: " + near
		}
		ps.add(key+".url", text)
	}
	return false
}

// checkHost reports whether the URL is valid and has a host, and adds an error if not.
func (c *Connector) checkHost(ps *errorCollector, key string) bool {
	u, err := url.Parse(string(c.Addresses()[0]))
	if err != nil || u.Host == "" {
		ps.add(key+".url", fmt.Sprintf("%q is not a valid URL with a host, such as mqtts://broker.example.com", c.URL))
		return false
	}
	return true
}

const credentialsInURL = "the URL must not contain credentials; use the 'username' and 'password_file' settings"

func (c *Connector) checkBridgeURL(ps *errorCollector, key string) {
	if u, err := url.Parse(string(c.Addresses()[0])); err == nil && u.User != nil {
		ps.add(key+".url", credentialsInURL)
	}
	c.checkAddresses(ps, key)
}

func (c *Connector) checkProgramURL(ps *errorCollector, key string) {
	if !filepath.IsAbs(c.Program()) {
		ps.add(key+".url", "the program path must be absolute, such as exec:///usr/local/bin/store")
	}
}

// checkAgainstKind validates the URL, and rejects the settings that the connector's kind does not
// use.
func (c *Connector) checkAgainstKind(ps *errorCollector, key string) {
	kind := c.kind()
	if kind.checkURL != nil {
		kind.checkURL(c, ps, key)
	} else if c.checkHost(ps, key) && strings.ContainsAny(string(c.URL), "@?") {
		ps.add(key+".url", credentialsInURL)
	}
	if c.TLS != (ConnectorTLS{}) && !slices.Contains(kind.tlsSchemes, c.scheme()) {
		var schemes []string
		for _, k := range connectorKinds {
			schemes = append(schemes, k.tlsSchemes...)
		}
		schemes = slices.CompactFunc(schemes, strings.HasPrefix) // postgresql is an alias
		ps.add(key+".tls", fmt.Sprintf("applies only to %s URLs, not to %s", joinWithAnd(schemes), c.scheme()))
	}
	if c.ExactlyOnce && kind.duplicateHint != "" {
		ps.add(key+".exactly_once", "not supported for "+kind.plural+"; "+kind.duplicateHint)
	}
	defaults := fields(reflect.ValueOf(DefaultConnector()))
	for i, f := range fields(reflect.ValueOf(*c)) {
		var users []string
		for _, k := range connectorKinds {
			if slices.Contains(k.settings, f.key) {
				users = append(users, k.plural)
			}
		}
		if len(users) > 0 && !slices.Contains(kind.settings, f.key) && !f.value.IsZero() && format(f.value) != format(defaults[i].value) {
			ps.add(key+"."+f.key, "applies only to "+joinWithAnd(users))
		}
	}
}

// joinWithAnd returns the items as "a, b and c". There must be at least one.
func joinWithAnd(items []string) string {
	last := len(items) - 1
	if last == 0 {
		return items[0]
	}
	return strings.Join(items[:last], ", ") + " and " + items[last]
}
