package mesh

import (
	"bytes"
	"encoding/binary"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// fill sets every field of a message by reflection, including fields added by later versions of the
// Raft library.
func fill(m protoreflect.Message, depth int) {
	for i := range m.Descriptor().Fields().Len() {
		f := m.Descriptor().Fields().Get(i)
		value := func() protoreflect.Value {
			switch f.Kind() {
			case protoreflect.BoolKind:
				return protoreflect.ValueOfBool(true)
			case protoreflect.EnumKind:
				return protoreflect.ValueOfEnum(1)
			case protoreflect.BytesKind:
				return protoreflect.ValueOfBytes(bytes.Repeat([]byte{byte(i + 1)}, 3*minZeroCopySize*(i%2)+1))
			}
			return protoreflect.ValueOfUint64(uint64(i) + 300)
		}
		switch {
		case f.IsList() && f.Message() != nil:
			for range 2 * depth {
				fill(m.Mutable(f).List().AppendMutable().Message(), depth-1)
			}
		case f.IsList():
			m.Mutable(f).List().Append(value())
		case f.Message() != nil:
			fill(m.Mutable(f).Message(), depth)
		default:
			m.Set(f, value())
		}
	}
}

// The hand-written codec is interchangeable with the protobuf library in both directions, as nodes
// of other versions require.
func TestMessageEncoding(t *testing.T) {
	full := new(raftpb.Message)
	fill(full.ProtoReflect(), 1)
	if len(full.Entries) != 2 || len(full.Entries[0].Data) < minZeroCopySize {
		t.Fatalf("the message has %d entries", len(full.Entries))
	}
	for name, m := range map[string]*raftpb.Message{
		"full": full, "none": {}, "answer": {Type: raftpb.MsgAppResp.Enum(), Index: new(uint64(7))},
		"empty entry": {Entries: []*raftpb.Entry{{Type: raftpb.EntryNormal.Enum(), Term: new(uint64(1)), Index: new(uint64(2))}}},
	} {
		l := newLink(&peer{mesh: New(Options{})}, 1, 0)
		if !l.sendMessage(300, m) {
			t.Fatalf("%s: there is no room", name)
		}
		l.frames.waiting.seal()
		sent := bytes.Join(l.frames.waiting.pieces, nil)
		f := newFrameReader(bytes.NewReader(sent), maxFrame)
		kind, body, err := f.next()
		if err != nil || kind != frameMessage || len(body)+frameHeader != len(sent) || len(sent) != l.frames.waiting.size {
			t.Fatalf("%s: a frame of kind %d with %d bytes of %d, %v", name, kind, len(body), len(sent), err)
		}
		group, n := binary.Uvarint(body)
		plain := new(raftpb.Message)
		if err := proto.Unmarshal(body[n:], plain); err != nil || group != 300 || !proto.Equal(plain, m) {
			t.Errorf("%s: protobuf reads group %d, %v\n%v", name, group, err, plain)
		}
		b, err := proto.MarshalOptions{}.MarshalAppend(binary.AppendUvarint(nil, 300), m)
		if err != nil {
			t.Fatal(err)
		}
		for _, b := range [][]byte{b, f.retain(body)} {
			group, got, err := parseMessage(b, bytes.Clone)
			if err != nil || group != 300 || !proto.Equal(got, m) {
				t.Errorf("%s: group %d, %v\n%v\nwant\n%v", name, group, err, got, m)
			}
			for cut := range len(b) {
				if _, got, err := parseMessage(b[:cut], bytes.Clone); err == nil && proto.Equal(got, m) && name == "full" {
					t.Errorf("%s: cut to %d bytes it is the same", name, cut)
				}
			}
		}
	}
}

// Passing a Raft response between nodes takes only one allocation. Each entry causes two responses.
func TestRaftResponseAllocatesOnce(t *testing.T) {
	m := &raftpb.Message{Type: raftpb.MsgAppResp.Enum(), To: new(uint64(1)), From: new(uint64(2)), Term: new(uint64(3)), Index: new(uint64(700))}
	l := newLink(&peer{mesh: New(Options{})}, 1, 0)
	body := appendNumbers([]byte{1}, m)
	n := testing.AllocsPerRun(100, func() {
		if _, _, err := parseMessage(body, bytes.Clone); err != nil || !l.sendMessage(1, m) {
			t.Fatal("it did not go:", err)
		}
	})
	if n > 1 {
		t.Errorf("%v allocations", n)
	}
}

// Frames of any size arrive in order when they are queued during a write.
func TestWriteQueuePreservesOrder(t *testing.T) {
	var w writeChunks
	var want []byte
	for i := range 300 {
		b := bytes.Repeat([]byte{byte(i)}, i*i%5000)
		if i%3 == 0 {
			w.appendShared(b)
		} else {
			w.copy(b)
		}
		want = append(want, b...)
		if i%100 == 50 { // drain the queue, as the writer goroutine would
			w.seal()
			got := bytes.Join(w.pieces, nil)
			if !bytes.Equal(got, want) || w.size != len(want) {
				t.Fatalf("after %d: %d bytes of %d", i, len(got), len(want))
			}
			w.clear()
			want = nil
		}
	}
}

// Small control messages are still accepted when the send queue is too full for larger ones.
func TestControlMessagesMayExceedBudget(t *testing.T) {
	l := newLink(&peer{mesh: &Mesh{o: Options{MaxQueuedBytes: 4 << 10}}}, 1, 0)
	for l.send(framePost, make([]byte, 1<<10)) {
	}
	for i := range 20 {
		if !l.send(framePost, make([]byte, 100)) {
			t.Fatalf("%d short letters went", i)
		}
	}
	for n := 0; l.send(framePost, make([]byte, 100)); n += 100 {
		if n > 8<<10 {
			t.Fatal("there is no end to them")
		}
	}
}
