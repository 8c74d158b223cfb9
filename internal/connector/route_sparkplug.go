package connector

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/config/transform"
	"github.com/millrace-mq/millrace/internal/connector/driver"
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
//
// A small message must not cause much work. A certificate that is costly to decode is therefore
// decoded only once while it applies. If it does not fit in the cache, its aliases are unknown.
type birthCache struct {
	cheap      map[uint64]sparkplug.Birth
	cheapBytes int
	costly     map[uint64]*costlyBirth
}

// costlyBirth is a certificate whose decoding exceeds maxCheapWork.
type costlyBirth struct {
	topic births.Topic
	birth sparkplug.Birth // zero if the certificate is invalid or was evicted
}

// Limits of a birthCache, in bytes.
const (
	maxCheapWork   = 256 << 10 // see sparkplug.Decoder.Work; about 1,500 metrics
	maxCheapBytes  = 16 << 20  // above this size, arbitrary cheap entries are evicted
	maxCostlyBytes = 32 << 20  // above this size, the largest costly entry is evicted
)

// birthLookup has the contract of births.Index.Find.
type birthLookup func(t births.Topic, offset uint64) (payload []byte, at uint64, ok bool)

// findBirth returns the declarations of the birth certificate that preceded m, whose topic is t.
func (ps *partitionSender) findBirth(t births.Topic, m *outgoingMessage) sparkplug.Birth {
	if m.isSynced || m.Arrival != 0 && !m.hasFirstOffset {
		return sparkplug.Birth{} // the position at which m first arrived is unknown
	}
	offset := m.Offset
	if m.Arrival != 0 {
		offset = m.firstOffset
	}
	return ps.births.find(t, offset, ps.p.FindBirth)
}

// find returns the declarations that apply to the message with the given topic and offset.
func (c *birthCache) find(t births.Topic, offset uint64, lookUp birthLookup) (birth sparkplug.Birth) {
	payload, at, ok := lookUp(t, offset)
	if !ok {
		return birth
	}
	birth, ok = c.cheap[at]
	if ok {
		return birth
	} else if e := c.costly[at]; e != nil {
		return e.birth
	}
	var d sparkplug.Decoder
	if p, err := d.Decode(payload, birth); err == nil {
		birth = p.Birth()
	}
	if c.cheap == nil {
		c.cheap, c.costly = map[uint64]sparkplug.Birth{}, map[uint64]*costlyBirth{}
	}
	if len(payload)+d.Work() <= maxCheapWork {
		c.addCheap(at, birth)
		return birth
	}
	e := &costlyBirth{t, birth}
	c.costly[at] = e
	c.trimCostly(e, offset, lookUp)
	return e.birth
}

func (c *birthCache) addCheap(at uint64, birth sparkplug.Birth) {
	const entryBytes = 256
	for other, evicted := range c.cheap {
		if c.cheapBytes <= maxCheapBytes {
			break
		}
		c.cheapBytes -= entryBytes + evicted.Size()
		delete(c.cheap, other)
	}
	c.cheap[at], c.cheapBytes = birth, c.cheapBytes+entryBytes+birth.Size()
}

// trimCostly enforces maxCostlyBytes after an entry was added for the message at the given offset.
// It removes the certificates that have ended, so the index also limits the number of entries.
func (c *birthCache) trimCostly(added *costlyBirth, offset uint64, lookUp birthLookup) {
	total, largest := 0, added
	for at, e := range c.costly {
		// A redriven message can precede certificates that are current.
		if _, current, ok := lookUp(e.topic, max(at, offset)); !ok || current != at {
			delete(c.costly, at)
		} else {
			total += e.birth.Size()
			if e.birth.Size() > largest.birth.Size() {
				largest = e
			}
		}
	}
	if total > maxCostlyBytes {
		largest.birth = sparkplug.Birth{} // frees at least as much as was added
	}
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
	_, routed := driver.AppendTopic(nil, s.routes, m.Topic)
	return !routed
}
