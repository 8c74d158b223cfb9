package mosquitto

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"
)

// optionScope identifies the block that an option belongs to.
type optionScope uint8

const (
	globalScope optionScope = iota + 1
	// The option applies to the current listener if per_listener_settings is true, and globally
	// otherwise.
	securityScope
	listenerScope // the current listener
	// The option applies to the default listener, regardless of its position in the file.
	defaultListenerScope
	bridgeScope // the current bridge
	pluginScope // the current plugin
)

// optionSpec describes a Mosquitto option. If ignore, note and refuse are all empty, a translate
// method must handle the option.
type optionSpec struct {
	scope optionScope
	text  bool // the value is the rest of the line, including any #

	same   []string // values for which Mosquitto behaves like Millrace; accepted silently
	ignore string   // reason for ignoring any other value; never set for a security option
	note   string   // for any other value, describes how Millrace is stricter
	refuse string   // reason for refusing any other value, and the fix
}

var (
	whenFalse = []string{"false", "0"}
	whenTrue  = []string{"true", "1"}
)

const (
	noLogSetting    = "Millrace logs to standard error; see log.level and log.format"
	noStoreSetting  = "Millrace writes each change to node.data_dir"
	noBridgeSetting = "connectors have no such setting (docs/integrations/connectors.md)"
	noTuning        = "Millrace has no such setting"
	noCiphers       = "cipher suites are not configurable, so suites that you excluded could be used; remove this line to accept the defaults of Go's TLS library"
	noPSK           = "TLS-PSK is not supported; use certificates, and remove this line"
	noEngine        = "OpenSSL engines are not supported; provide the key as a PEM file, and remove this line"
	noLocalIdentity = "a connector has no local identity and is not subject to ACL rules; restrict it through its topic routes, and remove this line"
)

// aliases maps alternative names of options to the names in specs.
var aliases = map[string]string{
	"addresses": "address", "auth_plugin": "plugin", "clientid": "remote_clientid", "maximum_qos": "max_qos",
	"password": "remote_password", "retained_persistence": "persistence", "username": "remote_username",
}

