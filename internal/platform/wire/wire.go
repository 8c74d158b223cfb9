// Package wire encodes and decodes the primitives of on-disk and inter-node formats: uvarints and
// length-prefixed byte strings.
package wire

import (
	"encoding/binary"
	"math"
)

// Decoder reads values from the front of a byte slice. Errors are sticky: after the first missing
// or invalid value, Bad is true, Rest is empty and all reads return zero values.
type Decoder struct {
	Rest []byte // unread input
	Bad  bool
}

// Fail marks the input as invalid and discards the rest of it.
func (d *Decoder) Fail() { d.Rest, d.Bad = nil, true }

// Check calls Fail if ok is false.
func (d *Decoder) Check(ok bool) {
	if !ok {
		d.Fail()
	}
}

// Done reports whether the whole input was read without an error.
func (d *Decoder) Done() bool { return !d.Bad && len(d.Rest) == 0 }

// Take reads n bytes. The result aliases the input.
func (d *Decoder) Take(n uint64) []byte {
	if n > uint64(len(d.Rest)) {
		d.Fail()
		return nil
	}
	b := d.Rest[:n:n]
	d.Rest = d.Rest[n:]
	return b
}

// Byte reads one byte.
func (d *Decoder) Byte() byte {
	if b := d.Take(1); b != nil {
		return b[0]
	}
	return 0
}

// Uvarint reads an unsigned varint.
func (d *Decoder) Uvarint() uint64 {
	v, n := Uvarint(d.Rest)
	if n == 0 {
		d.Fail()
		return 0
	}
	d.Rest = d.Rest[n:]
	return v
}

// Limited reads a uvarint, and fails if the value exceeds the given maximum.
func (d *Decoder) Limited(limit uint64) uint64 {
	v := d.Uvarint()
	if v > limit {
		d.Fail()
		return 0
	}
	return v
}

// Number reads a uvarint, and fails if it does not fit in an int64.
func (d *Decoder) Number() int64 { return int64(d.Limited(math.MaxInt64)) }

// Count reads the number of elements that follow, each of which takes at least size bytes. It fails
// if the remaining input is too short for them, so the result is safe to use for an allocation.
func (d *Decoder) Count(size int) int {
	n := d.Uvarint()
	if n > uint64(len(d.Rest)/size) {
		d.Fail()
		return 0
	}
	return int(n)
}

// Bytes reads a length-prefixed byte string. The result aliases the input.
func (d *Decoder) Bytes() []byte { return d.Take(d.Uvarint()) }

// Text reads a length-prefixed byte string and returns a copy as a string.
func (d *Decoder) Text() string { return string(d.Bytes()) }

// AppendBytes appends b to dst with a length prefix, in the format that Decoder.Bytes and
// Decoder.Text read.
func AppendBytes[T ~string | ~[]byte](dst []byte, b T) []byte {
	return append(binary.AppendUvarint(dst, uint64(len(b))), b...)
}

// Uvarint decodes a value written by binary.AppendUvarint, and returns it with the number of bytes
// read. n is 0 if b is too short, the value overflows 64 bits, or the encoding is not minimal. Each
// value therefore has exactly one valid encoding.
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
