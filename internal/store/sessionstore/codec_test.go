package sessionstore

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
)

func TestRecordRoundTrip(t *testing.T) {
	for _, m := range []*message.Message{
		{Topic: []byte("a"), QoS: 1},
		{Topic: []byte("a/b"), Payload: []byte("payload"), QoS: 2, Retain: true},
		{Topic: []byte("t"), Payload: []byte{0}, Props: []byte{1, 1}, Expires: 1 << 41, Sender: 1<<message.SenderBits - 1},
		{Topic: []byte("t"), Payload: []byte("of somebody"), Retain: true, Expires: 9, Sender: 7, Author: `{"id":"c"}`},
	} {
		b := appendRecord(nil, m, m.Sender)
		var got message.Message
		if err := decodeRecord(b, &got); err != nil {
			t.Fatal(err)
		}
		if string(got.Topic) != string(m.Topic) || string(got.Payload) != string(m.Payload) || string(got.Props) != string(m.Props) ||
			got.QoS != m.QoS || got.Retain != m.Retain || got.Expires != m.Expires || got.Sender != m.Sender || got.Author != m.Author {
			t.Errorf("%+v came back as %+v", m, &got)
		}
	}
}

func TestItemRoundTrip(t *testing.T) {
	for _, o := range []session.SnapshotMessage{
		{QoS: 1},
		{QoS: 2, PacketID: 65535, Retain: true, ID: 7},
		{QoS: 1, More: &session.RareSubOptions{IDs: []uint32{1, 268_435_455}}},
		{QoS: 2, ID: 3, More: &session.RareSubOptions{Claim: &session.Claim{Queue: 1, Offset: 2, Claimant: 3}}},
	} {
		var got session.SnapshotMessage
		rest, shared, err := decodeItem(append(appendItem(nil, &o), "rest"...), &got)
		if err != nil || shared || string(rest) != "rest" {
			t.Fatalf("%v %v %q", err, shared, rest)
		}
		if !reflect.DeepEqual(got, o) {
			t.Errorf("%+v came back as %+v", o, got)
		}
	}
}

// equalExceptNewerFields reports whether a stored header consists of known, optionally followed by
// fields that this version does not define.
func equalExceptNewerFields(known, stored []byte) bool {
	rest, ok := bytes.CutPrefix(stored, known)
	return ok && (len(rest) == 0 || rest[0] >= tagUnknown)
}