// specs describes the options of Mosquitto 1.6 to 2.1.
var specs = map[string]optionSpec{
	// Options that structure the file; see converter.assignOption.
	"include_dir": {text: true}, "per_listener_settings": {}, "listener": {}, "connection": {},
	"plugin": {text: true}, "global_plugin": {text: true}, "plugin_load": {text: true}, "plugin_use": {text: true},

	"global_max_connections":       {scope: globalScope},
	"log_type":                     {scope: globalScope},
	"max_inflight_messages":        {scope: globalScope},
	"max_keepalive":                {scope: globalScope},
	"max_packet_size":              {scope: globalScope},
	"max_queued_bytes":             {scope: globalScope},
	"max_queued_messages":          {scope: globalScope},
	"memory_limit":                 {scope: globalScope, same: []string{"0"}, note: "not imported, because node.memory_limit covers the whole process and needs a much larger value; see docs/operations/sizing.md"},
	"message_size_limit":           {scope: globalScope},
	"persistence":                  {scope: globalScope},
	"persistence_location":         {scope: globalScope, text: true},
	"persistent_client_expiration": {scope: globalScope},
	"retain_available":             {scope: globalScope},
	"sys_interval":                 {scope: globalScope},
	"allow_duplicate_messages":     {scope: globalScope, ignore: noTuning},
	"autosave_interval":            {scope: globalScope, ignore: noStoreSetting},
	"autosave_on_changes":          {scope: globalScope, ignore: noStoreSetting},
	"check_retain_source":          {scope: globalScope, same: whenTrue, note: "Millrace always withholds a retained message whose publisher is no longer authorized to publish it"},
	"clientid_prefixes":            {scope: globalScope, text: true},
	"connection_messages":          {scope: globalScope, ignore: noLogSetting},
	"enable_control_api":           {scope: globalScope, ignore: "there are no $CONTROL topics; use the admin API"},
	"global_max_clients":           {scope: globalScope, ignore: "Millrace has no such setting; see limits.max_connections and limits.max_session_expiry"},
	"log_dest":                     {scope: globalScope, ignore: noLogSetting},
	"log_facility":                 {scope: globalScope, ignore: noLogSetting},
	"log_timestamp":                {scope: globalScope, ignore: noLogSetting},
	"log_timestamp_format":         {scope: globalScope, ignore: noLogSetting},
	"max_inflight_bytes":           {scope: globalScope, ignore: "Millrace has no separate limit for in-flight bytes; they count toward limits.max_queued_bytes"},
	"packet_buffer_size":           {scope: globalScope, ignore: noTuning},
	"persistence_file":             {scope: globalScope, ignore: noStoreSetting},
	"pid_file":                     {scope: globalScope, ignore: "Millrace writes no PID file"},
	"queue_qos0_messages":          {scope: globalScope, same: whenFalse, refuse: "QoS 0 messages are not queued for offline clients, and would be lost; publish and subscribe with QoS 1, and remove this line"},
	"retain_expiry_interval":       {scope: globalScope, ignore: noTuning},
	"retry_interval":               {scope: globalScope, ignore: noTuning},
	"set_tcp_nodelay":              {scope: globalScope, ignore: noTuning},
	"store_clean_interval":         {scope: globalScope, ignore: noStoreSetting},
	"upgrade_outgoing_qos":         {scope: globalScope, same: whenFalse, refuse: "the QoS is never raised, so QoS 0 messages could be lost; publish with QoS 1, and remove this line"},
	"user":                         {scope: globalScope, ignore: "Millrace does not drop privileges; start it as an unprivileged user"},
	"websockets_headers_size":      {scope: globalScope, ignore: noTuning},
	"websockets_log_level":         {scope: globalScope, ignore: noLogSetting},

	"acl_file":                   {scope: securityScope, text: true},
	"allow_anonymous":            {scope: securityScope},
	"password_file":              {scope: securityScope, text: true},
	"allow_zero_length_clientid": {scope: securityScope, same: whenTrue, refuse: "Millrace always accepts clients without a client ID and assigns them one; remove this line if that is acceptable"},
	"auto_id_prefix":             {scope: securityScope, ignore: "the format of assigned client IDs is not configurable"},
	"psk_file":                   {scope: securityScope, refuse: noPSK},

	"auth_plugin_deny_special_chars": {scope: pluginScope, refuse: "this option is supported only for mosquitto-go-auth; remove this line"},

	"bind_address": {scope: defaultListenerScope},
	"port":         {scope: defaultListenerScope},

	"accept_protocol_versions":        {scope: listenerScope},
	"cafile":                          {scope: listenerScope, text: true},
	"capath":                          {scope: listenerScope, text: true},
	"certfile":                        {scope: listenerScope, text: true},
	"crlfile":                         {scope: listenerScope, text: true},
	"enable_proxy_protocol":           {scope: listenerScope},
	"keyfile":                         {scope: listenerScope, text: true},
	"listener_allow_anonymous":        {scope: listenerScope},
	"max_connections":                 {scope: listenerScope},
	"max_qos":                         {scope: listenerScope},
	"protocol":                        {scope: listenerScope},
	"require_certificate":             {scope: listenerScope},
	"tls_version":                     {scope: listenerScope},
	"use_identity_as_username":        {scope: listenerScope},
	"websockets_origin":               {scope: listenerScope, text: true},
	"bind_interface":                  {scope: listenerScope, refuse: "this option is not supported, so the listener would be open on all interfaces; add the interface's IP address to the 'listener' line, and remove this line"},
	"ciphers":                         {scope: listenerScope, refuse: "OpenSSL cipher lists are not imported; remove this line, and after the import, list the cipher suites by their IANA names in the listener's tls.cipher_suites setting"},
	"ciphers_tls1.3":                  {scope: listenerScope, refuse: noCiphers},
	"dhparamfile":                     {scope: listenerScope, refuse: "finite-field Diffie-Hellman is not supported; remove this line if your clients support elliptic curves"},
	"disable_client_cert_date_checks": {scope: listenerScope, same: whenFalse, note: "expired client certificates are always rejected"},
	"http_dir":                        {scope: listenerScope, ignore: "listeners do not serve files"},
	"listener_auto_id_prefix":         {scope: listenerScope, ignore: "the format of assigned client IDs is not configurable"},
	"max_topic_alias":                 {scope: listenerScope, ignore: "Millrace has no per-listener limit; use limits.topic_alias_maximum, which applies to all listeners"},
	"max_topic_alias_broker":          {scope: listenerScope, ignore: "Millrace has no per-listener limit; use limits.topic_alias_maximum, which applies to all listeners"},
	"mount_point":                     {scope: listenerScope, text: true},
	"proxy_protocol_v2_require_tls":   {scope: listenerScope, same: whenFalse, refuse: "this option is not supported, so plaintext connections to the proxy would be accepted; enforce TLS at the proxy, and remove this line"},
	"psk_hint":                        {scope: listenerScope, refuse: noPSK},
	"socket_domain":                   {scope: listenerScope, refuse: "this option is not supported, so the listener would be open on both IPv4 and IPv6; give a specific address in the listener line, and remove this line"},
	"tls_engine":                      {scope: listenerScope, refuse: noEngine},
	"tls_engine_kpass_sha1":           {scope: listenerScope, refuse: noEngine},
	"tls_keyform":                     {scope: listenerScope, same: []string{"pem"}, refuse: noEngine},
	"use_subject_as_username":         {scope: listenerScope, same: whenFalse, refuse: "the full certificate subject cannot be used as the user name; switch to use_identity_as_username and adapt the ACL file"},
	"use_username_as_clientid":        {scope: listenerScope},

	"address":                        {scope: bridgeScope},
	"bridge_cafile":                  {scope: bridgeScope, text: true},
	"bridge_capath":                  {scope: bridgeScope, text: true},
	"bridge_certfile":                {scope: bridgeScope, text: true},
	"bridge_keyfile":                 {scope: bridgeScope, text: true},
	"bridge_tls_use_os_certs":        {scope: bridgeScope},
	"remote_clientid":                {scope: bridgeScope, text: true},
	"remote_password":                {scope: bridgeScope, text: true},
	"remote_username":                {scope: bridgeScope, text: true},
	"topic":                          {scope: bridgeScope},
	"bridge_alpn":                    {scope: bridgeScope, refuse: "connectors do not support ALPN; use a port on the remote broker that does not require ALPN, and remove this line"},
	"bridge_attempt_unsubscribe":     {scope: bridgeScope, ignore: noBridgeSetting},
	"bridge_bind_address":            {scope: bridgeScope, refuse: "this option is not supported, so the connection could use a different network interface; select the interface with an IP route, and remove this line"},
	"bridge_ciphers":                 {scope: bridgeScope, refuse: noCiphers},
	"bridge_ciphers_tls1.3":          {scope: bridgeScope, refuse: noCiphers},
	"bridge_identity":                {scope: bridgeScope, refuse: noPSK},
	"bridge_insecure":                {scope: bridgeScope, same: whenFalse, note: "the host name in the remote certificate is always verified"},
	"bridge_max_packet_size":         {scope: bridgeScope, ignore: noBridgeSetting},
	"bridge_max_topic_alias":         {scope: bridgeScope, ignore: noBridgeSetting},
	"bridge_outgoing_retain":         {scope: bridgeScope},
	"bridge_protocol_version":        {scope: bridgeScope},
	"bridge_psk":                     {scope: bridgeScope, refuse: noPSK},
	"bridge_receive_maximum":         {scope: bridgeScope, ignore: noBridgeSetting},
	"bridge_reload_type":             {scope: bridgeScope, ignore: noBridgeSetting},
	"bridge_require_ocsp":            {scope: bridgeScope, same: whenFalse, refuse: "OCSP is not supported, so a revoked remote certificate would be accepted; remove this line if that is acceptable"},
	"bridge_session_expiry_interval": {scope: bridgeScope, ignore: noBridgeSetting},
	"bridge_tcp_keepalive":           {scope: bridgeScope, ignore: noBridgeSetting},
	"bridge_tcp_user_timeout":        {scope: bridgeScope, ignore: noBridgeSetting},
	"bridge_tls_version":             {scope: bridgeScope},
	"cleansession":                   {scope: bridgeScope},
	"idle_timeout":                   {scope: bridgeScope, ignore: noBridgeSetting},
	"keepalive_interval":             {scope: bridgeScope, ignore: noBridgeSetting},
	"local_cleansession":             {scope: bridgeScope},
	"local_clientid":                 {scope: bridgeScope, ignore: noBridgeSetting},
	"local_password":                 {scope: bridgeScope, text: true, refuse: noLocalIdentity},
	"local_username":                 {scope: bridgeScope, refuse: noLocalIdentity},
	"notification_topic":             {scope: bridgeScope, text: true},
	"notifications":                  {scope: bridgeScope},
	"notifications_local_only":       {scope: bridgeScope},
	"restart_timeout":                {scope: bridgeScope, ignore: noBridgeSetting},
	"round_robin":                    {scope: bridgeScope, ignore: noBridgeSetting},
	"start_type":                     {scope: bridgeScope, same: []string{"automatic"}, ignore: "a connector always stays connected"},
	"threshold":                      {scope: bridgeScope, ignore: noBridgeSetting},
	"try_private":                    {scope: bridgeScope, ignore: noBridgeSetting},
}

