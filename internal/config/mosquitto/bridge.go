package mosquitto

import (
	"cmp"
	"net"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/config/imported"
)

// translateBridge writes the connector for a connection block.
func (c *converter) translateBridge(b *block) {
	name := c.UniqueName("connectors", b.start.Take(""))
	key := "connectors." + name + "."
	address, topics := b.find("address"), b.findAll("topic")
	if address == nil || topics == nil {
		b.start.Refuse("the bridge needs an address and a topic in the same file; add them, or remove the bridge")
	}
	addresses := strings.Fields(address.Take("missing"))
	if len(addresses) > 1 {
		address.Note("a connector supports only one address, so only the first is used")
	}
	host, port := addresses[0], "1883" // Mosquitto's default, also with TLS
	if i := strings.LastIndexByte(host, ':'); i >= 0 && !strings.HasSuffix(host, "]") {
		host, port = host[:i], host[i+1:]
	}
	scheme := "mqtt://"
	if c.translateBridgeTLS(b, key) {
		scheme = "mqtts://"
	}
	c.Set(address, key+"url", strconv.Quote(scheme+net.JoinHostPort(strings.Trim(host, "[]"), port)))
	var out, in []string
	for _, o := range topics {
		outbound, inbound := translateTopic(o)
		if outbound != "" {
			out = append(out, outbound)
			c.SetList(b.start, key+"out", out)
		}
		if inbound != "" {
			in = append(in, inbound)
			c.SetList(b.start, key+"in", in)
		}
	}
	c.SetString(b.find("remote_username"), key+"username")
	c.SetString(b.find("remote_clientid"), key+"client_id")
	if o := b.find("remote_password"); o != nil {
		c.Set(o, key+"password_file", strconv.Quote(name+".password"))
		o.Note("write the password to the file %s.password, and make it readable only by the node", name)
	}
}

// translateBridgeTLS writes the TLS settings of a connector, and reports whether it uses TLS.
func (c *converter) translateBridgeTLS(b *block, key string) bool {
	file, dir, system := b.find("bridge_cafile"), b.find("bridge_capath"), b.find("bridge_tls_use_os_certs")
	ca, version := cmp.Or(file, dir), b.find("bridge_tls_version")
	useSystem := system.TakeBool(false)
	if ca == nil && !useSystem {
		for _, o := range []*imported.Option{b.find("bridge_certfile"), b.find("bridge_keyfile"), version} {
			o.Refuse("without bridge_cafile or bridge_capath the bridge would connect in plaintext; add one of them")
		}
		return false
	}
	c.SetString(ca, key+"tls.ca")
	if file != nil {
		dir.Note("a connector supports only one CA source, so only the certificates in bridge_cafile are trusted")
	}
	if ca != nil && useSystem {
		system.Note("a connector supports only one CA source, so only the certificates in %s are trusted", ca.Name)
	}
	c.SetString(b.find("bridge_certfile"), key+"tls.cert")
	c.SetString(b.find("bridge_keyfile"), key+"tls.key")
	switch version.Take("tlsv1.2") {
	case "tlsv1.2":
	case "tlsv1", "tlsv1.1":
		version.Note("the remote broker must support TLS 1.2 or later")
	default:
		version.Refuse("a connector cannot be restricted to one TLS version; enforce TLS 1.3 at the remote broker, and remove this line")
	}
	return true
}

// translateTopic converts the bridge option "topic PATTERN [out|in|both [QOS [LOCAL-PREFIX
// [REMOTE-PREFIX]]]]" to connector routes. The route of an unused direction is empty.
func translateTopic(o *imported.Option) (out, in string) {
	var words [5]string
	for i, w := range strings.Fields(o.Take("")) {
		if i < len(words) && w != `""` {
			words[i] = w
		}
	}
	pattern, local, remote := words[0], words[3], words[4]
	if strings.Contains(o.Value, "->") {
		o.Refuse("a connector route cannot contain ->; use a wildcard for that level")
	}
	route := func(from, to string) string {
		if from == to {
			return from + pattern
		}
		return from + pattern + " -> " + to + pattern
	}
	if pattern == "" && (local == "" || remote == "") {
		o.Refuse("an empty pattern needs a local and a remote prefix")
	}
	if words[2] == "2" {
		o.Note("QoS 2 is not imported; set exactly_once on the connector if you need it")
	}
	switch strings.ToLower(words[1]) {
	case "", "out":
		return route(local, remote), ""
	case "in":
		return "", route(remote, local)
	case "both":
		return route(local, remote), route(remote, local)
	}
	o.Refuse("%q is not a direction; use out, in or both", words[1])
	return "", ""
}
