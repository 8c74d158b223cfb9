package sessionstore

import "encoding/binary"

// Shards is the number of session shards. It is part of the on-disk format.
const Shards = 64

// formatKey is the key under which the store's format version is saved.
var formatKey = []byte{0xFF, 'V'}

// formatVersion is the format version that this package reads and writes.
const formatVersion = 2

// Key kinds. A key starts with the shard number, followed by one of these bytes.
const (
	kindApplied  = 'A' // last applied log index, highest session or message number
	kindCopy     = 'B' // copy number, chunk number -> chunk of the shard's copy of a blob
	kindEager    = 'E' // session number of a session that is loaded when its shard opens
	kindFilter   = 'F' // filter without a wildcard, 0, session number
	kindWildcard = 'G' // filter with a wildcard, 0, session number
	kindHold     = 'H' // number of a copy that further messages may refer to
	kindClient   = 'I' // client identifier, 0, session number
	kindLane     = 'L' // outbox lane -> last sequence number used in it
	kindMessage  = 'M' // message number -> message shared by several sessions
	kindOutbox   = 'O' // outbox lane, sequence number -> QoS 2 message that is being routed
	kindRetained = 'R' // topic -> retained message
	kindSession  = 'S' // session number, part, ... -> see the parts below
	kindOrigin   = 'W' // source shard, outbox lane -> last sequence number seen by this shard
	kindWill     = 'X' // slot in RecentNumbers -> position and number of a will seen by this shard
)

// Parts of a session, in key order.
const (
	partHead     = 1 + iota // session header: client ID, expiry and will message
	partFilter              // filter -> subscription options
	partReceived            // packet ID of an inbound QoS 2 message
	partAssigned            // message number -> packet ID and QoS 2 delivery state
	partItem                // message number -> delivery options and the message
)

// filterLimit is the maximum length of an MQTT topic filter in bytes.
const filterLimit = 1<<16 - 1

func keyOf(shard int, kind byte) []byte { return []byte{byte(shard), kind} }

// appendNumber appends n in big-endian form, so that keys sort in numeric order.
func appendNumber(dst []byte, n uint64) []byte { return binary.BigEndian.AppendUint64(dst, n) }

func appendSessionKey(dst []byte, shard int, session uint64, part byte) []byte {
	dst = append(dst, byte(shard), kindSession)
	dst = appendNumber(dst, session)
	return append(dst, part)
}

// ShardOf returns the shard of a client identifier. The hash, FNV-1a folded to 6 bits, is part of
// the on-disk format.
func ShardOf[T ~string | ~[]byte](name T) int { return int(hashOf(name) % Shards) }

// topicShards is the number of shards, starting at shard 0, that hold retained messages. It is part
// of the on-disk format.
//
// It is lower than Shards because a proposal costs about the same for one message as for fifty.
// With fewer shards, more of a publisher's in-flight messages share a proposal: 16 shards need a
// quarter of the Raft work that 64 would need. Sixteen shards are still enough to spread over the
// nodes of a cluster.
const topicShards = 16

// TopicShard returns the shard that holds the retained message of a topic.
func TopicShard[T ~string | ~[]byte](topic T) int { return int(hashOf(topic) % topicShards) }

func hashOf[T ~string | ~[]byte](name T) uint64 {
	h := uint64(14695981039346656037)
	for i := range len(name) {
		h = (h ^ uint64(name[i])) * 1099511628211
	}
	h ^= h >> 32
	return h ^ h>>16 ^ h>>8
}
