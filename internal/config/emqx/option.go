package emqx

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// directOptions lists the EMQX options that translate directly to one Millrace setting. If convert
// is set, it maps the value, and returns "" for a value that has no equivalent.
var directOptions = []struct {
	path, key string
	convert   func(string) string
}{
	{"mqtt.max_packet_size", "limits.max_packet_size", convertSize},
	{"mqtt.max_clientid_len", "limits.max_client_id", nil},
	{"mqtt.max_topic_levels", "limits.max_topic_levels", nil},
	{"mqtt.max_topic_alias", "limits.topic_alias_maximum", nil},
	{"mqtt.max_subscriptions", "limits.max_subscriptions", replaceValue("infinity", "0")},
	{"mqtt.max_inflight", "limits.max_inflight", nil},
	{"mqtt.max_mqueue_len", "limits.max_queued_messages", convertQueueLength},
	{"mqtt.session_expiry_interval", "limits.mqtt3_session_expiry", convertSessionExpiry},
	{"mqtt.idle_timeout", "limits.connect_timeout", replaceValue("infinity", "10m")},
	{"mqtt.server_keepalive", "limits.server_keep_alive", convertSeconds},
	{"mqtt.max_qos_allowed", "mqtt.max_qos", nil},
	{"mqtt.wildcard_subscription", "mqtt.wildcard_subscriptions", nil},
	{"mqtt.shared_subscription", "mqtt.shared_subscriptions", nil},
	{"mqtt.response_information", "mqtt.response_information", nil},
	{"mqtt.shared_subscription_strategy", "mqtt.shared_strategy", mapValues("random", "random", "round_robin", "round_robin", "round_robin_per_group", "round_robin", "sticky", "sticky", "hash_clientid", "hash_client", "hash_topic", "hash_topic")},
	{"authorization.deny_action", "access.authorization.on_denial", mapValues("ignore", "reject", "disconnect", "disconnect")},
	{"retainer.backend.max_retained_messages", "limits.max_retained_messages", nil},
	{"sys_topics.sys_msg_interval", "sys.interval", replaceValue("disabled", "")},
	{"log.console.level", "log.level", mapValues("debug", "debug", "info", "info", "notice", "info", "warning", "warn", "error", "error", "critical", "error", "alert", "error", "emergency", "error")},
}

// translateDirectOptions translates the options that do not depend on other options.
func (c *converter) translateDirectOptions() {
	for _, p := range directOptions {
		o := c.find(p.path)
		if o == nil {
			continue
		}
		value := o.Value
		if p.convert != nil {
			value = p.convert(value)
		}
		if value == "" {
			continue // reportRest handles it according to optionRules
		}
		o.Take("")
		if strings.Trim(value, "0123456789abcdefghijklmnopqrstuvwxyzKMGB_") != "" || value == "null" {
			value = strconv.Quote(value)
		}
		c.Set(o, p.key, value)
	}
	if available, enabled := c.find("mqtt.retain_available"), c.find("retainer.enable"); available != nil || enabled != nil {
		a, b := available.TakeBool(true), enabled.TakeBool(true)
		c.Set(available, "mqtt.retain_available", strconv.FormatBool(a && b))
	}
}

// optionRule specifies how to handle a set of options that were not translated: accept them, ignore
// them, add a note or refuse them.
type optionRule struct {
	// paths lists patterns, separated by spaces. A pattern also matches everything below it, and a
	// * matches one key.
	paths string

	same   []string // values for which EMQX behaves like Millrace; accepted silently
	ignore string   // reason for ignoring any other value; never set for a security option
	note   string   // describes a difference that does not weaken access control
	refuse string   // reason for refusing any other value, and the fix
}

const (
	noTuning      = "Millrace has no such setting"
	unknownToEMQX = "has no effect: EMQX 5 and later ignore this top-level key"
)

// within prefixes each of the space-separated keys with prefix and a dot, for use in
// optionRule.paths.
func within(prefix, keys string) string {
	return prefix + "." + strings.Join(strings.Fields(keys), " "+prefix+".")
}

