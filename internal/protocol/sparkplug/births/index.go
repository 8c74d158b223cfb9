package births

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"math"
	"slices"
	"sort"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// Limits of an Index, in bytes.
const (
	// MaxBytes limits the certificates that are current or that a stored message may need.
	MaxBytes = 32 << 20
	// maxReplacedBytes limits the other certificates, which only a redriven message can need.
	maxReplacedBytes = 4 << 20
	// trimInterval is the size of the certificates that are added before the limits are enforced
	// again.
	trimInterval = 2 << 20
	overhead     = 512 // estimated memory per certificate, in addition to its topic and payload
)

// Index holds the birth certificates of a sequence of messages, each with the range of offsets that
// it applies to. Because the ranges are explicit, evicting a certificate can make an alias unknown,
// but never makes an older certificate apply.
//
// The state depends only on the calls to its methods, so replicas agree on it. The zero value is
// empty. An Index is not safe for concurrent use.
type Index struct {
	all   []*certificate // in ascending order of offsets
	added int            // bytes added since the last trim

	// These fields are derived from all.
	bytes   int
	byTopic map[Topic][]*certificate // in ascending order of offsets
	// current holds, by the topic of an edge node's births, the topics that have a certificate
	// without an end.
	current map[Topic][]Topic
}

// certificate is a birth certificate that applies to the offsets [offset, until).
type certificate struct {
	topic         Topic
	offset, until uint64
	payload       []byte
	size          int
}

const noEnd = math.MaxUint64

// Add records a birth certificate, and copies its payload. Its offset must be above those of all
// earlier calls. oldest is the lowest offset of any message that is still stored.
func (x *Index) Add(name string, payload []byte, offset, oldest uint64) {
	t, ok := ParseTopic(name)
	if !ok || !t.IsBirth() {
		return
	}
	if t.Device == "" {
		for _, ended := range x.current[t] {
			x.end(ended, offset)
		}
		delete(x.current, t)
	}
	c := &certificate{t, offset, noEnd, bytes.Clone(payload), overhead + len(name) + len(payload)}
	x.insert(c)
	x.added += c.size
	if x.added >= trimInterval {
		x.trim(oldest)
	}
}

// end ends the current certificate of a topic, and reports whether there was one.
func (x *Index) end(t Topic, offset uint64) bool {
	list := x.byTopic[t]
	if len(list) == 0 || list[len(list)-1].until != noEnd {
		return false
	}
	list[len(list)-1].until = offset
	return true
}

// insert appends c, which replaces the current certificate of its topic.
func (x *Index) insert(c *certificate) {
	if x.byTopic == nil {
		x.byTopic, x.current = map[Topic][]*certificate{}, map[Topic][]Topic{}
	}
	if node := c.topic.NodeBirth(); !x.end(c.topic, c.offset) && c.until == noEnd {
		x.current[node] = append(x.current[node], c.topic)
	}
	x.all, x.byTopic[c.topic], x.bytes = append(x.all, c), append(x.byTopic[c.topic], c), x.bytes+c.size
}

// EndAll ends all current certificates at the given offset. Call it if certificates may be missing
// from the sequence from there on.
func (x *Index) EndAll(offset uint64) {
	for _, c := range x.all {
		c.until = min(c.until, offset)
	}
	clear(x.current)
}

// Find returns the birth certificate that applies to the message with the given topic and offset,
// and the certificate's own offset. The payload is never modified, and the caller must not modify
// it either.
func (x *Index) Find(t Topic, offset uint64) (payload []byte, at uint64, ok bool) {
	list := x.byTopic[t.Birth()]
	i := sort.Search(len(list), func(i int) bool { return list[i].offset > offset })
	if i == 0 || list[i-1].until <= offset {
		return nil, 0, false
	}
	return list[i-1].payload, list[i-1].offset, true
}

// Bytes returns the approximate memory that the certificates use.
func (x *Index) Bytes() int { return x.bytes }

// trim enforces the limits.
func (x *Index) trim(oldest uint64) {
	var needed, replaced []*certificate
	for _, c := range x.all {
		if c.until > oldest {
			needed = append(needed, c)
		} else {
			replaced = append(replaced, c)
		}
	}
	kept := append(selectFairly(needed, MaxBytes), selectFairly(replaced, maxReplacedBytes)...)
	x.added = 0
	if len(kept) == len(x.all) {
		return
	}
	slices.SortFunc(kept, func(a, b *certificate) int { return cmp.Compare(a.offset, b.offset) })
	*x = Index{}
	for _, c := range kept {
		x.insert(c)
	}
}

// selectFairly returns the certificates to keep within limit bytes, and reorders list. It evicts
// from the tenant that uses the most, there from the edge node that uses the most, and there the
// certificates that were replaced first.
func selectFairly(list []*certificate, limit int) []*certificate {
	total := 0
	for _, c := range list {
		total += c.size
	}
	if total <= limit {
		return list
	}
	slices.SortFunc(list, func(a, b *certificate) int {
		return cmp.Or(cmp.Compare(b.until, a.until), cmp.Compare(b.offset, a.offset))
	})
	sortByShare(list, Topic.NodeBirth)
	sortByShare(list, func(t Topic) tenant.ID { return t.Tenant })
	for total > limit {
		total, list = total-list[len(list)-1].size, list[:len(list)-1]
	}
	return list
}

// sortByShare sorts certificates by the bytes that their owner uses up to and including them.
func sortByShare[K comparable](list []*certificate, ownerOf func(Topic) K) {
	type ranked struct {
		*certificate
		share, place int
	}
	used, all := map[K]int{}, make([]ranked, len(list))
	for i, c := range list {
		owner := ownerOf(c.topic)
		used[owner] += c.size
		all[i] = ranked{c, used[owner], i}
	}
	slices.SortFunc(all, func(a, b ranked) int { return cmp.Or(a.share-b.share, a.place-b.place) })
	for i := range all {
		list[i] = all[i].certificate
	}
}

// Append appends the encoded state to dst, as specified in docs/internals/format-queue.md.
func (x *Index) Append(dst []byte) []byte {
	dst = binary.AppendUvarint(binary.AppendUvarint(dst, uint64(x.added)), uint64(len(x.all)))
	for _, c := range x.all {
		length := c.until - c.offset
		if c.until == noEnd {
			length = 0
		}
		dst = binary.AppendUvarint(binary.AppendUvarint(dst, c.offset), length)
		dst = wire.AppendBytes(wire.AppendBytes(dst, c.topic.String()), c.payload)
	}
	return dst
}

// Decode reads the output of Append into an empty Index. end is the offset of the next message.
// Decode fails d if the data is invalid.
func (x *Index) Decode(d *wire.Decoder, end uint64) {
	x.added = int(d.Limited(trimInterval - 1))
	for n, next := d.Count(4), uint64(0); n > 0 && !d.Bad; n-- {
		c := &certificate{offset: d.Limited(end), until: noEnd}
		if length := d.Limited(end - c.offset); length > 0 {
			c.until = c.offset + length
		}
		name := d.Text()
		c.topic, _ = ParseTopic(name)
		c.payload = bytes.Clone(d.Bytes())
		c.size = overhead + len(name) + len(c.payload)
		earlier := x.byTopic[c.topic]
		d.Check(c.topic.IsBirth() && next <= c.offset && c.offset < end && (earlier == nil || earlier[len(earlier)-1].until <= c.offset))
		x.insert(c)
		next = c.offset + 1
	}
}
