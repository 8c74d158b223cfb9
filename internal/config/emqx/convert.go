package emqx

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/config/imported"
)

// converter makes a configuration of the entries of a file.
type converter struct {
	imported.Result
	file    string
	all     []hoconEntry
	refused []error // what no configuration of a node does
}

// Conf gives the configuration that does what an emqx.conf says, or a cluster.hocon, where EMQX
// keeps what was changed on its dashboard. The error says why it cannot be read, or what in it no
// node does as safely; the rest ends up in the result.
func Conf(text, file string) (*imported.Result, error) {
	all, err := settings(text, file)
	if err != nil {
		return nil, err
	}
	c := &converter{Result: imported.Result{From: "a configuration of EMQX"}, file: file, all: all}
	for _, e := range all {
		c.take(e)
	}
	c.listeners()
	c.logins()
	c.rules()
	if err := errors.Join(c.refused...); err != nil {
		return nil, err
	}
	return &c.Result, nil
}

// plain are settings with one that takes the same value, or the one that turn makes of it; ""
// leaves the default.
var plain = map[string]struct {
	key  string
	turn func(string) string
}{
	"mqtt.max_packet_size":                   {"limits.max_packet_size", size},
	"mqtt.max_clientid_len":                  {"limits.max_client_id", nil},
	"mqtt.max_topic_levels":                  {"limits.max_topic_levels", nil},
	"mqtt.max_topic_alias":                   {"limits.topic_alias_maximum", nil},
	"mqtt.max_subscriptions":                 {"limits.max_subscriptions", orElse("infinity", "0")},
	"mqtt.max_inflight":                      {"limits.max_inflight", nil},
	"mqtt.max_mqueue_len":                    {"limits.max_queued_messages", orElse("infinity", "100000000")},
	"mqtt.session_expiry_interval":           {"limits.max_session_expiry", duration},
	"mqtt.idle_timeout":                      {"limits.connect_timeout", orElse("infinity", "10m")},
	"mqtt.server_keepalive":                  {"limits.server_keep_alive", seconds},
	"mqtt.max_qos_allowed":                   {"mqtt.max_qos", nil},
	"mqtt.retain_available":                  {"mqtt.retain_available", nil},
	"retainer.enable":                        {"mqtt.retain_available", nil},
	"mqtt.wildcard_subscription":             {"mqtt.wildcard_subscriptions", nil},
	"mqtt.shared_subscription":               {"mqtt.shared_subscriptions", nil},
	"mqtt.response_information":              {"mqtt.response_information", quoted},
	"mqtt.shared_subscription_strategy":      {"mqtt.shared_strategy", oneOf("random", "random", "round_robin", "round_robin", "round_robin_per_group", "round_robin", "sticky", "sticky", "hash_clientid", "hash_client", "hash_topic", "hash_topic")},
	"mqtt.peer_cert_as_username":             {"access.certificate_user", oneOf("cn", "common_name")},
	"retainer.backend.max_retained_messages": {"limits.max_retained_messages", nil},
	"sys_topics.sys_msg_interval":            {"sys.interval", orElse("disabled", "")},
	"log.console.level":                      {"log.level", oneOf("debug", "debug", "info", "info", "notice", "info", "warning", "warn", "error", "error", "critical", "error", "alert", "error", "emergency", "error")},
}

// missing are settings without an equal, and what to do. The value that each has by itself in EMQX
// is no loss.
var missing = map[string]struct{ usual, why string }{
	"mqtt.exclusive_subscription":       {"false", "$exclusive/ has no equal"},
	"mqtt.ignore_loop_deliver":          {"false", "5.0 clients ask for that with No Local"},
	"mqtt.use_username_as_clientid":     {"false", "clients need identifiers of their own"},
	"mqtt.peer_cert_as_clientid":        {"disabled", "a rule for clients: %u binds the identifier to the user"},
	"mqtt.peer_cert_as_username":        {"disabled", "a name in the certificate may be the user (access.certificate_user)"},
	"mqtt.message_expiry_interval":      {"infinity", "publishers say how long a message counts (Message Expiry Interval)"},
	"mqtt.keepalive_multiplier":         {"1.5", "it is 1.5, as the specification has it"},
	"mqtt.upgrade_qos":                  {"false", "a message is delivered at the lower QoS of both sides"},
	"mqtt.shared_subscription_strategy": {"local", "the member with the fewest messages under way gets the next one"},
	"retainer.msg_expiry_interval":      {"0s", "publishers say how long a message counts (Message Expiry Interval)"},
	"retainer.max_payload_size":         {"1MB", "limits.max_packet_size bounds all messages"},
	"delayed.enable":                    {"true", "$delayed/ has no equal for ordinary topics; messages of queues can wait (docs/queues.md)"},
	"node.data_dir":                     {"data", "the node has its own folder: node.data_dir"},
	"cluster.discovery_strategy":        {"manual", "name the nodes in cluster.join (docs/clustering.md)"},
	"include":                           {"", "import that file too"},
}

