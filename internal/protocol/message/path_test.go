package message

import (
	"bytes"
	"slices"
	"testing"
)

// ownProps has every kind of forwarded property, and correlation data that looks like a path.
var ownProps = []byte("\x01\x01\x03\x00\x01t\x08\x00\x01r\x09\x00\x12\x26\x00\x0cmillrace-via\x00\x01x\x26\x00\x01k\x00\x01v")

func TestVerifyPath(t *testing.T) {
	sent := AppendHop(slices.Clone(ownProps), "A", []byte("local"), []byte("remote"), []byte("payload"))
	for _, c := range []struct {
		from, to, payload string
		brokers, hops     int
	}{
		{"remote", "other", "payload", 1, 1},
		{"other", "local", "payload", 1, 1},
		{"other", "other", "payload", 0, 1},
		{"remote", "local", "reply", 0, 0},
	} {
		props := VerifyPath(slices.Clone(sent), []byte(c.from), []byte(c.to), []byte(c.payload))
		brokers, hops := ReadPath(props)
		if len(brokers) != c.brokers || hops != c.hops {
			t.Errorf("%+v: brokers %q, %d hops", c, brokers, hops)
		}
		if own := AppendWithoutPath(nil, props); !bytes.Equal(own, ownProps) || PathSize(props) != len(props)-len(own) {
			t.Errorf("%+v: own properties %q, path of %d bytes", c, own, PathSize(props))
		}
	}
}

func TestUnsealedPathIsRemoved(t *testing.T) {
	if props := VerifyPath([]byte("\x26\x00\x0cmillrace-via\x00\x01A"), []byte("t"), []byte("t"), []byte("p")); len(props) > 0 {
		t.Errorf("the properties are %q", props)
	}
}

func TestHidingPathDoesNotAllocate(t *testing.T) {
	props := AppendHop(slices.Clone(ownProps), "A", nil, nil, nil)
	buf := make([]byte, 0, len(props))
	if n := testing.AllocsPerRun(10, func() {
		buf = VerifyPath(AppendWithoutPath(buf[:0], props), nil, nil, nil)
		_ = PathSize(props)
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
}