// canonicalName resolves the aliases of an option.
func canonicalName(name string) string {
	if rest, ok := strings.CutPrefix(name, "auth_opt_"); ok {
		return "plugin_opt_" + rest
	}
	return cmp.Or(aliases[name], name)
}

func isPluginOption(name string) bool { return strings.HasPrefix(canonicalName(name), "plugin_opt_") }

// reportRest applies specs to every option that has not been handled yet: it accepts, refuses,
// notes or ignores the option.
func (c *converter) reportRest() {
	for _, o := range c.Options {
		switch spec := specs[canonicalName(o.Name)]; {
		case o.Handled():
		case slices.Contains(spec.same, o.Value):
			o.Take("")
		case spec.refuse != "":
			o.Refuse("%s", spec.refuse)
		case spec.note != "":
			o.Note("%s", spec.note)
		case spec.ignore != "":
			o.Ignore(spec.ignore)
		}
	}
}

// translateGlobal translates the options that apply to the whole broker, apart from security.
func (c *converter) translateGlobal() {
	for _, n := range []struct{ name, key, unit, unlimited string }{
		{"max_inflight_messages", "limits.max_inflight", "", "65535"},
		{"max_queued_messages", "limits.max_queued_messages", "", "100000000"},
		{"max_queued_bytes", "limits.max_queued_bytes", "", "0"},
		{"max_keepalive", "limits.max_keep_alive", "s", "0s"},
	} {
		o := c.global.find(n.name)
		switch value := o.TakeInt(0); {
		case o == nil:
		case value > 0:
			c.Set(o, n.key, strconv.Itoa(value)+n.unit)
		default:
			c.Set(o, n.key, n.unlimited)
		}
	}
	if o := c.global.find("retain_available"); o != nil {
		c.Set(o, "mqtt.retain_available", strconv.FormatBool(o.TakeBool(true)))
	}
	if o := c.global.find("persistence"); o != nil {
		durable := o.TakeBool(true) || slices.ContainsFunc(c.plugins, func(p *plugin) bool { return p.kind() == sqlitePlugin })
		c.Set(o, "sessions.durable", strconv.FormatBool(durable))
		if !durable { // also disable the message history, which would still write payloads to disk
			c.Set(o, "history.enabled", "false")
		}
		// Sessions in memory have a byte limit by default, and Mosquitto's have none.
		if !durable && c.global.find("max_queued_bytes") == nil {
			c.Set(o, "limits.max_queued_bytes", "0")
		}
	}
	if o := c.global.find("persistence_location"); o != nil {
		dir := path.Clean(o.Take(""))
		// /var/lib/mosquitto belongs to the Mosquitto package, so use Millrace's own directory
		// instead.
		if dir == "/var/lib/mosquitto" {
			dir = "/var/lib/millrace"
		}
		c.Set(o, "node.data_dir", strconv.Quote(dir))
	}
	if o := c.global.find("sys_interval"); o != nil {
		if seconds := o.TakeInt(0); seconds == 0 {
			c.Set(o, "sys.enabled", "false")
		} else {
			c.Set(o, "sys.interval", fmt.Sprintf("%ds", seconds))
		}
	}
	c.translateConnectionLimit(c.global.find("global_max_connections"), "limits.max_connections")
	c.translatePacketSize()
	c.translateExpiration()
	c.translateLogLevel()
}