// sections are parts of the file that are left out as a whole, and what to do; "" where nobody
// misses them.
var sections = map[string]string{
	"node": "", "cluster": "", "mqtt": "", "retainer": "", "log": "", "sys_topics": "", "delayed": "", "sysmon": "", "force_shutdown": "", "force_gc": "", "conn_congestion": "",
	"flapping_detect": "", "telemetry": "", "license": "", "durable_sessions": "", "durable_storage": "", "broker": "", "rpc": "", "stats": "", "crl_cache": "",
	"dashboard":     "the page for operators is at admin.address, its users are tokens (docs/dashboard.md)",
	"api_key":       "admin.token and the others of section admin",
	"alarm":         "docs/operating.md says which alarms there are",
	"prometheus":    "/metrics at admin.address",
	"opentelemetry": "telemetry.endpoint",
	"bridges":       "connectors (docs/connectors.md)",
	"connectors":    "connectors (docs/connectors.md)",
	"actions":       "connectors (docs/connectors.md)",
	"sources":       "connectors (docs/connectors.md)",
	"rule_engine":   "connectors do without SQL (docs/connectors.md)",
	"limiter":       "limits and quotas (docs/configuration.md)",
}

// take converts what stands for itself. Listeners, logins and rules are looked at as a whole.
func (c *converter) take(e hoconEntry) {
	section, _, _ := strings.Cut(e.path, ".")
	if section == "listeners" || section == "authentication" || section == "authorization" {
		return
	}
	if p, ok := plain[e.path]; ok {
		value := e.value
		if p.turn != nil {
			value = p.turn(value)
		}
		if value != "" {
			c.Set(p.key, value)
			return
		}
	}
	if m, ok := missing[e.path]; ok {
		if e.value != m.usual {
			c.note(e, "%s", m.why)
		}
		return
	}
	why, known := sections[section]
	if !known {
		why = "no equal"
	}
	whole := hoconEntry{path: section, line: e.line}
	if why != "" && !slices.ContainsFunc(c.Notes, func(n string) bool { return strings.Contains(n, ": "+section+": ") }) {
		c.note(whole, "left out: %s", why)
	}
}

func (c *converter) place(e hoconEntry) string { return fmt.Sprintf("%s:%d", c.file, e.line) }

func (c *converter) note(e hoconEntry, format string, a ...any) {
	c.Note(c.place(e), e.path, format, a...)
}

func (c *converter) refuse(e hoconEntry, format string, a ...any) {
	c.refused = append(c.refused, fmt.Errorf("%s: %s: %s", c.place(e), e.path, fmt.Sprintf(format, a...)))
}

// at gives the entry of a path, the zero one if there is none.
func (c *converter) at(path string) hoconEntry {
	if i := slices.IndexFunc(c.all, func(e hoconEntry) bool { return e.path == path }); i >= 0 {
		return c.all[i]
	}
	return hoconEntry{path: path}
}

// value is that of a path, or what counts without one.
func (c *converter) value(path, otherwise string) string {
	if e := c.at(path); e.line > 0 {
		return e.value
	}
	return otherwise
}

// below gives the keys right below a path, in their order.
func (c *converter) below(path string) (keys []string) {
	for _, e := range c.all {
		if rest, ok := strings.CutPrefix(e.path, path+"."); ok {
			if key, _, _ := strings.Cut(rest, "."); !slices.Contains(keys, key) {
				keys = append(keys, key)
			}
		}
	}
	return keys
}

// name is that of a file, for YAML. EMQX's own folder is that of its configuration.
func (c *converter) name(e hoconEntry) string {
	value := strings.NewReplacer("${EMQX_ETC_DIR}", filepath.Dir(c.file), "$EMQX_ETC_DIR", filepath.Dir(c.file)).Replace(e.value)
	if !filepath.IsAbs(value) {
		c.note(e, "%s is looked for in the folder where the node is started", value)
	}
	return quoted(value)
}

func quoted(value string) string {
	if value == "" {
		return ""
	}
	return strconv.Quote(value)
}

func orElse(word, other string) func(string) string {
	return func(value string) string {
		if value == word {
			return other
		}
		return value
	}
}

// oneOf turns words into others, and what is not among them into nothing.
func oneOf(pairs ...string) func(string) string {
	return func(value string) string {
		for i := 0; i < len(pairs); i += 2 {
			if pairs[i] == value {
				return pairs[i+1]
			}
		}
		return ""
	}
}

// size has KiB in place of KB, which are 1024 bytes in EMQX.
func size(value string) string {
	if number, ok := strings.CutSuffix(strings.ToUpper(value), "B"); ok {
		return number + "iB"
	}
	return value
}

func seconds(value string) string {
	if _, err := strconv.Atoi(value); err != nil {
		return ""
	}
	return value + "s"
}

// duration knows days, which are hours for Go.
func duration(value string) string {
	if days, err := strconv.Atoi(strings.TrimSuffix(value, "d")); err == nil && strings.HasSuffix(value, "d") {
		return fmt.Sprintf("%dh", 24*days)
	}
	return value
}
