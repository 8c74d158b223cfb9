package mosquitto

import (
	"fmt"
	"net"
	"strconv"
	"strings"
)

// listener collects the options of one listener of the file.
type listener struct {
	place, port, address, socket string

	name string // of the entry in the settings

	websocket, secure, require, identity bool

	settings []setting
	maxQoS   string
	security securityOptions
	// The listener of options before any other is opened if one of them says more than what counts
	// anyway.
	first, changed bool
	foreign        bool // speaks no MQTT
}

// setting is a key and a value of a listener.
type setting struct{ key, value string }

func (l *listener) set(key, value string) { l.settings = append(l.settings, setting{key, value}) }

// listener gives the one that an option is about.
func (c *converter) listener(o option) *listener {
	if len(c.listeners) == 0 {
		c.listeners = append(c.listeners, &listener{place: o.place, port: "1883", first: true})
	}
	return c.listeners[len(c.listeners)-1]
}

// open begins a listener.
func (c *converter) open(o option) {
	words := strings.Fields(o.value)
	if len(words) == 0 {
		c.note(o, "no value")
		return
	}
	l := &listener{place: o.place, port: words[0]}
	if len(words) > 1 {
		if l.address = words[1]; words[0] == "0" {
			l.socket = words[1]
		}
	}
	c.listeners = append(c.listeners, l)
}

func (c *converter) ofListener(o option) bool {
	if o.word == "listener" {
		c.open(o)
		return true
	}
	l, changed := c.listener(o), true
	switch o.word {
	case "port":
		l.port = o.value
	case "bind_address":
		l.address = o.value
	case "protocol":
		l.websocket = o.value == "websockets"
		if changed = o.value != "mqtt"; l.websocket {
			l.set("path", `"/*"`) // Mosquitto looks at none
		} else if l.foreign = changed; l.foreign {
			c.note(o, "the listener is left out: metrics and a page for operators are at the admin address (docs/operating.md)")
		}
	case "certfile":
		l.secure = true
		l.set("tls.cert", strconv.Quote(o.value))
	case "keyfile":
		l.set("tls.key", strconv.Quote(o.value))
	case "cafile":
		l.set("tls.client_ca", strconv.Quote(o.value))
	case "require_certificate":
		l.require = isTrue(o.value)
		changed = l.require
	case "use_identity_as_username":
		l.identity = isTrue(o.value)
		changed = l.identity
	case "tls_version":
		if o.value == "tlsv1.3" {
			l.set("tls.min_version", `"1.3"`)
		}
	case "max_connections":
		if changed = o.value != "-1"; changed {
			l.set("max_connections", o.value)
		}
	case "max_qos", "maximum_qos":
		if changed = o.value != "2"; changed {
			l.maxQoS = o.value
		}
	case "websockets_origin":
		l.set("allowed_origins", "["+strconv.Quote(o.value)+"]")
	case "enable_proxy_protocol":
		if changed = o.value == "2"; changed {
			l.set("proxy_protocol", "true")
		}
	default:
		return false
	}
	l.changed = l.changed || changed
	return true
}

// opened gives the listeners that Mosquitto opens. Without any it serves its own machine.
func (c *converter) opened() (all []*listener, local bool) {
	for _, l := range c.listeners {
		if !l.foreign && (!l.first || l.changed) {
			all = append(all, l)
		}
	}
	if len(all) == 0 {
		l := &listener{port: "1883"}
		if len(c.listeners) > 0 {
			l.security = c.listeners[0].security
		}
		l.address = "127.0.0.1"
		return []*listener{l}, true
	}
	return all, false
}

// nameListeners writes the section listeners.
func (c *converter) nameListeners(all []*listener) {
	taken := map[string]bool{}
	for _, l := range all {
		kind := map[[2]bool]string{{false, false}: "mqtt", {false, true}: "mqtts", {true, false}: "ws", {true, true}: "wss"}[[2]bool{l.websocket, l.secure}]
		address := net.JoinHostPort(l.address, l.port)
		if l.socket != "" {
			kind, address = "unix", l.socket
		}
		for l.name = kind; taken[l.name]; {
			l.name += "-" + l.port
		}
		taken[l.name] = true
		key := "listeners." + l.name + "."
		c.Set(key+"type", kind)
		c.Set(key+"address", strconv.Quote(address))
		if l.maxQoS != all[0].maxQoS {
			c.refuse(l.place, "max_qos differs between listeners, and mqtt.max_qos is for all: remove it, or have all say the same")
		}
		// Who needs a certificate to have a name needs one to come in.
		require := l.require || l.identity
		for _, s := range l.settings {
			if s.key != "tls.client_ca" || require { // Mosquitto asks for no certificate else
				c.Set(key+s.key, s.value)
			}
		}
		if require {
			c.Set(key+"tls.client_auth", "require")
		}
	}
	if all[0].maxQoS != "" {
		c.Set("mqtt.max_qos", all[0].maxQoS)
	}
}

// where names a listener for people.
func (l *listener) where() string { return fmt.Sprintf("the listener of %s", l.place) }
