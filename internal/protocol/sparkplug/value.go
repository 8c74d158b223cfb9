package sparkplug

import (
	"fmt"
	"math"
	"strings"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

// typeNames maps data type numbers to their names (6.4.16).
var typeNames = []string{
	"", "Int8", "Int16", "Int32", "Int64", "UInt8", "UInt16", "UInt32", "UInt64", "Float", "Double", "Boolean", "String", "DateTime",
	"Text", "UUID", "DataSet", "Bytes", "File", "Template", "PropertySet", "PropertySetList",
	"Int8Array", "Int16Array", "Int32Array", "Int64Array", "UInt8Array", "UInt16Array", "UInt32Array", "UInt64Array",
	"FloatArray", "DoubleArray", "BooleanArray", "StringArray", "DateTimeArray",
}

const (
	typeInt8, typeInt16, typeInt32, typeInt64 = 1, 2, 3, 4
	typeFloat, typeDouble                     = 9, 10
	typeBoolean, typeString, typeDateTime     = 11, 12, 13
	// arrayTypeOffset is the difference between the type number of an array and that of its
	// elements.
	arrayTypeOffset = 21
)

// widths maps an element type to its size in an array, in bytes.
var widths = map[uint64]int{1: 1, 2: 2, 3: 4, 4: 8, 5: 1, 6: 2, 7: 4, 8: 8, typeFloat: 4, typeDouble: 8, typeDateTime: 8}

// scalar decodes f, which is one of the six scalar value fields: two integer fields, then float,
// double, boolean and string. These fields have consecutive field numbers, starting at the value of
// the parameter first. The two integer fields are treated alike, because encoders disagree on which
// one to use for a given type.
func scalar(kind uint64, f protobufField, first protowire.Number) any {
	switch f.number - first {
	case 0, 1:
		return number(kind, f.bits)
	case 2:
		return number(typeFloat, f.bits)
	case 3:
		return number(typeDouble, f.bits)
	case 4:
		return f.bits != 0
	case 5:
		return string(f.bytes)
	}
	return nil
}

// number converts bits to a value of the given data type. Signed integers are sent as unsigned, and
// encoders differ in how far they extend the sign. Values that JSON cannot represent exactly
// get a type that is encoded as a string.
func number(kind, bits uint64) any {
	const exact = 1 << 53
	switch kind {
	case typeInt8, typeInt16, typeInt32, typeInt64:
		unused := 64 - 8*widths[kind]
		n := int64(bits<<unused) >> unused
		if n < -exact || n > exact {
			return wideInt(n)
		}
		return n
	case typeFloat:
		return finite(math.Float32frombits(uint32(bits)))
	case typeDouble:
		return finite(math.Float64frombits(bits))
	case typeDateTime:
		return dateTime(bits)
	}
	if bits > exact {
		return wideUint(bits)
	}
	return bits
}

// These values are encoded as strings in JSON.
type (
	wideInt  int64
	wideUint uint64
	dateTime uint64 // Unix milliseconds
)

// MarshalText implements encoding.TextMarshaler.
func (n wideInt) MarshalText() ([]byte, error) { return fmt.Append(nil, int64(n)), nil }

// MarshalText implements encoding.TextMarshaler.
func (n wideUint) MarshalText() ([]byte, error) { return fmt.Append(nil, uint64(n)), nil }

// MarshalText implements encoding.TextMarshaler.
func (t dateTime) MarshalText() ([]byte, error) { return []byte(date(uint64(t))), nil }

func finite[F float32 | float64](x F) any {
	if math.IsNaN(float64(x)) || math.IsInf(float64(x), 0) {
		return fmt.Sprint(x)
	}
	return x
}

// date formats Unix milliseconds as an RFC 3339 timestamp in UTC.
func date(ms uint64) string {
	return time.UnixMilli(int64(ms)).UTC().Format("2006-01-02T15:04:05.000Z")
}

func littleEndian(b []byte) (n uint64) {
	for i, c := range b {
		n |= uint64(c) << (8 * i)
	}
	return n
}

// array decodes a bytes value (6.4.17). It returns the elements for an array type, and b otherwise.
func (d *Decoder) array(kind uint64, b []byte) any {
	list, element := []any{}, kind-arrayTypeOffset
	switch width := widths[element]; {
	case width > 0 && len(b)%width == 0:
		for ; len(b) > 0 && d.countValues(1); b = b[width:] {
			list = append(list, number(element, littleEndian(b[:width])))
		}
	case element == typeBoolean && len(b) >= 4 && littleEndian(b[:4]) <= 8*uint64(len(b)-4):
		for i := uint64(0); i < littleEndian(b[:4]) && d.countValues(1); i++ {
			list = append(list, b[4+i/8]&(0x80>>(i%8)) != 0)
		}
	case element == typeString:
		for rest := string(b); rest != "" && d.countValues(1); {
			var one string
			one, rest, _ = strings.Cut(rest, "\x00")
			list = append(list, one)
		}
	default:
		return b
	}
	return list
}
