package mosquitto

import (
	"cmp"
	"net"
	"os"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/config/imported"
)

// translateBridge writes the connector for a connection block.
func (c *converter) translateBridge(b *block) {
	name := c.UniqueName("connectors", b.start.Take(""))
	key := "connectors." + name + "."
	address, topics := b.find("address"), b.findAll("topic")
	if address == nil || topics == nil {
		b.start.Refuse("the bridge needs an 'address' line and a 'topic' line in the same file as its 'connection' line; add them, or remove the bridge")
	}
	addresses := strings.Fields(address.Take("missing"))
	for i, host := range addresses {
		port := "1883" // Mosquitto's default, also with TLS
		if before, after, found := strings.CutLast(host, ":"); found && !strings.HasSuffix(host, "]") {
			host, port = before, after
		}
		addresses[i] = net.JoinHostPort(strings.Trim(host, "[]"), port)
	}
	if len(addresses) > 1 {
		address.Note("the connector stays with an address until that address fails, as with round_robin true")
	}
	scheme := "mqtt://"
	if c.translateBridgeTLS(b, key) {
		scheme = "mqtts://"
	}
	c.Set(address, key+"url", strconv.Quote(scheme+strings.Join(addresses, ",")))
	loops := c.translateRoutes(b, key)
	c.translateNotifications(b, key)
	const needsMQTT5 = "a topic is bridged in both directions, so the remote broker must support MQTT 5.0 for loop detection"
	switch version := b.find("bridge_protocol_version"); version.Take("mqttv50") {
	case "mqttv50":
		if loops && version == nil { // Mosquitto has used MQTT 3.1.1
			b.start.Note(needsMQTT5)
		}
	case "mqttv311", "mqttv31":
		if loops {
			version.Note(needsMQTT5)
			break
		}
		c.Set(version, key+"version", `"3.1.1"`)
		if version.Value == "mqttv31" {
			version.Note("connectors do not use MQTT 3.1, so the remote broker must support 3.1.1")
		}
	default:
		version.Refuse("%q is not a protocol version; use mqttv311 or mqttv50", version.Value)
	}
	if o := b.find("bridge_outgoing_retain"); !o.TakeBool(true) {
		c.Set(o, key+"strip_retain", "true")
	}
	c.SetString(b.find("remote_username"), key+"username")
	c.translateRemoteSession(b, name)
	if o := b.find("remote_password"); o != nil {
		c.Set(o, key+"password_file", strconv.Quote(name+".password"))
		o.Note("write the password to the file %s.password, and make it readable only by the node", name)
	}
}

// translateRemoteSession makes a connector use the bridge's client ID. The remote broker's ACL may
// depend on it, and its session holds the inbound messages that arrive during the migration.
func (c *converter) translateRemoteSession(b *block, name string) {
	key, id := "connectors."+name+".client_id", b.find("remote_clientid")
	c.SetString(id, key)
	isInbound := func(o *imported.Option) bool { return translateTopic(o).in != "" }
	if !b.find("cleansession").TakeBool(false) && slices.ContainsFunc(b.findAll("topic"), isInbound) {
		b.start.Note("until `millrace import` has loaded the sessions, start the node with --set connectors.%s.paused=true; otherwise they miss the messages that the remote broker has queued. In a cluster, `millrace config apply FILE` ends the pause. A cluster that has run before ignores the flag: run `millrace connector pause %[1]s` before you stop Mosquitto, and `millrace connector resume %[1]s` after the import", name)
	}
	if host, err := os.Hostname(); id == nil && err == nil {
		c.Set(b.start, key, strconv.Quote(host+"."+b.start.Value))
		b.start.Note("client_id is Mosquitto's default on this machine, HOSTNAME.NAME; correct it if Mosquitto ran under another hostname")
	}
}

