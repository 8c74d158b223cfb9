package mosquitto

import (
	"cmp"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/config/imported"
)

// listener holds the options of one Mosquitto listener, and the state derived while translating
// them.
type listener struct {
	block
	plugins []*plugin

	key string // prefix of its settings: listeners.NAME.
	// localOnly marks the loopback listener that Mosquitto opens if the file defines no listener.
	localOnly bool
	identity  bool             // clients are authenticated by the common name of their certificate
	crl       *imported.Option // the crlfile option; nil if the listener checks no CRL
}

// inertOnDefaultListener lists the options that can be set without making Mosquitto open its
// default listener. If this holds only for certain values of an option, the option maps to those
// values. Otherwise it maps to nil.
var inertOnDefaultListener = map[string][]string{
	"acl_file": nil, "allow_anonymous": nil, "auto_id_prefix": nil, "http_dir": nil, "max_topic_alias": nil, "tls_version": nil,
	"allow_zero_length_clientid": whenTrue, "max_connections": {"-1"}, "max_qos": {"2"}, "protocol": {"mqtt"}, "tls_keyform": {"pem"},
	"require_certificate": whenFalse, "use_identity_as_username": whenFalse, "use_subject_as_username": whenFalse, "use_username_as_clientid": whenFalse,
	// Mosquitto 2.1 accepts these only after a listener line.
	"accept_protocol_versions": nil, "enable_proxy_protocol": nil, "listener_allow_anonymous": nil, "listener_auto_id_prefix": nil,
	"max_topic_alias_broker": nil, "websockets_origin": nil,
}

// findOpeningOption returns an option that makes Mosquitto open the default listener, or nil.
func (l *listener) findOpeningOption() *imported.Option {
	for _, o := range l.options {
		if values, ok := inertOnDefaultListener[canonicalName(o.Name)]; !ok || values != nil && !slices.Contains(values, o.Value) {
			return o
		}
	}
	if len(l.plugins) > 0 {
		return l.plugins[0].start
	}
	return nil
}

// translateListeners writes the listeners that Mosquitto opens for MQTT, and returns them.
func (c *converter) translateListeners() (open []*listener) {
	all := c.listeners
	if first := all[0]; first.findOpeningOption() != nil {
		first.start = first.findOpeningOption()
		if first.findAll("port") == nil && len(all) > 1 {
			c.Note(first.start.Place, first.start.Name, "no listener line precedes this option in this file, so Millrace opens an additional default listener on port 1883, as Mosquitto does")
		}
	} else {
		first.localOnly = len(all) == 1
		if !first.localOnly {
			first.reportUnopened()
			all = all[1:]
		}
	}
	for _, l := range all {
		if protocol := l.find("protocol"); protocol.Take("mqtt") == "http_api" {
			l.reportHTTPAPI()
			continue
		}
		c.translateListener(l)
		open = append(open, l)
	}
	if len(open) == 0 {
		all[0].start.Refuse("the file has no MQTT listener; add one")
		return nil
	}
	first := open[0].find("max_qos")
	for _, l := range open {
		if o := l.find("max_qos"); o.TakeInt(2) != first.TakeInt(2) {
			cmp.Or(o, first).Refuse("the value differs between listeners, but Millrace has a single mqtt.max_qos setting for all listeners; use the same value on every listener")
		}
	}
	if first != nil {
		c.Set(first, "mqtt.max_qos", strconv.Itoa(first.TakeInt(2)))
	}
	return open
}

// reportUnopened handles the options of a default listener that Mosquitto does not open. Such
// options have no effect and get a note. An option that looks like an access restriction is refused
// instead, because its position in the file is probably a mistake.
func (l *listener) reportUnopened() {
	for _, o := range l.options {
		switch name := canonicalName(o.Name); {
		case name == "acl_file", name == "tls_version" && o.Value == "tlsv1.3", name == "listener_allow_anonymous",
			name == "accept_protocol_versions", name == "enable_proxy_protocol", name == "websockets_origin":
			o.Refuse("no listener line precedes this option in this file, so Mosquitto ignores the option; move the option below its listener line")
		default:
			o.Note("has no effect: no listener line precedes this option in this file, so Mosquitto ignores it")
		}
	}
}

// reportHTTPAPI adds a note to an http_api listener and to each of its options, because the
// listener is not imported.
func (l *listener) reportHTTPAPI() {
	for _, o := range append([]*imported.Option{l.start}, l.options...) {
		o.Note("this http_api listener is not opened; the dashboard and metrics are at admin.address")
	}
}

