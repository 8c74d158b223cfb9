package partition

import "github.com/millrace-mq/millrace/internal/platform/wire"

// usesUnknownEncoding reports whether a command of a known kind that failed to decode contains data
// that only a newer version would write: an unknown flag, an unknown enum value, or trailing bytes.
//
// A replica must stop at such a command, because other replicas may apply it. Other malformed
// commands, such as one that creates a group with an invalid filter, are safe to skip because every
// version rejects them in the same way.
func usesUnknownEncoding(command []byte) bool {
	d := wire.Decoder{Rest: command[2:]}
	var unknown bool
	switch command[1] {
	case kindAppend:
		d.Byte() // all flags in this byte are defined
		return d.Byte()&^batchDisplaces != 0
	case kindConfigure:
		return Retention(d.Byte()) > RetainLog || OverflowPolicy(d.Byte()) > DropOldest || DispatchMode(d.Byte()) > Random ||
			d.Byte()&^(settingDeadLetters|settingPaused) != 0
	case kindFailAndSettle:
		d = skipFailures(d)
		fallthrough
	case kindSettle:
		d.Uvarint() // time
		for sections := d.Count(3); sections > 0 && !unknown; sections-- {
			d.Uvarint() // group
			unknown = settleCause(d.Byte()) >= causes
			skipUvarints(&d, 2*d.Count(2))
		}
	case kindCreateGroup, kindSetGroup:
		unknown = d.Byte() > casualGroup
		d.Bytes() // name
		d.Bytes() // filter
		unknown = hasUnknownStart(&d) || unknown
	case kindDeleteGroup:
		d.Bytes()
	case kindSeek:
		d.Bytes()
		unknown = hasUnknownStart(&d)
	case kindDropUnmatched:
		d.Uvarint()
		unknown = d.Byte() > 1
	case kindPurge:
		d.Uvarint()
	case kindClaim, kindFinalClaim:
		skipUvarints(&d, 3)
	case kindRemove, kindMove:
		skipUvarints(&d, d.Count(1))
	}
	return unknown || len(d.Rest) > 0
}

// hasUnknownStart reads a StartPosition and reports whether its kind is unknown.
func hasUnknownStart(d *wire.Decoder) bool {
	kind := StartKind(d.Byte())
	d.Uvarint()
	return kind > AtTime
}

func skipUvarints(d *wire.Decoder, n int) {
	for range n {
		d.Uvarint()
	}
}