// translateRoutes writes the routes of a connector, and reports whether they form a loop. Mosquitto
// queues no messages for a topic that is bridged with QoS 0 or with a clean session. Such topics
// are added to the live_only setting, which disables queuing for them.
func (c *converter) translateRoutes(b *block, key string) (loops bool) {
	remoteSession := b.find("cleansession")
	clean := remoteSession.TakeBool(false)
	if clean {
		c.Set(remoteSession, key+"clean_session", "true")
	}
	cleanLocally := b.find("local_cleansession").TakeBool(clean)
	var out, in, live, queued []string
	for _, o := range remappingFirst(b.findAll("topic")) {
		t := translateTopic(o)
		c.refuseBridgedMountPoints(o, t.local)
		if t.out != "" {
			out = append(out, t.out)
			c.SetList(b.start, key+"out", out)
		}
		if t.in != "" {
			in = append(in, t.in)
			c.SetList(b.start, key+"in", in)
		}
		if !t.atMostOnce && (t.out == "" || !cleanLocally) {
			queued = append(queued, t.local)
		} else if !slices.Contains(live, t.local) {
			live = append(live, t.local)
		}
	}
	// Remove each live_only filter that overlaps a filter whose messages are queued. Messages that
	// match both filters are then queued, as in Mosquitto.
	live = slices.DeleteFunc(live, func(filter string) bool {
		overlaps := slices.ContainsFunc(queued, func(other string) bool { return config.FiltersOverlap(filter, other) })
		if overlaps {
			b.start.Note("messages that match %s will be queued during an outage, because that filter overlaps another filter with QoS 1 or 2. To prevent late delivery on specific outbound topics, list them in live_only", filter)
		}
		return overlaps
	})
	if len(live) > 0 {
		c.SetList(b.start, key+"live_only", live)
		b.start.Note("as in Mosquitto, messages bridged with QoS 0 or with a clean session are not queued during an outage; to queue these messages, remove the connector's live_only setting")
	}
	return (&config.Connector{Out: out, In: in}).LoopingRoute() != ""
}

// remappingFirst moves the topic options with a prefix to the front. Mosquitto remaps a message by
// the first of those that matches, and a connector by its first matching route.
func remappingFirst(topics []*imported.Option) []*imported.Option {
	var remapping, plain []*imported.Option
	for _, o := range topics {
		words := strings.Fields(o.Value)
		if slices.ContainsFunc(words[min(3, len(words)):], func(prefix string) bool { return prefix != `""` }) {
			remapping = append(remapping, o)
		} else {
			plain = append(plain, o)
		}
	}
	return append(remapping, plain...)
}

// refuseBridgedMountPoints refuses a bridge's topic if its local filter reaches into a mount point.
func (c *converter) refuseBridgedMountPoints(o *imported.Option, filter string) {
	for _, mount := range c.mountPoints {
		if strings.HasPrefix(filter, mount.Value) || config.FiltersOverlap(filter, strings.TrimSuffix(mount.Value, "/")+"/#") {
			o.Refuse("the mount point at %s becomes a tenant, whose messages this route would not bridge; narrow or remove this line, and add a connector for the tenant after the import (docs/security/tenants.md)", mount.Place)
		}
	}
}

// translateNotifications writes the status topics of a connector.
func (c *converter) translateNotifications(b *block, key string) {
	enabled, name := b.find("notifications"), b.find("notification_topic")
	localOnly := b.find("notifications_local_only").TakeBool(false)
	switch {
	case !enabled.TakeBool(true):
		name.Take("")
		return
	case name == nil:
		cmp.Or(enabled, b.start).Note("Millrace does not publish the bridge's state under $SYS; to publish the state, set status_topic and remote_status_topic on the connector")
		return
	case config.IsReservedTopic(name.Value):
		name.Note("the bridge's state cannot be published locally on a reserved topic; set status_topic on the connector")
	default:
		c.SetString(name, key+"status_topic")
	}
	if !localOnly {
		c.SetString(name, key+"remote_status_topic")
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

// bridgeTopic is a converted topic option of a bridge.
type bridgeTopic struct {
	out, in    string // connector routes; empty for an unused direction
	local      string // local topic filter
	atMostOnce bool   // the QoS is 0
}

// translateTopic converts the bridge option "topic PATTERN [out|in|both [QOS [LOCAL-PREFIX
// [REMOTE-PREFIX]]]]".
func translateTopic(o *imported.Option) bridgeTopic {
	var words [5]string
	for i, w := range strings.Fields(o.Take("")) {
		if i < len(words) && w != `""` {
			words[i] = w
		}
	}
	pattern, local, remote := words[0], words[3], words[4]
	if strings.Contains(o.Value, "->") {
		o.Refuse("a connector route cannot contain '->' in a topic; replace that topic level with a wildcard")
	}
	route := func(from, to string) string {
		if from == to {
			return from + pattern
		}
		return from + pattern + " -> " + to + pattern
	}
	if pattern == "" && (local == "" || remote == "") {
		o.Refuse("an empty topic pattern needs both a local prefix and a remote prefix")
	}
	if words[2] == "2" {
		o.Note("the QoS 2 setting is not imported; if you need exactly-once delivery, set exactly_once on the connector")
	}
	t := bridgeTopic{local: local + pattern, atMostOnce: cmp.Or(words[2], "0") == "0"}
	switch strings.ToLower(words[1]) {
	case "", "out":
		t.out = route(local, remote)
	case "in":
		t.in = route(remote, local)
	case "both":
		t.out, t.in = route(local, remote), route(remote, local)
	default:
		o.Refuse("%q is not a direction; use out, in or both", words[1])
	}
	return t
}
