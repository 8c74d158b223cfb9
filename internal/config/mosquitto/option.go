package mosquitto

import (
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/config/imported"
)

// converter takes options in their order: those behind a listener are about it.
type converter struct {
	imported.Result
	listeners   []*listener
	security    securityOptions   // of all listeners that have none of their own
	perListener bool              // per_listener_settings
	plugins     map[string]plugin // by the names that plugin_load gives them
	plugin      plugin            // the one that options are about
	bridges     []*bridge
	bridge      bool    // the options that follow are the last one's
	level       int     // of the log, see levels
	refused     []error // what no configuration of a node does
}

// plain are options with one setting that takes the same value, or the one that turn makes of it;
// "" leaves the default.
var plain = map[string]struct {
	key  string
	turn func(string) (string, error)
}{
	"max_inflight_messages":        {"limits.max_inflight", orElse("65535")},
	"max_queued_messages":          {"limits.max_queued_messages", orElse("100000000")},
	"max_queued_bytes":             {"limits.max_queued_bytes", orElse("")},
	"max_packet_size":              {"limits.max_packet_size", orElse("256MiB")},
	"max_keepalive":                {"limits.max_keep_alive", func(v string) (string, error) { return v + "s", nil }},
	"global_max_connections":       {"limits.max_connections", func(v string) (string, error) { return strings.Replace(v, "-1", "0", 1), nil }},
	"persistent_client_expiration": {"limits.max_session_expiry", expiration},
	"memory_limit":                 {"node.memory_limit", nil},
	"persistence":                  {"sessions.durable", boolean},
	"persistence_location":         {"node.data_dir", folder},
	"retain_available":             {"mqtt.retain_available", boolean},
	"crlfile":                      {"access.crl", quoted},
}

// needless are options that are about how Mosquitto works, and that nobody misses.
var needless = strings.Fields(`pid_file user autosave_interval autosave_on_changes persistence_file log_timestamp log_timestamp_format connection_messages set_tcp_nodelay
	upgrade_outgoing_qos socket_domain max_topic_alias max_topic_alias_broker enable_control_api accept_protocol_versions log_dest log_facility allow_zero_length_clientid
	auto_id_prefix listener_auto_id_prefix websockets_log_level websockets_headers_size use_username_as_clientid ciphers ciphers_tls1.3 dhparamfile allow_duplicate_messages
	store_clean_interval retry_interval packet_buffer_size max_inflight_bytes tls_engine tls_engine_kpass_sha1 tls_keyform psk_file retained_persistence
	auth_plugin_deny_special_chars disable_client_cert_date_checks`)

// missing are options without an equal, and what to do.
var missing = map[string]string{
	"clientid_prefixes":       "use rules for clients: PREFIX*",
	"message_size_limit":      "limits.max_packet_size bounds the whole packet",
	"queue_qos0_messages":     "messages at QoS 0 do not wait for clients that are away",
	"use_subject_as_username": "a name in the certificate may be the user, not its whole subject (access.certificate_user)",
	"http_dir":                "no files are served",
	"global_max_clients":      "limits.max_connections bounds who is connected, limits.max_session_expiry how long the others are kept",
	"retain_expiry_interval":  "publishers say how long a message counts (Message Expiry Interval)",
	"check_retain_source":     "a retained message whose publisher has lost the right to publish it is given to nobody",
}

// unsafe are options that no setting replaces, and without which a listener would let in more than
// it did.
var unsafe = map[string]string{
	"mount_point":    "its clients would see the topics of all others",
	"psk_hint":       "clients show certificates or passwords here, and the port would not be encrypted",
	"bind_interface": "it would listen on all of them; have listener name an address of the interface",
	"capath":         "name a file with all authorities (cafile)",
}

func (c *converter) take(o option) {
	if o.word == "connection" {
		c.bridge = true
		c.beginBridge(o)
		return
	}
	if o.word == "listener" {
		c.bridge = false
	}
	if c.bridge {
		c.ofBridge(o)
		return
	}
	if p, ok := plain[o.word]; ok {
		value, err := o.value, error(nil)
		if p.turn != nil {
			value, err = p.turn(o.value)
		}
		if err != nil {
			c.note(o, "%v", err)
		} else if value != "" {
			c.Set(p.key, value)
		}
		return
	}
	switch {
	case c.ofListener(o), c.ofAccess(o), c.ofLog(o), isFalse(o.value) && missing[o.word] != "", slices.Contains(needless, o.word):
	case unsafe[o.word] != "":
		c.refuse(o.place, "%s: %s. Without this line the rest can be imported", o.word, unsafe[o.word])
	case missing[o.word] != "":
		c.note(o, "no equal: %s", missing[o.word])
	default:
		c.note(o, "not known, and left out")
	}
}

// refuse notes why the file cannot be imported.
func (c *converter) refuse(place, format string, a ...any) {
	c.refused = append(c.refused, fmt.Errorf("%s: %s", place, fmt.Sprintf(format, a...)))
}

var levels = []string{"", "error", "warn", "info", "debug"}

func (c *converter) ofLog(o option) bool {
	switch o.word {
	case "sys_interval":
		if o.value == "0" {
			c.Set("sys.enabled", "false")
		} else {
			c.Set("sys.interval", o.value+"s")
		}
	case "log_type":
		c.level = max(c.level, map[string]int{"error": 1, "warning": 2, "notice": 3, "information": 3, "debug": 4, "all": 4}[o.value])
	default:
		return false
	}
	return true
}

// finish writes what depends on several options.
func (c *converter) finish() {
	if c.level > 0 {
		c.Set("log.level", levels[c.level])
	}
	if !c.Has("limits.max_session_expiry") {
		c.Set("limits.max_session_expiry", "0s") // Mosquitto keeps sessions for ever
	}
	all, local := c.opened()
	c.nameListeners(all)
	c.secure(all, local)
	c.finishBridges()
}

func isTrue(value string) bool  { return value == "1" || strings.EqualFold(value, "true") }
func isFalse(value string) bool { return value == "0" || strings.EqualFold(value, "false") }

func boolean(value string) (string, error) { return strconv.FormatBool(isTrue(value)), nil }

func quoted(value string) (string, error) { return strconv.Quote(value), nil }

// folder gives a node one of its own in place of that which belongs to Mosquitto's package.
func folder(value string) (string, error) {
	value = path.Clean(value)
	if value == "/var/lib/mosquitto" {
		value = "/var/lib/millrace"
	}
	return strconv.Quote(value), nil
}

// orElse gives another value in place of 0, which means no limit.
func orElse(other string) func(string) (string, error) {
	return func(value string) (string, error) {
		if value == "0" {
			return other, nil
		}
		return value, nil
	}
}

// expiration turns 14d, 3w, 2m or 1y into hours.
func expiration(value string) (string, error) {
	hours := map[byte]int{'h': 1, 'd': 24, 'w': 7 * 24, 'm': 30 * 24, 'y': 365 * 24}
	if value != "" {
		if n, err := strconv.Atoi(value[:len(value)-1]); err == nil && hours[value[len(value)-1]] > 0 {
			return fmt.Sprintf("%dh", n*hours[value[len(value)-1]]), nil
		}
	}
	return "", fmt.Errorf("%q is no time like 14d", value)
}