// optionRules is searched in order, and the first match applies. An option that matches no rule is
// refused. Sections that can control client access (mqtt, listeners, authentication, authorization)
// have no catch-all rule, so unknown options in them are always refused.
var optionRules = []optionRule{
	{paths: "mqtt.clientid_override", same: []string{"false", "disabled"},
		refuse: "this option is not supported, so clients could choose any client ID; base your ACL rules on users or certificates instead of client IDs, and remove this option"},
	{paths: "mqtt.client_attrs_init", same: []string{emptyList}, refuse: "this option is not supported; provide the client attributes for your ACL rules through JWT or HTTP authentication, and remove this option"},
	{paths: "zones", refuse: "zones are not supported; move their options to the top level or use quotas, and remove the zone"},
	{paths: "psk_authentication.enable", same: []string{"false"}, refuse: "TLS-PSK is not supported; use certificates, and remove this section"},
	{paths: "psk_authentication", note: "has no effect: psk_authentication is disabled"},
	{paths: "exhook plugins.states", same: []string{emptyList}, refuse: "hooks and plugins are not supported, so any access control that they provide would be lost; use access.http instead, and remove this option"},
	{paths: "rewrite", same: []string{emptyList}, refuse: "topic rewriting is not supported, so ACL rules would apply to different topics than in EMQX; remove this option"},
	{paths: "banned", refuse: "ban lists are not supported, so banned clients would be accepted; deny them with ACL rules, and remove this option"},
	{paths: "node.config_files", refuse: "the listed files are not imported, but may contain access control settings; load them with include directives, and remove this option"},
	{paths: "authorization.cache authorization.node_cache authentication_settings.node_cache", note: "changes to a rules file take effect immediately; for other sources, see access.cache"},

	{paths: "listeners.*.*.zone", same: []string{"default"}, refuse: "zones are not supported; remove this option"},
	{paths: "listeners.*.*.access_rules", same: []string{"allow all", emptyList}, refuse: "Millrace listeners do not filter clients by IP address; use a firewall or ACL rules that match addresses, and remove this option"},
	{paths: "listeners.*.*.authorization", refuse: "a node has one set of ACL rules; move this section to the top level, or write rules with `listeners: [NAME]`"},
	{paths: "listeners.*.*.ssl_options.ciphers", same: []string{emptyList, ""}, refuse: "OpenSSL cipher lists are not imported; remove this option, and list the IANA names of the TLS 1.2 suites in the listener's tls.cipher_suites"},
	{paths: "listeners.*.*.ssl_options.enable_crl_check", same: []string{"false"}, refuse: "CRLs are not fetched, so revoked certificates would be accepted; remove this option, and set access.crl after the import"},
	{paths: "listeners.*.*.ssl_options.ocsp.enable_ocsp_stapling", same: []string{"false"}, refuse: "OCSP stapling is not supported; remove this option"},
	{paths: "listeners.*.*.ssl_options.ocsp", note: "has no effect: OCSP stapling is disabled"},
	{paths: "listeners.*.*.ssl_options.depth", same: []string{"10"}, refuse: "Millrace has no setting for the maximum certificate chain length; set a path length constraint in the CA certificate, and remove this option"},
	{paths: "listeners.*.*.ssl_options.password", same: []string{""}, refuse: "encrypted keys are not supported; decrypt the key with `openssl pkey`, and remove this option"},
	{paths: within("listeners.*.*.ssl_options", "partial_chain cacerts"), same: []string{"false"}, refuse: "Millrace trusts only the certificates in cacertfile; remove this option"},
	{paths: within("listeners.*.*.ssl_options", "secure_renegotiate client_renegotiation"), note: "not needed: TLS renegotiation is always rejected"},
	{paths: within("listeners.*.*.ssl_options", "reuse_sessions honor_cipher_order log_level hibernate_after handshake_timeout gc_after_handshake"), ignore: noTuning},
	{paths: within("listeners.*.*.websocket", "proxy_address_header"), same: []string{""},
		refuse: "clients behind a proxy would get the permissions of the proxy's address; remove this option, and list your proxies in the listener's forwarded_by after the import"},
	{paths: within("listeners.*.*.websocket", "proxy_port_header mqtt_piggyback compress deflate_opts idle_timeout max_frame_size fail_if_no_subprotocol supported_subprotocols validate_utf8"), ignore: noTuning},
	{paths: within("listeners.*.*", "acceptors tcp_options proxy_protocol_timeout parse_unit"), ignore: noTuning},
	{paths: "limiter mqtt.limiter " + within("listeners.*.*", "limiter max_conn_rate max_conn_burst messages_rate messages_burst bytes_rate bytes_burst"),
		same: []string{"infinity", "0"}, refuse: "rate limits are not imported, so clients would be unlimited; remove this option, and set quotas or limits.accept_rate after the import (docs/security/rate-limits.md)"},

	{paths: "mqtt.exclusive_subscription", same: []string{"false"}, refuse: "$exclusive/ subscriptions would receive no messages; use shared subscriptions, and remove this option"},
	{paths: "mqtt.ignore_loop_deliver", same: []string{"false"}, ignore: "MQTT 5.0 clients can set the No Local subscription option instead"},
	{paths: "mqtt.message_expiry_interval retainer.msg_expiry_interval", same: []string{"infinity", "0s"}, ignore: "publishers can set a Message Expiry Interval instead"},
	{paths: "mqtt.keepalive_multiplier", same: []string{"1.5"}, ignore: "the keep alive multiplier is always 1.5"},
	{paths: "mqtt.upgrade_qos mqtt.mqueue_store_qos0", same: []string{"false"}, refuse: "QoS 0 messages are neither upgraded nor queued for offline clients, and could be lost; publish and subscribe with QoS 1, and set this option to false"},
	{paths: "mqtt.server_keepalive mqtt.response_information", same: []string{"disabled", ""}, ignore: "this value is not supported"},
	{paths: "mqtt.shared_subscription_strategy", ignore: "this strategy is not supported; see mqtt.shared_strategy"},
	{paths: within("mqtt", "strict_mode keepalive_backoff keepalive_check_interval retry_interval max_awaiting_rel await_rel_timeout mqueue_priorities "+
		"mqueue_default_priority shared_subscription_initial_sticky_pick"), ignore: noTuning},
	{paths: "retainer.max_payload_size", ignore: "Millrace has no separate size limit per retained message; limits.max_packet_size applies to all messages"},
	{paths: "delayed.enable", same: []string{"false"}, refuse: "messages to $delayed/ would not be delivered; delay them with a durable queue (docs/messaging/queues.md), and set this option to false"},
	{paths: "auto_subscribe", same: []string{emptyList}, refuse: "clients are not subscribed automatically, and would miss these messages; let them subscribe, and remove this section"},
	{paths: "file_transfer.enable", same: []string{"false"}, refuse: "files that clients send to $file/ would not be stored; receive them with a subscriber, and remove this section"},
	{paths: "mq.enable streams.enable", same: []string{"false"}, refuse: "queues and streams are not imported, so their messages would not be stored; remove this option, and create each with `millrace queue create NAME --capture FILTER`"},
	{paths: "mq streams", note: "queues and streams are not imported; create each with `millrace queue create NAME --capture FILTER`"},
	{paths: "multi_tenancy", same: []string{"false", "infinity", "", emptyList}, refuse: "namespaces and their limits are not imported; remove this option, and set access.tenant and quotas after the import (docs/security/tenants.md)"},
	{paths: "flapping_detect.enable", same: []string{"false"}, refuse: "clients that reconnect often are not banned; remove this option, and use rate limits (docs/security/rate-limits.md)"},
	{paths: "listener zone auth acl module modules", note: unknownToEMQX},
	{paths: "delayed", ignore: "$delayed/ is not supported; durable queues can delay messages (docs/messaging/queues.md)"},
	{paths: "node.data_dir", ignore: "Millrace uses its own data directory; see node.data_dir"},
	{paths: "cluster rpc node.cookie", note: "the imported configuration is for a single node; to set up a cluster, see docs/high-availability/clustering.md"},
	{paths: "dashboard api_key", note: "the Millrace dashboard and admin API listen on the loopback interface, and use their own tokens instead of EMQX credentials (docs/operations/dashboard.md)"},
	{paths: "gateway listeners.quic", note: "listener not imported: this protocol is not supported"},
	{paths: "connectors rule_engine", note: "has no effect without rules, actions and sources; see docs/integrations/connectors.md"},
	{paths: "prometheus", ignore: "Prometheus metrics are served at /metrics on admin.address"},
	{paths: "opentelemetry", ignore: "see telemetry.endpoint"},
	{paths: "alarm", ignore: "see the alarms in docs/operations/troubleshooting.md"},
	{paths: "flapping_detect", ignore: "see limits.refusal_delay"},
	{paths: "node log retainer sys_topics sysmon force_shutdown force_gc conn_congestion overload_protection telemetry license durable_sessions " +
		"durable_storage broker stats crl_cache trace slow_subs topic_metrics file_transfer plugins.install_dir plugins.check_interval", ignore: noTuning},
}

