package tenant

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/topic"
)

// This file decides which names cross the boundary of a tenant or of the broker's own topics.

func firstLevel[S string | []byte](name S) (level, rest S) {
	for i := range len(name) {
		if name[i] == '/' {
			return name[:i], name[i+1:]
		}
	}
	return name, name[len(name):]
}

// IsGlobal reports whether a topic name or filter is the global name of anything in any tenant: a
// topic, a queue, a captured message or a client's event. Only the tenant * may use such a name.
func IsGlobal[S string | []byte](name S) bool {
	return len(name) > 0 && name[0] == '$' && isGlobal(name)
}

func isGlobal[S string | []byte](name S) bool {
	if at := queueNameOffset(name); at > 0 {
		var queue S
		queue, name = firstLevel(name[at:])
		for i := range len(queue) {
			if queue[i] == ':' {
				return true
			}
		}
	}
	return hasPrefix(name, Prefix) || hasPrefix(name, SysPrefix) || IsGlobalEvent(name)
}

// IsGlobalEvent reports whether a topic outside the tenants has the events of a tenant's client.
func IsGlobalEvent[S string | []byte](name S) bool {
	return hasPrefix(name, "$events/clients/$tenants%2F") || hasPrefix(name, "$SYS/broker/clients/$tenants%2F")
}

// OwnsGlobalEvent is like IsGlobalEvent for the clients of t.
func (t ID) OwnsGlobalEvent(name []byte) bool {
	_, id, _ := bytes.Cut(name, []byte("/$tenants%2F"))
	return IsGlobalEvent(name) && hasPrefix(id, string(t)+"%2F")
}

// IsBrokerName reports whether the first level of a topic name or filter has a meaning to the
// broker. Other names that begin with $, such as $aws, are ordinary.
func IsBrokerName(name string) bool {
	switch root, _ := firstLevel(name); root {
	case "$events", "$presence", "$deliveries", "$tenants", "$tenants-sys":
		return true
	default:
		return message.Reserved([]byte(root))
	}
}

// ownerOf returns the tenant that a global topic name, queue topic or pattern names, or "".
func ownerOf(name string) ID {
	if at := queueNameOffset(name); at > 0 {
		t, _ := SplitQueue(name[at:])
		return t
	}
	return OfTopic([]byte(name))
}

// CheckSubstitution returns an error if values have become structure. result is pattern with its
// wildcards or placeholders replaced. It must have no additional wildcard, and no broker name or
// tenant that the pattern lacks. If the values come from a topic, source is that topic, and the
// result may stay in its tenant.
func CheckSubstitution(pattern, source, result string) error {
	if strings.Count(result, "+") > strings.Count(pattern, "+") || strings.Count(result, "#") > strings.Count(pattern, "#") {
		return fmt.Errorf("%q would become %.100q, but a value cannot add a wildcard", pattern, result)
	}
	if !IsBrokerName(result) {
		return nil
	}
	root, _ := firstLevel(result)
	patternRoot, _ := firstLevel(pattern)
	if root != patternRoot {
		return fmt.Errorf("%q would become %.100q, but a wildcard or placeholder cannot produce the broker's name %s", pattern, result, root)
	}
	owner := ownerOf(result)
	if owner != ownerOf(pattern) && owner != ownerOf(source) {
		return fmt.Errorf("%q would become %.100q, but a wildcard or placeholder cannot select another tenant", pattern, result)
	}
	return nil
}

// MoveResponseTopic translates the Response Topic in encoded properties for a message that moves
// from one tenant to another. Either may be empty. The result is props itself or a new slice. It
// returns an error if the response would reach a tenant other than to.
func MoveResponseTopic(props []byte, from, to ID) ([]byte, error) {
	name, at := message.FindResponseTopic(props)
	if name == nil {
		return props, nil
	}
	moved := to.AppendTopic(nil, from.LocalTopic(name))
	switch {
	case to == "" && IsGlobal(moved):
		return props, fmt.Errorf("the Response Topic %.100q is in a tenant, but the message is not", moved)
	case len(moved) > topic.MaxLength:
		return props, fmt.Errorf("the Response Topic is too long; use at most %d bytes", to.MaxTopic())
	case bytes.Equal(moved, name):
		return props, nil
	}
	length := binary.BigEndian.AppendUint16(nil, uint16(len(moved)))
	return slices.Concat(props[:at-2], length, moved, props[at+len(name):]), nil
}