func TestHeadFields(t *testing.T) {
	want := &session.Snapshot{ClientID: "c", User: "u", Version: mqtt.V5, Expiry: 1}
	head := slices.Clip(appendHead(nil, want))
	if got, err := decodeHead(append(head, tagUnknown, 2, 7, 7, 200, 0)); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("with the fields of a newer version: %+v, %v", got, err)
	}
	for name, field := range map[string][]byte{
		"repeated":               {tagUser, 1, 'v'},
		"out of order":           {tagBridge, 0},
		"truncated":              {tagUnknown, 2, 7},
		"short address":          {tagLastSeen, 8, 1, 1, 0, 0, 80, 10, 0, 0},
		"short token":            {tagToken, 1, 7},
		"will without a topic":   {tagWill, 4, 0, 0, 0, 0},
		"payload without a will": {tagWillPayload, 1, 'p'},
	} {
		if _, err := decodeHead(append(head, field...)); !errors.Is(err, errMalformed) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestHeadRoundTrip(t *testing.T) {
	seen := func(at int64, cause session.DisconnectCause, address string) session.LastSeen {
		l := session.LastSeen{ConnectedAt: 1 << 31, At: at, Cause: cause}
		l.SetAddress(netip.MustParseAddrPort(address))
		return l
	}
	for _, n := range []*session.Snapshot{
		{ClientID: "c", Version: mqtt.V5, Expiry: 1, LastSeen: seen(0, session.NodeDown, "10.0.0.7:51234")},
		{ClientID: "c", Version: mqtt.V5, Expiry: 1, LastSeen: seen(1<<41, session.Lost, "[2001:db8::7]:1")},
		{ClientID: "c", Version: mqtt.V5, Expiry: 1, LastSeen: session.LastSeen{At: 5, Cause: session.Kicked}},
		{ClientID: "c", Version: mqtt.V311, Expiry: session.Never},
		{ClientID: "c", Version: mqtt.V311, Expiry: 1, Rights: `{"id":"c"}`, AccessVersion: 300},
		{ClientID: "bridge", Version: mqtt.V31, Bridge: true, Expiry: session.Never},
		{ClientID: "c", User: "anna", Version: mqtt.V5, Bridge: true, Expiry: 1},
		{ClientID: "c", User: "anna", HasPasswordUser: true, Version: mqtt.V5, Expiry: 1, Rights: "r"},
		{ClientID: "", Version: mqtt.V5, Expiry: 1, EndsAt: 1<<63 - 1, WillAt: 9, Will: &session.Will{
			Topic: []byte("w"), Props: []byte{1, 0}, Payload: []byte("gone"), QoS: 2, Retain: true, HasExpiry: true, Expiry: 5, Delay: 6,
			Disconnect: message.DisconnectWindow{Earliest: 1, Latest: 1 << 60},
		}},
		{ClientID: "c", Version: mqtt.V5, Expiry: 1, Will: &session.Will{Topic: []byte("w"), Props: []byte{1, 0}, Payload: []byte("gone"), Author: `{"id":"c"}`}},
	} {
		got, err := decodeHead(appendHead(nil, n))
		if err != nil {
			t.Fatal(err)
		}
		if !reflect.DeepEqual(got, n) {
			t.Errorf("%+v came back as %+v", n, got)
		}
	}
}

// Values stored by earlier versions must stay readable. A new field needs a flag or a tag, and is
// omitted at its zero value.
func TestValueEncodingIsStable(t *testing.T) {
	record := &message.Message{Topic: []byte("t"), Payload: []byte("p"), Props: []byte{1, 1}, Expires: 300, Author: "a", QoS: 1}
	item := &session.SnapshotMessage{QoS: 2, PacketID: 5, Retain: true, More: &session.RareSubOptions{IDs: []uint32{6, 7}, Claim: &session.Claim{Queue: 1, Offset: 2, Claimant: 3}}}
	head := &session.Snapshot{ClientID: "c", User: "u", Token: 9, Bridge: true, Version: mqtt.V5, Expiry: 1, EndsAt: 2, WillAt: 3, Will: &session.Will{
		Topic: []byte("w"), Props: []byte{1, 0}, Payload: []byte("p"), QoS: 2, Retain: true, HasExpiry: true, Expiry: 5, Delay: 4, Author: "a",
	}}
	head.LastSeen = session.LastSeen{ConnectedAt: 5, At: 6, Cause: session.KeepAliveExpired}
	head.LastSeen.SetAddress(netip.MustParseAddrPort("10.0.0.7:80"))
	for _, c := range []struct {
		what   string
		b      []byte
		stored string
	}{
		{"record", appendRecord(nil, record, 8), "b9ac020801610174020101 70"},
		{"item", appendItem(nil, item), "760005020607 010203"},
		{"head", appendHead(nil, head), "05 01 02 0163 0100 020175 03080000000000000009 04040e030405 050177 06020100 070170 080161 0909 05 06 03 0050 0a000007"},
		{"options", appendOptions(nil, &session.SubOptions{QoS: 1, NoLocal: true, RetainAsPublished: true, RetainHandling: 2, Retained: true, ID: 9}, "g"), "6d0967"},
	} {
		if got := hex.EncodeToString(c.b); got != strings.ReplaceAll(c.stored, " ", "") {
			t.Errorf("%s is written as %s, and stored as %s", c.what, got, c.stored)
		}
	}
}

// The shard hash is part of the on-disk format. Changing it would make stored data unreachable.
func TestShardHashIsStable(t *testing.T) {
	for name, want := range map[string]int{"": 46, "client-1": 24, "sensors/4711/temperature": 34} {
		if got := ShardOf(name); got != want {
			t.Errorf("%q is in shard %d, was in %d", name, got, want)
		}
	}
	var count [Shards]int
	for i := range 64_000 {
		count[ShardOf(binary.AppendVarint([]byte("client-"), int64(i)))]++
	}
	for i, n := range count {
		if n < 700 || n > 1300 {
			t.Errorf("shard %d has %d of 64,000", i, n)
		}
	}
}

func FuzzValues(f *testing.F) {
	f.Add(appendRecord(nil, &message.Message{Topic: []byte("a/b"), Payload: []byte("x"), Props: []byte{1, 1}, Expires: 77, QoS: 1}, 9))
	f.Add(appendItem(nil, &session.SnapshotMessage{QoS: 2, PacketID: 1, ID: 5}))
	f.Add(appendHead(nil, &session.Snapshot{ClientID: "c", Version: mqtt.V5, Will: &session.Will{Topic: []byte("w")}}))
	f.Add(appendOptions(nil, &session.SubOptions{QoS: 2, NoLocal: true, ID: 9}, "group"))
	f.Fuzz(func(t *testing.T, b []byte) {
		var m message.Message
		if decodeRecord(b, &m) == nil && !bytes.Equal(appendRecord(nil, &m, m.Sender), b) {
			t.Errorf("record %x is another one when written", b)
		}
		var o session.SnapshotMessage
		if rest, shared, err := decodeItem(b, &o); err == nil {
			head := appendItem(nil, &o)
			if shared {
				head[0] |= itemShared
			}
			if !bytes.Equal(append(head, rest...), b) {
				t.Errorf("item %x is another one when written", b)
			}
		}
		if n, err := decodeHead(b); err == nil && !equalExceptNewerFields(appendHead(nil, n), b) {
			t.Errorf("head %x is another one when written", b)
		}
		var s session.SubOptions
		if group, err := decodeOptions(b, &s); err == nil && !bytes.Equal(appendOptions(nil, &s, group), b) {
			t.Errorf("options %x are others when written", b)
		}
	})
}

// FuzzCommands checks that parsing never panics and that the parsed commands add up to the whole
// proposal.
func FuzzCommands(f *testing.F) {
	m := &message.Message{Topic: []byte("t"), Payload: []byte("p"), QoS: 1}
	b, at := appendMessage([]byte{commandVersion}, 5, m, nil)
	b[at] = 1
	b = appendKeep(b, 3, &session.SnapshotMessage{QoS: 1})
	for op := byte(opAssign); op < opCount; op++ {
		b = appendOp(b, op, 1, 2, 3)
	}
	f.Add(b)
	f.Fuzz(func(t *testing.T, b []byte) {
		s, err := parse(b)
		if err != nil {
			return
		}
		size := 1
		var c command
		for {
			raw, ok, err := s.next(&c)
			if err != nil {
				return
			}
			if !ok {
				break
			}
			size += len(raw)
		}
		if size != len(b) {
			t.Errorf("%d of %d bytes", size, len(b))
		}
	})
}

// An outbox message is encoded with its stamp, if it has one.
func TestOutboxRecordKeepsItsStamp(t *testing.T) {
	for stored, stamp := range map[string]message.NodeTimestamp{"02017470": 0, "0382800402017470": message.StampOf(2, 1)} {
		b := appendOutboxRecord(nil, &message.Message{Topic: []byte("t"), Payload: []byte("p"), QoS: 2, Stamp: stamp})
		if got := hex.EncodeToString(b); got != stored {
			t.Errorf("encoded as %s, want %s", got, stored)
		}
		if got, err := decodeOutboxRecord(b); err != nil || got.Stamp != stamp || string(got.Payload) != "p" {
			t.Errorf("%s was decoded as %+v, %v", stored, got, err)
		}
	}
}
