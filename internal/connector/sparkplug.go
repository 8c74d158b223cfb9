package connector

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/config/transform"
	"github.com/millrace-mq/millrace/internal/protocol/sparkplug"
	"github.com/millrace-mq/millrace/internal/protocol/sparkplug/births"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/topic"
)

// The partition keeps the birth certificates, with the offsets that each applies to. A sender looks
// them up by offset, so the order in which it transforms messages does not matter, and it has no
// state to lose.

// decodeSparkplug returns the Sparkplug B variables of a message, or nil for any other topic.
// findBirth is called only if the message may use aliases.
func decodeSparkplug(m *transform.Input, findBirth func(births.Topic) sparkplug.Birth) (*transform.SparkplugMessage, error) {
	t, ok := births.ParseTopic(m.Topic)
	if !ok {
		return nil, nil
	}
	var birth sparkplug.Birth
	if t.UsesAliases() {
		birth = findBirth(t)
	}
	p := new(sparkplug.Payload)
	if len(m.Payload) > 0 {
		var err error
		if p, err = new(sparkplug.Decoder).Decode(m.Payload, birth); err != nil {
			return nil, err
		}
	}
	out := &transform.SparkplugMessage{Metrics: p.Items(m.Time), Fields: map[string]any{"group": t.Group, "type": t.Type, "node": t.Node}}
	if t.Tenant != "" {
		out.Fields["tenant"] = string(t.Tenant)
	}
	if t.Device != "" {
		out.Fields["device"] = t.Device
	}
	if p.Seq != nil {
		out.Fields["seq"] = int(*p.Seq)
	}
	switch err := p.CheckResolved(); {
	case err == nil:
	case !t.UsesAliases():
		out.Unresolved = fmt.Errorf("%w; the edge node must send the name and data type of each metric in an %s message", err, t.Type)
	case birth.Size() > 0:
		out.Unresolved = fmt.Errorf("%w, because the preceding %s message does not define it", err, t.Birth().Type)
	default:
		out.Unresolved = fmt.Errorf("%w, because no valid %s message is known to precede this message; request a rebirth from the edge node", err, t.Birth().Type)
	}
	return out, nil
}

// birthCache holds decoded birth certificates by their offsets. Only the sender's goroutine uses
// it.
type birthCache struct {
	byOffset map[uint64]sparkplug.Birth
	bytes    int
}

// maxBirthCache is the size in bytes above which a birthCache evicts arbitrary entries.
const maxBirthCache = 16 << 20

// findBirth returns the declarations of the birth certificate that preceded m, whose topic is t.
func (ps *partitionSender) findBirth(t births.Topic, m *outgoingMessage) (birth sparkplug.Birth) {
	offset := m.offset
	if m.arrival != 0 {
		if offset = m.firstOffset; !m.hasFirstOffset {
			return birth
		}
	}
	payload, at, ok := ps.p.FindBirth(t, offset)
	if !ok {
		return birth
	}
	c := &ps.births
	if birth, ok = c.byOffset[at]; ok {
		return birth
	}
	if p, err := new(sparkplug.Decoder).Decode(payload, birth); err == nil {
		birth = p.Birth()
	}
	const entryBytes = 256
	for other, evicted := range c.byOffset {
		if c.bytes <= maxBirthCache {
			break
		}
		c.bytes -= entryBytes + evicted.Size()
		delete(c.byOffset, other)
	}
	if c.byOffset == nil {
		c.byOffset = map[uint64]sparkplug.Birth{}
	}
	c.byOffset[at], c.bytes = birth, c.bytes+entryBytes+birth.Size()
	return birth
}

// isOnlyForAliases reports whether m is a birth certificate that is in the queue only to resolve
// aliases: one that no route matches, or the empty substitute for one that was not stored.
func (s *sourceQueue) isOnlyForAliases(m *partition.Message) bool {
	if len(s.c.birthFilters) == 0 || !s.isOwnQueue() || len(m.Group) > 0 {
		return false
	} else if !slices.ContainsFunc(s.c.birthFilters, func(filter string) bool { return topic.Match([]byte(filter), m.Topic) }) {
		return false
	} else if len(m.Payload)+len(m.Props) == 0 {
		return true
	}
	_, routed := appendTopic(nil, s.routes, m.Topic)
	return !routed
}
