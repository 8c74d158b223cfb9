// Package tenant translates between a tenant's local names, which its clients use, and the global
// names under which the broker routes and stores. See docs/design/tenants.md.
//
// A global name is the local name with the tenant inserted. For the tenant acme:
//
//	sensors/1             $tenants/acme/sensors/1          (also for client IDs)
//	$events/x             $tenants-sys/acme/$events/x
//	$queue/jobs/x         $queue/acme:jobs/x               (also for $stream)
//	$share/g/sensors/#    $share/acme:g/$tenants/acme/sensors/#
//	$history/1h/#         $history/1h/$tenants/acme/#
//
// Topics that begin with $ have their own root, so that the tenant's filter # does not match them
// ([MQTT-4.7.2-1]). All functions are pure.
package tenant

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math"
	"strings"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/topic"
)

// ID is the name of a tenant. The empty ID means no tenant: its methods change no name.
type ID string

const (
	// Prefix begins the global client IDs and ordinary topics of all tenants.
	Prefix = "$tenants/"
	// SysPrefix begins the global form of the tenants' topics that begin with $.
	SysPrefix = "$tenants-sys/"

	// ShareFactor is how many times more of a shared resource a tenant may hold than it leaves
	// free. One tenant can thus use 80%, and several heavy ones always leave room for the others.
	// See Choudhury and Hahne, "Dynamic queue length thresholds for shared-memory packet switches".
	ShareFactor = 4

	maxLength = 64
)

var errName = errors.New("a tenant name must be 1 to 64 characters from A-Z a-z 0-9 . _ -, starting with a letter or digit")

// Check returns an error unless t is a valid name. The empty ID is not.
func (t ID) Check() error {
	if t == "" || len(t) > maxLength {
		return errName
	}
	for i, c := range []byte(t) {
		if !('a' <= c && c <= 'z' || 'A' <= c && c <= 'Z' || '0' <= c && c <= '9' || i > 0 && (c == '.' || c == '_' || c == '-')) {
			return errName
		}
	}
	return nil
}

// Qualify returns the global form of a client ID or a username.
func (t ID) Qualify(name string) string {
	if t == "" {
		return name
	}
	return Prefix + string(t) + "/" + name
}

// Filters returns the topic filters that together match all topics of the tenant.
func (t ID) Filters() []string {
	return []string{Prefix + string(t) + "/#", SysPrefix + string(t) + "/#"}
}

// Owns reports whether a global topic, filter or client ID belongs to the tenant. That includes the
// names of its queues after $queue/ or $stream/, and of its shared subscription groups.
func (t ID) Owns(name string) bool { return owns(t, name) }

// OwnsBytes is like Owns for a byte slice.
func (t ID) OwnsBytes(name []byte) bool { return owns(t, name) }

func owns[S string | []byte](t ID, name S) bool {
	if _, to := findInsertion(t, name); to > 0 {
		return true
	}
	return t != "" && hasPrefix(name, message.SharePrefix) && hasPrefix(name[len(message.SharePrefix):], string(t)+":")
}

// Split reverses Qualify.
func Split(name string) (t ID, local string) {
	if rest, ok := strings.CutPrefix(name, Prefix); ok {
		if id, local, ok := strings.Cut(rest, "/"); ok && ID(id).Check() == nil {
			return ID(id), local
		}
	}
	return "", name
}

// SplitQueue returns the tenant and the local name of a queue.
func SplitQueue(name string) (t ID, local string) {
	if id, local, ok := strings.Cut(name, ":"); ok && ID(id).Check() == nil {
		return ID(id), local
	}
	return "", name
}

// AppendTopic appends the global form of a topic name to dst. The result can exceed
// topic.MaxLength.
func (t ID) AppendTopic(dst, local []byte) []byte {
	if at := queueNameOffset(local); at > 0 && t != "" {
		return append(append(append(append(dst, local[:at]...), t...), ':'), local[at:]...)
	}
	return t.appendUnderRoot(dst, local)
}

func (t ID) appendUnderRoot(dst, local []byte) []byte {
	switch {
	case t == "":
		return append(dst, local...)
	case hasPrefix(local, "$"):
		dst = append(dst, SysPrefix...)
	default:
		dst = append(dst, Prefix...)
	}
	return append(append(append(dst, t...), '/'), local...)
}

// Filter returns the global form of a subscription's filter. The result can exceed topic.MaxLength.
// A $share or $history filter that contains no topic filter can match no message, and is returned
// unchanged.
func (t ID) Filter(local string) string {
	if t == "" {
		return local
	}
	at := filterOffset(local)
	_, _, _, err := topic.ParseShared(local)
	switch {
	case err != nil || at == len(local):
		return local
	case hasPrefix(local, message.HistoryPrefix):
		return string(t.appendUnderRoot([]byte(local[:at]), []byte(local[at:])))
	case hasPrefix(local, message.SharePrefix) && queueNameOffset(local[at:]) == 0:
		group := message.SharePrefix + string(t) + ":" + local[len(message.SharePrefix):at]
		return string(t.appendUnderRoot([]byte(group), []byte(local[at:])))
	}
	return string(t.AppendTopic([]byte(local[:at]), []byte(local[at:])))
}

