package partition

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/sparkplug/births"
)

// A birth certificate applies even after overflow has dropped it unread, and is part of a snapshot.
// A redriven one does not apply, and a new scope ends the current one.
func TestBirthsOutliveTheirMessages(t *testing.T) {
	s := Settings{BirthScope: 1, MaxDepth: 2, Overflow: DropOldest}
	r := newRig(t, s)
	r.group("g")
	const name = "spBv1.0/g/NBIRTH/n"
	birth := func(payload string) Message { return Message{Topic: []byte(name), Payload: []byte(payload)} }
	r.publish(text("0"), birth("first"), text("2"), birth("second"), text("4"))
	r.b.Begin(nil, &s, r.now)
	r.b.SetGroup("g")
	r.b.Add(new(birth("redriven")))
	r.apply(r.b.Command())
	r.texts(6, 2)
	s.BirthScope = 2
	r.apply(AppendConfigure(nil, &s))
	restored := New()
	want(t, "restore", restored.Restore(r.m.Applied(), r.m.Snapshot(nil)), nil)
	topic, _ := births.ParseTopic(name)
	for _, m := range []*Machine{r.m, restored} {
		for offset, expected := range map[uint64]string{0: "", 2: "first", 4: "second", 7: "second", 8: ""} {
			payload, _, _ := m.Births().Find(topic, offset)
			want(t, "certificate", string(payload), expected)
		}
	}
}
