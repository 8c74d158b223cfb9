// Package births finds the Sparkplug B birth certificate that defines the metric aliases of a
// message (Eclipse Sparkplug 3.0, sections 4.1 and 6.4.6). It reads only topics, and treats
// payloads as opaque bytes. The package is pure.
package births

import (
	"strings"

	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// Namespace is the first level of a Sparkplug B topic.
const Namespace = "spBv1.0"

// Topic is a parsed Sparkplug B topic, other than the STATE topic of a host application.
type Topic struct {
	Tenant tenant.ID
	Group  string
	Type   string // message type, such as NDATA
	Node   string // edge node ID
	Device string // empty for a message of the edge node itself
}

// ParseTopic parses a global topic name. ok is false unless the topic carries Sparkplug B payloads.
func ParseTopic(name string) (t Topic, ok bool) {
	t.Tenant, name = tenant.Split(name)
	name, ok = strings.CutPrefix(name, Namespace+"/")
	if !ok {
		return Topic{}, false
	}
	t.Group, name, _ = strings.Cut(name, "/")
	t.Type, name, _ = strings.Cut(name, "/")
	t.Node, t.Device, ok = strings.Cut(name, "/")
	switch t.Type {
	case "NBIRTH", "NDEATH", "NDATA", "NCMD":
		ok = !ok
	case "DBIRTH", "DDEATH", "DDATA", "DCMD":
		ok = t.Device != "" && !strings.Contains(t.Device, "/")
	default:
		ok = false
	}
	if !ok || t.Node == "" {
		return Topic{}, false
	}
	return t, true
}

// String returns the global topic name.
func (t Topic) String() string {
	name := t.Tenant.Qualify(Namespace + "/" + t.Group + "/" + t.Type + "/" + t.Node)
	if t.Device != "" {
		name += "/" + t.Device
	}
	return name
}

// IsBirth reports whether t is the topic of a birth certificate.
func (t Topic) IsBirth() bool { return strings.HasSuffix(t.Type, "BIRTH") }

// UsesAliases reports whether messages on t may refer to the metrics of a birth certificate.
func (t Topic) UsesAliases() bool {
	return strings.HasSuffix(t.Type, "DATA") || strings.HasSuffix(t.Type, "CMD")
}

// Birth returns the topic of the birth certificates of t's device or edge node.
func (t Topic) Birth() Topic {
	t.Type = "NBIRTH"
	if t.Device != "" {
		t.Type = "DBIRTH"
	}
	return t
}

// NodeBirth returns the topic of the birth certificates of t's edge node. Each of those also ends
// the birth certificates of all devices of the edge node.
func (t Topic) NodeBirth() Topic {
	t.Type, t.Device = "NBIRTH", ""
	return t
}
