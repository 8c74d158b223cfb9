package session

import (
	"bytes"
	"encoding/binary"
	"math/bits"

	"github.com/millrace-mq/millrace/mqtt"
)

// topicAliases holds the inbound and outbound topic aliases of one connection (3.3.2.3.4).
type topicAliases struct {
	in [][]byte // in[n-1] is the topic of inbound alias n; grown on demand

	// out is a set-associative cache of outbound aliases. A topic's hash selects one set of
	// aliasWays entries. If that set has a free entry, the topic gets it immediately. If the set is
	// full, the topic evicts an entry only if the previous miss in that set was for the same topic.
	// This keeps one-off topics from evicting frequent ones.
	out    []topicAliasEntry
	outMax uint16
	clock  uint32 // incremented on each lookup, for LRU eviction
}

type topicAliasEntry struct {
	topic []byte // nil if the entry is free
	hash  uint32
	used  uint32 // value of topicAliases.clock at the last use
	// Hash of the last topic that was not found in this cache set. Only the first entry of a set
	// uses it.
	next uint32
}

const (
	aliasWays = 4
	// minAliasTopicLen is the minimum length of a topic that is assigned an alias. The Topic Alias
	// property itself takes three bytes.
	minAliasTopicLen = 5
	// aliasGrowth is the most bytes that a Topic Alias can add to a PUBLISH: three for the
	// property, and one each for the property length and the remaining length.
	aliasGrowth = 5
)

var (
	errAliasRange   = newMQTTError(mqtt.TopicAliasInvalid, "topic alias is zero or exceeds Topic Alias Maximum")
	errAliasUnknown = newMQTTError(mqtt.ProtocolError, "topic alias has not been mapped to a topic")
)

// ResolveAlias sets the topic of an inbound PUBLISH from its alias, or records a new alias. The
// codec has already checked that the packet has a topic or an alias. Publish calls it too; a
// repeated call has no effect.
func (s *Session) ResolveAlias(p *mqtt.Publish) error {
	if s.version != mqtt.V5 || !p.Properties.Has.Contains(mqtt.PropTopicAlias) {
		return nil
	}
	n := p.Properties.TopicAlias
	if n == 0 || n > s.limits.TopicAliasMaximum {
		return errAliasRange // [MQTT-3.3.2-8], [MQTT-3.3.2-9]
	}
	r := s.mutableRare()
	if r.aliases == nil {
		r.aliases = new(topicAliases)
	}
	a := r.aliases
	if len(p.Topic) == 0 {
		if int(n) > len(a.in) || a.in[n-1] == nil {
			return errAliasUnknown // 3.3.4: a Protocol Error
		}
		p.Topic = a.in[n-1]
		return nil
	}
	for int(n) > len(a.in) {
		a.in = append(a.in, nil)
	}
	// Do not overwrite the old topic in place: a message from the current event loop turn may still
	// refer to it.
	if !bytes.Equal(a.in[n-1], p.Topic) {
		a.in[n-1] = bytes.Clone(p.Topic)
	}
	return nil
}

// assign returns the outbound alias for topic, or 0 for none. The second result reports whether the
// client already knows the alias, in which case the PUBLISH can omit the topic.
func (a *topicAliases) assign(topic []byte) (n uint16, known bool) {
	if a == nil || a.outMax == 0 || len(topic) < minAliasTopicLen {
		return 0, false
	}
	ways := min(aliasWays, int(a.outMax))
	if a.out == nil {
		a.out = make([]topicAliasEntry, int(a.outMax)/ways*ways)
	}
	h := hash(topic)
	set := int(h>>8) % (len(a.out) / ways) * ways
	a.clock++
	victim := set
	for i := set; i < set+ways; i++ {
		e := &a.out[i]
		if e.topic != nil && e.hash == h && bytes.Equal(e.topic, topic) {
			e.used = a.clock
			return uint16(i + 1), true
		}
		if e.topic == nil || a.out[victim].topic != nil && a.clock-e.used > a.clock-a.out[victim].used {
			victim = i
		}
	}
	e := &a.out[victim]
	first := &a.out[set]
	if e.topic != nil && first.next != h {
		first.next = h
		return 0, false
	}
	e.topic, e.hash, e.used = append(e.topic[:0], topic...), h, a.clock
	return uint16(victim + 1), false
}

// hash hashes b eight bytes at a time. It is unseeded so that runs are reproducible. Collisions are
// harmless: at worst, the colliding topics get no alias.
func hash(b []byte) uint32 {
	const k = 0x9E3779B97F4A7C15
	h := uint64(len(b)) * k
	for ; len(b) >= 8; b = b[8:] {
		hi, lo := bits.Mul64(h^binary.LittleEndian.Uint64(b), k)
		h = hi ^ lo
	}
	var tail uint64
	for i, c := range b {
		tail |= uint64(c) << (8 * i)
	}
	hi, lo := bits.Mul64(h^tail, k)
	return uint32(hi ^ lo)
}

// dropAliases discards the topic aliases of the connection.
func (s *Session) dropAliases() {
	if s.rare != nil {
		s.rare.aliases = nil
	}
}

// AliasBytes returns the total size of the topics of the connection's aliases.
func (s *Session) AliasBytes() (size int) {
	a := s.readRare().aliases
	if a == nil {
		return 0
	}
	for _, name := range a.in {
		size += len(name)
	}
	for i := range a.out {
		size += cap(a.out[i].topic)
	}
	return size
}