// translatePacketSize merges the limits on packets and on payloads into one limit on packets.
func (c *converter) translatePacketSize() {
	const key = "limits.max_packet_size"
	packet, payload := c.global.find("max_packet_size"), c.global.find("message_size_limit")
	packetBytes, payloadBytes := packet.TakeInt(0), payload.TakeInt(0)
	switch {
	case payloadBytes > 0 && (packetBytes <= 0 || payloadBytes < packetBytes):
		c.Set(payload, key, strconv.Itoa(payloadBytes))
		payload.Note("translated to %s, which limits the whole packet (including the topic and properties), not only the payload", key)
	case packetBytes > 0:
		c.Set(packet, key, strconv.Itoa(packetBytes))
	case packet != nil || payload != nil:
		c.Set(cmp.Or(packet, payload), key, "256MiB")
	}
}

// translateExpiration converts a period such as 14d, 3w, 2m or 1y.
func (c *converter) translateExpiration() {
	o := c.global.find("persistent_client_expiration")
	if o == nil { // by default, both brokers keep a session as long as its client asks
		return
	}
	value := o.Take("0s")
	seconds := map[byte]int64{'s': 1, 'h': 3600, 'd': 86400, 'w': 7 * 86400, 'm': 30 * 86400, 'y': 365 * 86400}[value[len(value)-1]]
	n, err := strconv.ParseInt(value[:len(value)-1], 10, 32)
	if err != nil || seconds == 0 {
		o.Refuse("%q is not a valid period; use an integer with a unit, such as 14d", value)
	}
	if total := n * seconds; total > 0 && total%3600 == 0 {
		c.Set(o, "limits.max_session_expiry", fmt.Sprintf("%dh", total/3600))
	} else {
		c.Set(o, "limits.max_session_expiry", fmt.Sprintf("%ds", total))
	}
}

// translateLogLevel sets log.level to the most verbose level that any log_type option selects.
func (c *converter) translateLogLevel() {
	highest := 0
	for _, o := range c.global.findAll("log_type") {
		level := map[string]int{"error": 1, "warning": 2, "notice": 3, "information": 3, "debug": 4, "all": 4}[o.Take("")]
		if level == 0 {
			o.Ignore(noLogSetting)
		} else if level > highest {
			highest = level
			c.Set(o, "log.level", []string{"error", "warn", "info", "debug"}[level-1])
		}
	}
}
