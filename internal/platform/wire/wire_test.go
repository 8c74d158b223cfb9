package wire

import (
	"encoding/binary"
	"math"
	"testing"
)

func TestRoundTrip(t *testing.T) {
	b := AppendBytes(binary.AppendUvarint([]byte{9}, math.MaxUint64), "text")
	b = append(binary.AppendUvarint(b, 300), 2, 7, 8)
	r := Decoder{Rest: b}
	if r.Byte() != 9 || r.Uvarint() != math.MaxUint64 || r.Text() != "text" || r.Number() != 300 || r.Done() || r.Count(1) != 2 || string(r.Take(2)) != "\a\b" || !r.Done() {
		t.Errorf("%+v is left", r)
	}
}

// After an invalid value, all further reads fail.
func TestDecodeErrorIsSticky(t *testing.T) {
	for what, read := range map[string]func(r *Decoder){
		"too short":    func(r *Decoder) { r.Take(5) },
		"a long form":  func(r *Decoder) { r.Rest[0], r.Rest[1] = 0x81, 0; r.Uvarint() },
		"too large":    func(r *Decoder) { r.Limited(1) },
		"too many":     func(r *Decoder) { r.Count(2) },
		"too long":     func(r *Decoder) { r.Rest[0] = 4; r.Bytes() },
		"refused":      func(r *Decoder) { r.Check(false) },
		"not a number": func(r *Decoder) { copy(r.Rest, "\xff\xff\xff\xff"); r.Uvarint() },
	} {
		r := Decoder{Rest: []byte{2, 3, 4, 5}}
		if read(&r); !r.Bad || r.Byte() != 0 || r.Uvarint() != 0 || r.Bytes() != nil || r.Done() {
			t.Errorf("%s: %+v", what, r)
		}
	}
}