// matches reports whether the rule applies to the option at a path.
func (r *optionRule) matches(option string) bool {
	keys := strings.Split(option, ".")
	for pattern := range strings.FieldsSeq(r.paths) {
		want := strings.Split(pattern, ".")
		if len(want) <= len(keys) && slices.EqualFunc(want, keys[:len(want)], func(w, key string) bool { return w == "*" || w == key }) {
			return true
		}
	}
	return false
}

// reportRest applies optionRules to every option that has not been handled yet.
func (c *converter) reportRest() {
	for _, o := range c.active {
		if o.Handled() {
			continue
		}
		var rule optionRule
		if i := slices.IndexFunc(optionRules, func(r optionRule) bool { return r.matches(o.Name) }); i >= 0 {
			rule = optionRules[i]
		}
		switch {
		case o.Value == emptyObject, slices.Contains(rule.same, o.Value):
			o.Take("")
		case rule.refuse != "":
			o.Refuse("%s", rule.refuse)
		case rule.note != "":
			o.Note("%s", rule.note)
		case rule.ignore != "":
			o.Ignore(rule.ignore)
		// Each top-level key of EMQX is a section. An unknown section is refused, because a later
		// version may have it.
		case !strings.Contains(o.Name, ".") && !slices.Contains([]string{"authentication", "authorization", "listeners", "mqtt"}, o.Name):
			o.Note(unknownToEMQX)
		}
	}
}

