package routing

import (
	"encoding/binary"
	"hash/fnv"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/message"
)

// Every node has all retained messages, so that looking them up asks nobody. Whoever publishes one
// gives it a version, a number as that of a connection, and tells all: the highest wins, in
// whatever order they come. It is on disk with the message, and so is that of a topic that was
// cleared, so that no old value comes back from a node that was away; see tombstones.go. When nodes
// are linked they compare digests, and send each other what is in the buckets that differ.

const (
	buckets = 256
	// unversioned is the version of what the disk has without one: whatever another node has is
	// newer.
	unversioned = 1
)

// retainedVersions holds the version of each retained topic, in buckets by the hash of the topic.
type retainedVersions [buckets]retainedVersionBucket

// retainedVersionBucket holds the versions of some topics, and a digest by which nodes compare
// them.
type retainedVersionBucket struct {
	mu      sync.Mutex
	of      map[string]uint64   // guarded by mu: by topic, also of those that were cleared
	cleared map[string]struct{} // guarded by mu: these
	digest  uint64              // guarded by mu
}

func (r *retainedVersions) bucket(h uint64) *retainedVersionBucket { return &r[h%buckets] }

func hashOf(topic []byte) uint64 {
	h := fnv.New64a()
	_, _ = h.Write(topic)
	return hash(h.Sum64())
}

// Retain implements broker.Peers.
func (n *PeerNodes) Retain(m *message.Message, version *uint64, set func() error) error {
	h := hashOf(m.Topic)
	k := n.retained.bucket(h)
	k.mu.Lock()
	defer k.mu.Unlock()
	v := *version
	if v == 0 {
		v = n.connects.next(n.self)
	} else if n.connects.observe(v); v <= k.of[string(m.Topic)] {
		return broker.ErrOlder
	}
	if err := set(); err != nil {
		return err
	}
	if len(m.Payload) == 0 && n.alone() {
		*version = 0
		k.forget(h, string(m.Topic))
		return nil
	}
	*version = v
	k.note(h, m.Topic, v, len(m.Payload) == 0)
	return nil
}

// Restored implements broker.Peers.
func (n *PeerNodes) Restored(m *message.Message, version uint64) bool {
	h := hashOf(m.Topic)
	k := n.retained.bucket(h)
	k.mu.Lock()
	defer k.mu.Unlock()
	if version = max(version, unversioned); version <= k.of[string(m.Topic)] {
		return false
	}
	n.connects.observe(version) // the date may have been set back
	k.note(h, m.Topic, version, len(m.Payload) == 0)
	return true
}

// Expired implements broker.Peers.
func (n *PeerNodes) Expired(topic []byte) (version uint64) {
	h := hashOf(topic)
	k := n.retained.bucket(h)
	k.mu.Lock()
	defer k.mu.Unlock()
	if version = k.of[string(topic)]; version != 0 {
		k.note(h, topic, version, true)
	}
	return version
}

// note gives a topic its version. The caller holds k.mu.
func (k *retainedVersionBucket) note(h uint64, topic []byte, version uint64, cleared bool) {
	if k.of == nil {
		k.of, k.cleared = map[string]uint64{}, map[string]struct{}{}
	}
	if old := k.of[string(topic)]; old != 0 {
		k.digest ^= hash(h ^ old)
	}
	k.digest ^= hash(h ^ version)
	k.of[string(topic)] = version
	if cleared {
		k.cleared[string(topic)] = struct{}{}
	} else {
		delete(k.cleared, string(topic))
	}
}

// forget takes a topic out. The caller holds k.mu.
func (k *retainedVersionBucket) forget(h uint64, topic string) {
	if old := k.of[topic]; old != 0 {
		k.digest ^= hash(h ^ old)
		delete(k.of, topic)
		delete(k.cleared, topic)
	}
}

// digest is 8 bytes for each bucket, alike for the same versions.
func (r *retainedVersions) digest() []byte {
	b := make([]byte, 0, 8*buckets)
	for i := range r {
		k := &r[i]
		k.mu.Lock()
		b = binary.LittleEndian.AppendUint64(b, k.digest)
		k.mu.Unlock()
	}
	return b
}

// compare hears another node's digest, and sends it what it may lack.
func (n *PeerNodes) compare(o *peerNode, r *frameReader) {
	theirs, mine := r.Take(8*buckets), n.retained.digest()
	var differ []int
	for i := range len(theirs) / 8 {
		if [8]byte(theirs[8*i:]) != [8]byte(mine[8*i:]) {
			differ = append(differ, i)
		}
	}
	if s := o.out.current(); s != nil {
		go n.complete(s, differ) // ends with the link
	}
}

// complete sends all that is retained in some buckets.
func (n *PeerNodes) complete(s *cluster.Stream, which []int) {
	for _, i := range which {
		k := &n.retained[i]
		k.mu.Lock()
		topics := slices.Collect(maps.Keys(k.of))
		k.mu.Unlock()
		if !n.resend(s, k, topics) {
			return
		}
	}
	s.Add(frameComplete)
	s.Flush()
}

// resend sends what is retained for some topics of a bucket, or that they were cleared, as fast as
// the node takes it; false: the link has ended.
func (n *PeerNodes) resend(s *cluster.Stream, k *retainedVersionBucket, topics []string) bool {
	pause := time.NewTicker(time.Millisecond)
	defer pause.Stop()
	var b []byte
	for _, topic := range topics {
		m := &message.Message{Topic: []byte(topic), Retain: true}
		k.mu.Lock()
		version, kept := k.of[topic], n.b.Retained(m.Topic)
		k.mu.Unlock()
		if version == 0 {
			continue // it was forgotten just now
		}
		if kept != nil {
			m = kept
		}
		b = appendHead(appendDestination(b[:0], &remoteRecipients{version: version}), m, m.Author, n.b.Now())
		waiting := s.Add(frameRetained, b, m.Topic, m.Props, m.Payload)
		if kept != nil {
			kept.Release()
		}
		for s.Flush(); waiting > maxUnsent/4; waiting = s.Waiting() {
			select {
			case <-s.Ended():
				return false
			case <-pause.C:
			}
		}
	}
	return true
}

// RetainedVersion is what a node retains for a topic, or that it was cleared.
type RetainedVersion struct {
	Topic   string
	Version uint64
	Sum     uint64 // of the message; 0: there is none
}

// Kept gives what is retained in a bucket.
func (n *PeerNodes) Kept(bucket int) (list []RetainedVersion) {
	k := &n.retained[bucket%buckets]
	k.mu.Lock()
	defer k.mu.Unlock()
	for topic, version := range k.of {
		e := RetainedVersion{Topic: topic, Version: version}
		if m := n.b.Retained([]byte(topic)); m != nil {
			h := fnv.New64a()
			for _, part := range [][]byte{{m.QoS, byte(len(m.Props))}, m.Props, m.Payload} {
				_, _ = h.Write(part)
			}
			e.Sum = h.Sum64() | 1
			m.Release()
		}
		list = append(list, e)
	}
	return list
}

// Sums gives a digest of the messages in each bucket, whatever their versions.
func (n *PeerNodes) Sums() []uint64 {
	sums := make([]uint64, buckets)
	for i := range sums {
		for _, e := range n.Kept(i) {
			if e.Sum != 0 {
				sums[i] ^= hash(hashOf([]byte(e.Topic)) ^ e.Sum)
			}
		}
	}
	return sums
}