func (c *converter) translateListener(l *listener) {
	host, port := l.findAddress()
	kind, address := "mqtt", net.JoinHostPort(host, port)
	switch protocol := l.find("protocol"); protocol.Take("mqtt") {
	case "mqtt":
	case "websockets":
		kind = "ws"
	default:
		protocol.Refuse("%q is not supported; use mqtt or websockets", protocol.Value)
	}
	websocket, secure := kind == "ws", l.find("certfile") != nil && l.find("keyfile") != nil
	if secure {
		kind += "s"
	}
	if port == "0" {
		if kind != "mqtt" || host == "" {
			l.start.Refuse("port 0 means a Unix socket, which needs a path and supports neither TLS nor WebSocket; specify a socket path on a plain MQTT listener, or use a TCP port")
		}
		kind, address = "unix", host
	}
	name := kind
	if c.HasSection("listeners." + name) {
		name += "-" + port
	}
	l.key = "listeners." + c.UniqueName("listeners", name) + "."
	c.Set(l.start, l.key+"type", kind)
	c.Set(l.start, l.key+"address", strconv.Quote(address))
	if websocket {
		c.Set(l.start, l.key+"path", `"/*"`) // Mosquitto accepts any path
		c.translateOrigins(l)
	}
	if secure {
		c.translateTLS(l)
	} else {
		l.refuseTLSOptions()
	}
	c.translateConnectionLimit(l.find("max_connections"), l.key+"max_connections")
	if o := l.find("enable_proxy_protocol"); o != nil {
		if version := o.TakeInt(2); version != 1 && version != 2 {
			o.Refuse("the PROXY protocol version must be 1 or 2")
		}
		c.Set(o, l.key+"proxy_protocol", "true")
	}
	o := l.find("accept_protocol_versions")
	versions := strings.Fields(strings.ReplaceAll(o.Take("3,4,5"), ",", " "))
	if !slices.Contains(versions, "3") || !slices.Contains(versions, "4") || !slices.Contains(versions, "5") {
		o.Refuse("every Millrace listener accepts MQTT 3.1, 3.1.1 and 5.0; remove this line if that is acceptable")
	}
}

// findAddress returns the listener's host and port. With port 0, host is the path of a Unix socket.
func (l *listener) findAddress() (host, port string) {
	from := l.start
	switch {
	case l.localOnly:
		return "127.0.0.1", "1883"
	case l.start.Name == "listener":
		words := append(strings.Fields(l.start.Take("")), "")
		host, port = words[1], words[0]
	default:
		from = l.find("port")
		host, port = l.find("bind_address").Take(""), from.Take("1883")
	}
	n, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		from.Refuse("%q is not a port number", port)
		return host, port
	}
	return host, strconv.FormatUint(n, 10)
}

func (c *converter) translateOrigins(l *listener) {
	var origins []string
	for _, o := range l.findAll("websockets_origin") {
		if o.Value == "*" {
			o.Refuse("* would allow every origin; list the origins, or remove this line")
		}
		origins = append(origins, o.Take(""))
		c.SetList(o, l.key+"allowed_origins", origins)
	}
}

// translateConnectionLimit translates a limit for which a negative value means unlimited.
func (c *converter) translateConnectionLimit(o *imported.Option, key string) {
	if n := o.TakeInt(-1); n == 0 {
		o.Refuse("a limit of 0 cannot be imported, because 0 means unlimited in Millrace; use a positive limit, or -1 for no limit")
	} else if n > 0 {
		c.Set(o, key, strconv.Itoa(n))
	}
}

func (c *converter) translateTLS(l *listener) {
	c.SetString(l.find("certfile"), l.key+"tls.cert")
	c.SetString(l.find("keyfile"), l.key+"tls.key")
	switch o := l.find("tls_version"); o.Take("tlsv1.2") {
	case "tlsv1.2":
	case "tlsv1.3":
		c.Set(o, l.key+"tls.min_version", `"1.3"`)
	case "tlsv1", "tlsv1.1":
		o.Note("clients must support TLS 1.2 or later")
	default:
		o.Refuse("%q is not a TLS version; use tlsv1.2 or tlsv1.3", o.Value)
	}
	require, identity := l.find("require_certificate"), l.find("use_identity_as_username")
	if !require.TakeBool(false) {
		if identity.TakeBool(false) {
			identity.Refuse("Mosquitto rejects every client if this option is set without require_certificate; add the line 'require_certificate true'")
		}
		for _, name := range []string{"cafile", "capath", "crlfile"} {
			l.find(name).Note("not needed: without require_certificate, neither Mosquitto nor Millrace requests a client certificate")
		}
		return
	}
	c.Set(require, l.key+"tls.client_auth", "require")
	c.SetString(l.find("cafile"), l.key+"tls.client_ca")
	l.find("capath").Refuse("a listener needs its CA certificates in one file; concatenate them, and use cafile")
	l.identity, l.crl = identity.TakeBool(false), l.find("crlfile")
	checkCRLs(l.crl, l.find("cafile"))
}

// refuseTLSOptions refuses the TLS options of a listener that lacks a certificate or key.
func (l *listener) refuseTLSOptions() {
	const reason = "this listener lacks certfile or keyfile, and would accept plaintext connections; set both options below the 'listener' line, in the same file"
	for _, name := range []string{"certfile", "keyfile", "cafile", "capath", "crlfile", "tls_version"} {
		l.find(name).Refuse(reason)
	}
	for _, name := range []string{"require_certificate", "use_identity_as_username"} {
		if o := l.find(name); o.TakeBool(false) {
			o.Refuse(reason)
		}
	}
}
