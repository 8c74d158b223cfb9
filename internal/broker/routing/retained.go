package routing

import (
	"encoding/binary"
	"hash/fnv"
	"maps"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// Every node has all retained messages, so lookups are local. The publisher's node assigns each
// retained message a version, from the same sequence as connection numbers, and sends it to all
// peers. The highest version wins, regardless of arrival order. The version is stored on disk with
// the message. A version is also stored for a cleared topic, so that a node that was down cannot
// bring back an old value; see tombstones.go. The versions are grouped into buckets by the hash of
// the topic, and each bucket has a digest. When two nodes link, they exchange what differs; see
// retainedsync.go.

const (
	buckets = 256
	// unversioned is the version given to a retained message that was stored without one. Any
	// version from a peer is newer.
	unversioned = 1
)

// retainedVersions holds the version of each retained topic, in buckets by the hash of the topic.
type retainedVersions [buckets]retainedVersionBucket

// retainedVersionBucket holds the versions of some topics, and a digest by which nodes compare
// them.
type retainedVersionBucket struct {
	mu       sync.Mutex
	versions map[string]uint64   // guarded by mu; version by topic, including cleared topics
	cleared  map[string]struct{} // guarded by mu; set of cleared topics
	digest   uint64              // guarded by mu
	// ranked is guarded by mu. It holds the topics' latest results of Rank, while those are higher
	// than their versions.
	ranked map[string]uint64
}

func (r *retainedVersions) bucket(h uint64) *retainedVersionBucket { return &r[h%buckets] }

func hashOf(topic []byte) uint64 {
	h := fnv.New64a()
	_, _ = h.Write(topic)
	return hash(h.Sum64())
}

// Retain implements broker.RetainedVersions.
func (n *PeerNodes) Retain(m *message.Message, connection uint64, version *uint64, set func() error) error {
	h := hashOf(m.Topic)
	k := n.retained.bucket(h)
	k.mu.Lock()
	defer k.mu.Unlock()
	v := *version
	if v == 0 && n.isSuperseded(m, connection, k.versions[string(m.Topic)]) {
		return broker.ErrOlder
	} else if v == 0 {
		v = n.assignVersion(m.Sender, connection, k.highestVersion(m.Topic))
	} else {
		n.connects.observe(v)
		if v <= k.versions[string(m.Topic)] {
			return broker.ErrOlder
		}
	}
	if err := set(); err != nil {
		return err
	}
	if len(m.Payload) == 0 && n.IsOnlyNode() {
		*version = 0
		k.remove(h, string(m.Topic))
		return nil
	}
	*version = v
	k.setVersion(h, m.Topic, v, len(m.Payload) == 0)
	return nil
}

// Rank implements broker.RetainedVersions.
func (n *PeerNodes) Rank(m *message.Message, connection uint64) uint64 {
	if n.IsOnlyNode() {
		return 0
	}
	k := n.retained.bucket(hashOf(m.Topic))
	k.mu.Lock()
	defer k.mu.Unlock()
	if n.isSuperseded(m, connection, k.versions[string(m.Topic)]) {
		return connection // lower than the topic's version, so Retain rejects it
	}
	version := n.assignVersion(m.Sender, connection, k.highestVersion(m.Topic))
	if k.ranked == nil {
		k.ranked = map[string]uint64{}
	}
	k.ranked[string(m.Topic)] = version
	return version
}

// highestVersion returns the version that a topic's next message must exceed. The caller must hold
// the bucket's mutex.
func (b *retainedVersionBucket) highestVersion(topic []byte) uint64 {
	return max(b.versions[string(topic)], b.ranked[string(topic)])
}

// forgetRanks removes the results of Rank below the given version, whose messages were never
// routed. No new version may be lower than the given one.
func (r *retainedVersions) forgetRanks(below uint64) {
	for i := range r {
		k := &r[i]
		k.mu.Lock()
		maps.DeleteFunc(k.ranked, func(_ string, version uint64) bool { return version < below })
		k.mu.Unlock()
	}
}

// Restored implements broker.RetainedVersions.
func (n *PeerNodes) Restored(m *message.Message, version uint64) bool {
	h := hashOf(m.Topic)
	k := n.retained.bucket(h)
	k.mu.Lock()
	defer k.mu.Unlock()
	version = max(version, unversioned)
	if version <= k.versions[string(m.Topic)] {
		return false
	}
	n.connects.observe(version) // keep new versions higher, even if the wall clock was set back
	for old := n.newestRestored.Load(); old < version && !n.newestRestored.CompareAndSwap(old, version); {
		old = n.newestRestored.Load()
	}
	k.setVersion(h, m.Topic, version, len(m.Payload) == 0)
	return true
}

// RetainedVersion implements broker.RetainedVersions.
func (n *PeerNodes) RetainedVersion(topic []byte) uint64 {
	k := n.retained.bucket(hashOf(topic))
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.versions[string(topic)]
}

// Expired implements broker.RetainedVersions.
func (n *PeerNodes) Expired(topic []byte) (version uint64) {
	h := hashOf(topic)
	k := n.retained.bucket(h)
	k.mu.Lock()
	defer k.mu.Unlock()
	version = k.versions[string(topic)]
	if version != 0 {
		k.setVersion(h, topic, version, true)
	}
	return version
}

// setVersion records the version of a topic whose hash is h, and updates the digest. The caller
// must hold the bucket's mutex.
func (b *retainedVersionBucket) setVersion(h uint64, topic []byte, version uint64, cleared bool) {
	if b.versions == nil {
		b.versions, b.cleared = map[string]uint64{}, map[string]struct{}{}
	}
	if old := b.versions[string(topic)]; old != 0 {
		b.digest ^= hash(h ^ old)
	}
	b.digest ^= hash(h ^ version)
	b.versions[string(topic)] = version
	if ranked := b.ranked[string(topic)]; ranked != 0 && ranked <= version {
		delete(b.ranked, string(topic))
	}
	if cleared {
		b.cleared[string(topic)] = struct{}{}
	} else {
		delete(b.cleared, string(topic))
	}
}

// remove removes a topic whose hash is h, and updates the digest. The caller must hold the bucket's
// mutex.
func (b *retainedVersionBucket) remove(h uint64, topic string) {
	if old := b.versions[topic]; old != 0 {
		b.digest ^= hash(h ^ old)
		delete(b.versions, topic)
		delete(b.cleared, topic)
	}
}

// listTopics returns the topics, including cleared ones, that have at least the given version.
func (b *retainedVersionBucket) listTopics(from uint64) (topics []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for topic, version := range b.versions {
		if version >= from {
			topics = append(topics, topic)
		}
	}
	return topics
}

// digest returns the concatenated 8-byte digests of all buckets. Nodes with the same versions have
// the same digests.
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

// sendRetained sends the retained message or tombstone of each given topic in bucket k. It blocks
// while much data for the peer is unsent, and returns false if the link closes meanwhile.
func (n *PeerNodes) sendRetained(s *mesh.Stream, k *retainedVersionBucket, topics []string) bool {
	pause := time.NewTicker(time.Millisecond)
	defer pause.Stop()
	defer s.Flush()
	var b []byte
	for _, topic := range topics {
		m := &message.Message{Topic: []byte(topic), Retain: true}
		k.mu.Lock()
		version, kept := k.versions[topic], n.b.Retained.Get(m.Topic)
		k.mu.Unlock()
		if version == 0 {
			continue // the topic was removed concurrently
		}
		if kept != nil {
			m = kept
		}
		b = appendHead(appendDestination(b[:0], &remoteRecipients{version: version, timestamp: m.Stamp}), m, m.Author, n.b.Now())
		waiting := s.Add(frameRetained, b, m.Topic, m.Props, m.Payload)
		if kept != nil {
			kept.Release()
		}
		for ; waiting > maxUnsent/4; waiting = s.QueuedBytes() {
			s.Flush()
			select {
			case <-s.Ended():
				return false
			case <-pause.C:
			}
		}
	}
	return true
}

// RetainedVersion describes a node's retained message or tombstone for one topic.
type RetainedVersion struct {
	Topic   string
	Version uint64
	Sum     uint64 // checksum of the message; 0 if the topic was cleared
}

// RetainedVersions returns the retained topics in a hash bucket, including cleared topics.
func (n *PeerNodes) RetainedVersions(bucket int) (list []RetainedVersion) {
	k := &n.retained[bucket%buckets]
	k.mu.Lock()
	defer k.mu.Unlock()
	for topic, version := range k.versions {
		e := RetainedVersion{Topic: topic, Version: version}
		if m := n.b.Retained.Get([]byte(topic)); m != nil {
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

// RetainedChecksums returns a checksum of the retained messages in each hash bucket. The checksums
// cover topics and contents, but not versions.
func (n *PeerNodes) RetainedChecksums() []uint64 {
	sums := make([]uint64, buckets)
	for i := range sums {
		for _, e := range n.RetainedVersions(i) {
			if e.Sum != 0 {
				sums[i] ^= hash(hashOf([]byte(e.Topic)) ^ e.Sum)
			}
		}
	}
	return sums
}