// refuseIntegrations refuses each enabled rule, bridge, action, source and cluster link once.
func (c *converter) refuseIntegrations() {
	sections := []string{"rule_engine.rules", "cluster.links"}
	for _, root := range []string{"bridges", "actions", "sources"} {
		for _, kind := range c.listKeys(root) {
			sections = append(sections, root+"."+kind)
		}
	}
	for _, section := range sections {
		for _, name := range c.listKeys(section) {
			path := section + "." + name
			if c.isEnabled(path) {
				c.findFirst(path).Refuse("%s is not imported, so its messages would not be forwarded; set its option enable to false, and add a connector after the import (docs/integrations/connectors.md)", path)
				c.noteRest(path, "not imported: it belongs to an integration that was refused")
			}
		}
	}
}

func convertQueueLength(value string) string {
	if value == "infinity" || value == "0" { // both mean no limit
		return "100000000"
	}
	return value
}

func replaceValue(word, other string) func(string) string {
	return func(value string) string {
		if value == word {
			return other
		}
		return value
	}
}

// mapValues returns a function that translates option values. The arguments are pairs of an EMQX
// value and its translation. The function returns "" for any other value.
func mapValues(pairs ...string) func(string) string {
	return func(value string) string {
		for i := 0; i < len(pairs); i += 2 {
			if pairs[i] == value {
				return pairs[i+1]
			}
		}
		return ""
	}
}

// convertSize rewrites the units KB, MB and GB as KiB, MiB and GiB, because they are powers of 1024
// in EMQX.
func convertSize(value string) string {
	if number, ok := strings.CutSuffix(strings.ToUpper(value), "B"); ok {
		return number + "iB"
	}
	return value
}

func convertSeconds(value string) string {
	if _, err := strconv.Atoi(value); err != nil {
		return ""
	}
	return value + "s"
}

// convertSessionExpiry replaces 0, which in Millrace would keep a session forever.
func convertSessionExpiry(value string) string {
	if strings.TrimRight(value, "dhms") == "0" {
		return "1s"
	}
	return convertDuration(value)
}

// convertDuration rewrites a number of days as hours, and returns any other duration unchanged.
func convertDuration(value string) string {
	if days, err := strconv.Atoi(strings.TrimSuffix(value, "d")); err == nil && strings.HasSuffix(value, "d") {
		return fmt.Sprintf("%dh", 24*days)
	}
	return value
}