// LocalTopic returns the local form of a global topic name, or name itself if it is not the
// tenant's. It allocates only for the topics of queues and replays.
func (t ID) LocalTopic(name []byte) []byte {
	if t == "" {
		return name
	}
	from, to := findInsertion(t, name)
	if from == 0 {
		return name[to:]
	}
	return append(name[:from:from], name[to:]...)
}

// LocalFilter is like LocalTopic for a filter.
func (t ID) LocalFilter(filter string) string {
	from, to := findInsertion(t, filter)
	if to > 0 && hasPrefix(filter, message.SharePrefix) && filter[to-1] == '/' {
		return message.SharePrefix + t.LocalGroup(filter[len(message.SharePrefix):from]) + filter[to:]
	}
	return filter[:from] + filter[to:]
}

// LocalGroup returns the local form of the name of a shared subscription group.
func (t ID) LocalGroup(group string) string {
	if t == "" {
		return group
	}
	return strings.TrimPrefix(group, string(t)+":")
}

// AppendLocalProps appends encoded message properties to dst, with the Response Topic in its local
// form.
func (t ID) AppendLocalProps(dst, props []byte) []byte {
	name, at := message.FindResponseTopic(props)
	if name == nil {
		return append(dst, props...)
	}
	local := t.LocalTopic(name)
	dst = binary.BigEndian.AppendUint16(append(dst, props[:at-2]...), uint16(len(local)))
	return append(append(dst, local...), props[at+len(name):]...)
}

// Overhead returns by how many bytes LocalTopic and AppendLocalProps shorten a message.
func (t ID) Overhead(m *message.Message) (inTopic, inProps int) {
	if t == "" {
		return 0, 0
	}
	from, to := findInsertion(t, m.Topic)
	response, _ := message.FindResponseTopic(m.Props)
	responseFrom, responseTo := findInsertion(t, response)
	return to - from, responseTo - responseFrom
}

// MaxTopic returns the length in bytes up to which the global form of every local name is valid.
func (t ID) MaxTopic() int { return math.MaxUint16 - len(SysPrefix) - len(t) - 1 }

// ParseTopic reports whether a global topic name is under one of the tenants' roots. If so, local
// is the name that the tenant sees, or nil if no local name has this global form.
func ParseTopic(name []byte) (local []byte, underRoot bool) {
	if !hasPrefix(name, Prefix) && !hasPrefix(name, SysPrefix) {
		return nil, false
	}
	_, rest, _ := bytes.Cut(name, []byte("/"))
	id, local, _ := bytes.Cut(rest, []byte("/"))
	if ID(id).Check() != nil || len(local) == 0 || hasPrefix(local, "$") != hasPrefix(name, SysPrefix) {
		return nil, true
	}
	return local, true
}

// OfTopic returns the tenant under whose roots a global topic name or filter is, or "".
func OfTopic(name []byte) ID {
	if !hasPrefix(name, Prefix) && !hasPrefix(name, SysPrefix) {
		return ""
	}
	_, rest, _ := bytes.Cut(name, []byte("/"))
	if id, _, _ := bytes.Cut(rest, []byte("/")); ID(id).Check() == nil {
		return ID(id)
	}
	return ""
}

// findInsertion returns the range of a global name that its local form lacks, or 0, 0.
func findInsertion[S string | []byte](t ID, name S) (from, to int) {
	end := byte('/')
	if !hasPrefix(name, Prefix) {
		from = filterOffset(name)
	}
	switch rest := name[from:]; {
	case t == "":
		return 0, 0
	case hasPrefix(rest, Prefix):
		to = from + len(Prefix)
	case hasPrefix(rest, SysPrefix):
		to = from + len(SysPrefix)
	case queueNameOffset(rest) > 0:
		from += queueNameOffset(rest)
		to, end = from, ':'
	default:
		return 0, 0
	}
	if rest := name[to:]; len(rest) <= len(t) || rest[len(t)] != end || !hasPrefix(rest, string(t)) || end == '/' && len(rest) == len(t)+1 {
		return 0, 0
	}
	return from, to + len(t) + 1
}

// filterOffset returns the length of a leading $share/GROUP/ or $history/SINCE/. It returns
// len(name) if that prefix is incomplete.
func filterOffset[S string | []byte](name S) (at int) {
	if !hasPrefix(name, message.SharePrefix) && !hasPrefix(name, message.HistoryPrefix) {
		return 0
	}
	for levels := 0; at < len(name) && levels < 2; at++ {
		if name[at] == '/' {
			levels++
		}
	}
	return at
}

// queueNameOffset returns the length of a leading $queue/ or $stream/, or 0.
func queueNameOffset[S string | []byte](name S) int {
	switch {
	case hasPrefix(name, message.QueuePrefix):
		return len(message.QueuePrefix)
	case hasPrefix(name, message.StreamPrefix):
		return len(message.StreamPrefix)
	}
	return 0
}

func hasPrefix[S string | []byte](name S, prefix string) bool {
	return len(name) >= len(prefix) && string(name[:len(prefix)]) == prefix
}
