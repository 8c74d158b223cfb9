package retained

import (
	"cmp"
	"encoding/binary"
	"math/bits"
)

// compare orders topics level by level. It compares bytes, except that '/' sorts as 0, a byte that
// no topic contains. A topic t is therefore followed directly by its descendants, which range from
// t+"/" up to but excluding t+"\x01".
func compare[A, B []byte | string](a A, b B) int {
	n := min(len(a), len(b))
	i := 0
	for ; i+8 <= n; i += 8 {
		if x := word(a[i:]) ^ word(b[i:]); x != 0 {
			i += bits.TrailingZeros64(x) / 8
			return cmp.Compare(rank(a[i]), rank(b[i]))
		}
	}
	for ; i < n; i++ {
		if a[i] != b[i] {
			return cmp.Compare(rank(a[i]), rank(b[i]))
		}
	}
	return cmp.Compare(len(a), len(b))
}

// rank returns the sort value of a byte.
func rank(c byte) byte {
	if c == '/' {
		return 0
	}
	return c
}

// word returns the first eight bytes of s as a little-endian integer.
func word[T []byte | string](s T) uint64 {
	_ = s[7]
	return uint64(s[0]) | uint64(s[1])<<8 | uint64(s[2])<<16 | uint64(s[3])<<24 |
		uint64(s[4])<<32 | uint64(s[5])<<40 | uint64(s[6])<<48 | uint64(s[7])<<56
}

// packedTopicPrefix is a short comparison key for a topic, called its head; see btree. It consists
// of eight bytes of the topic, each converted by the function rank, packed into an integer. If two
// heads differ, they compare in the same order as their topics.
type packedTopicPrefix uint64

// headOf packs the eight bytes of topic that start at offset skip into a comparison key, padded
// with zeros.
func headOf[T []byte | string](topic T, skip int) packedTopicPrefix {
	var w uint64
	switch rest := topic[min(skip, len(topic)):]; {
	case len(rest) >= 8:
		w = bits.ReverseBytes64(word(rest))
	default:
		var padded [8]byte
		copy(padded[:], rest)
		w = binary.BigEndian.Uint64(padded[:])
	}
	const ones, low = 0x0101010101010101, 0x7f7f7f7f7f7f7f7f
	x := w ^ ones*'/'
	other := (x&low + low | x) &^ low // the top bit of each byte that is not '/'
	return packedTopicPrefix(w & (other >> 7 * 0xff))
}
