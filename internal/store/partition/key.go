package partition

import "crypto/sha256"

// KeyHash is the hash of a partition key. It is the same on every node and in every version. 0
// means that the message has no key. A collision is harmless: the two keys are ordered as if they
// were one.
type KeyHash uint64

// KeyOf returns the hash of a partition key, or 0 if the key is empty.
func KeyOf(b []byte) KeyHash {
	if len(b) == 0 {
		return 0
	}
	// FNV-1a, followed by the MurmurHash3 finalizer. All bits must be well mixed, because the high
	// bits select the partition and the low bits select the group member.
	h := uint64(14695981039346656037)
	for _, c := range b {
		h = (h ^ uint64(c)) * 1099511628211
	}
	h ^= h >> 33
	h *= 0xff51afd7ed558ccd
	h ^= h >> 33
	h *= 0xc4ceb9fe1a85ec53
	h ^= h >> 33
	return KeyHash(max(h, 1))
}

// Partition returns which of n partitions holds the messages with this key. The key must not be 0;
// the caller chooses the partition for messages without a key.
func (k KeyHash) Partition(n int) int { return int((uint64(k) >> 32) * uint64(n) >> 32) }

// DedupID is the hash of a message's dedup-id property. The zero value means that the message has
// none.
type DedupID [16]byte

// DedupOf hashes a publisher's deduplication ID. It returns the zero value for an empty ID. The
// hash is cryptographic, so that one publisher cannot forge a collision with another's ID.
func DedupOf(id []byte) DedupID {
	if len(id) == 0 {
		return DedupID{}
	}
	sum := sha256.Sum256(id)
	return DedupID(sum[:16])
}
