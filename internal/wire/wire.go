// Package wire reads and writes the bytes that are stored or sent between nodes: numbers as
// uvarints, and byte strings with their length in front.
package wire

import (
	"encoding/binary"
	"math"
)

// Decoder takes values off the front of bytes. After the first that is not there, or not as it must
// be, it is bad, nothing is left, and everything reads as zero.
type Decoder struct {
	Rest []byte // not read yet
	Bad  bool
}

// Fail makes the decoder bad.
func (r *Decoder) Fail() { r.Rest, r.Bad = nil, true }

// Check makes it bad unless ok.
func (r *Decoder) Check(ok bool) {
	if !ok {
		r.Fail()
	}
}

// Done tells whether everything was read, and was good.
func (r *Decoder) Done() bool { return !r.Bad && len(r.Rest) == 0 }

// Take reads n bytes, which lie where they were.
func (r *Decoder) Take(n uint64) []byte {
	if n > uint64(len(r.Rest)) {
		r.Fail()
		return nil
	}
	b := r.Rest[:n:n]
	r.Rest = r.Rest[n:]
	return b
}

// Byte reads one.
func (r *Decoder) Byte() byte {
	if b := r.Take(1); b != nil {
		return b[0]
	}
	return 0
}

// Uvarint reads a number.
func (r *Decoder) Uvarint() uint64 {
	v, n := Uvarint(r.Rest)
	if n == 0 {
		r.Fail()
		return 0
	}
	r.Rest = r.Rest[n:]
	return v
}

// Limited reads a number that is not greater than most.
func (r *Decoder) Limited(most uint64) uint64 {
	v := r.Uvarint()
	if v > most {
		r.Fail()
		return 0
	}
	return v
}

// Number reads one that fits an int64.
func (r *Decoder) Number() int64 { return int64(r.Limited(math.MaxInt64)) }

// Count reads the number of things that follow, of at least size bytes each, so that nobody
// reserves room for more than can be there.
func (r *Decoder) Count(size int) int {
	n := r.Uvarint()
	if n > uint64(len(r.Rest)/size) {
		r.Fail()
		return 0
	}
	return int(n)
}

// Bytes reads a length and so many bytes.
func (r *Decoder) Bytes() []byte { return r.Take(r.Uvarint()) }

// Text is Bytes as a copy.
func (r *Decoder) Text() string { return string(r.Bytes()) }

// AppendBytes writes what Bytes and Text read.
func AppendBytes[T ~string | ~[]byte](dst []byte, b T) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(b))), b...)
}

// Uvarint reads an unsigned number of at most ten bytes, seven bits each, the lowest first, which
// binary.AppendUvarint writes. n is 0 when b is too short, the number too large, or when it is
// longer than it need be: one value has one encoding.
func Uvarint(b []byte) (v uint64, n int) {
	if len(b) > 0 && b[0] < 0x80 {
		return uint64(b[0]), 1
	}
	v, n = binary.Uvarint(b)
	if n <= 0 || n > 1 && b[n-1] == 0 {
		return 0, 0
	}
	return v, n
}
