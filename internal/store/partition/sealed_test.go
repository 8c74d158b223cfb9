package partition

import "testing"

func TestSealedPartitionStoresNothingNew(t *testing.T) {
	r := newRig(t, Settings{})
	r.group("g")
	numbered := func(seq uint64) Message { return Message{Payload: []byte("x"), Origin: DedupOrigin{1, seq, 1}} }
	r.publish(numbered(1))
	r.apply(AppendConfigure(nil, &Settings{Sealed: 1}))
	want(t, "a repeat and a new message", r.publish(numbered(1), numbered(2)).Outcomes, []AppendOutcome{{Duplicate, 0}, {Moved, 0}})

	r.apply(AppendConfigure(nil, &Settings{})) // from a node whose catalog lags
	r.failOver()
	want(t, "the moved message again", r.publish(numbered(2)).Outcomes, []AppendOutcome{{Moved, 0}})
	want(t, "a plain message", r.publish(text("y")).Outcomes, []AppendOutcome{{Moved, 0}})
	want(t, "delivered", r.consume("g", ""), []string{"x"})
}

func TestReferenceFindsItsMessage(t *testing.T) {
	r := newRig(t, Settings{})
	r.group("g")
	r.join("g", 1, 10)
	r.texts(0, 2)
	r.texts(2, 2)
	var got []string
	for _, d := range r.pump() {
		var m Message
		if batch := r.log[d.Reference.Index-1]; !d.Reference.Decode(batch, &m) || d.Reference.Decode(batch[:d.Reference.At], new(Message)) {
			t.Errorf("%+v must be in its batch, and not before its position", d.Reference)
		}
		got = append(got, string(m.Payload))
	}
	want(t, "payloads", got, []string{"0", "1", "2", "3"})
}
