package replog

import (
	"bytes"
	"testing"
	"testing/cryptotest"
)

// FuzzFrame checks that any frame that decodes successfully encodes to the same bytes.
func FuzzFrame(f *testing.F) {
	f.Add(appendCommand(appendCommand(nil, []byte("one")), nil))
	f.Add([]byte{frameVersion, 0x80})
	f.Fuzz(func(t *testing.T, b []byte) {
		cs, err := appendCommands(nil, b)
		if err != nil || len(cs) == 0 {
			return
		}
		var again []byte
		size := 0
		for _, c := range cs {
			again = appendCommand(again, c.Data)
			size += len(c.Data)
		}
		// The input may be longer than its re-encoding, because the decoder accepts padded varints.
		if len(again) > len(b) || len(again) == len(b) && !bytes.Equal(again, b) || size > len(b) {
			t.Errorf("%x encodes to %x", b, again)
		}
	})
}

// FuzzEnvelope decodes arbitrary bytes as a snapshot from a peer.
func FuzzEnvelope(f *testing.F) {
	c, err := newMemberConfig(3, three())
	if err != nil {
		f.Fatal(err)
	}
	e := snapshotEnvelope{applied: 9, conf: c, data: []byte("machine")}
	b, err := e.append(nil)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b)
	e.reapplyFrom = 7
	if b, err = e.append(nil); err != nil {
		f.Fatal(err)
	}
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		e, err := decodeEnvelope(b)
		if err != nil {
			return
		}
		again, err := e.append(nil)
		if err != nil {
			t.Fatal(err)
		}
		e2, err := decodeEnvelope(again)
		if err != nil || e2.applied != e.applied || e2.reapplyFrom != e.reapplyFrom || e2.conf.index != e.conf.index || !bytes.Equal(e2.data, e.data) {
			t.Errorf("%x decodes and encodes to %x: %v", b, again, err)
		}
	})
}

// TestFaultSimulationIsDeterministic checks that a seed always produces the same run, so that
// failures can be reproduced.
func TestFaultSimulationIsDeterministic(t *testing.T) {
	run := func(t *testing.T) (acked, next int, sum uint64) {
		cryptotest.SetGlobalRandom(t, 5) // Raft derives its election timeouts from crypto/rand
		s := newStorm(t, 5, 3)
		if err := s.run(300); err != nil {
			t.Fatal(err)
		}
		return len(s.acked), s.next, s.leader(1).m[1].sum
	}
	var first, second [3]uint64
	for _, p := range []*[3]uint64{&first, &second} {
		t.Run("run", func(t *testing.T) {
			a, n, s := run(t)
			*p = [3]uint64{uint64(a), uint64(n), s}
		})
	}
	if first != second {
		t.Errorf("the same seed gave %v and %v", first, second)
	}
}
