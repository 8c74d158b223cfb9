package partition

import "testing"

func keyedText(key KeyHash, s string) Message {
	m := text(s)
	m.Key = key
	return m
}

func TestOnlyBusyKeysWaitForAnOlderPartition(t *testing.T) {
	older, newer := newRig(t, Settings{Dispatch: KeyPipelined}), newRig(t, Settings{Dispatch: KeyPipelined})
	older.group("g")
	older.join("g", 1, 1)
	older.join("g", 2, 1)
	older.publish(keyedText(70, "a"), keyedText(70, "b"))
	first := older.pump()[0]
	s, _ := older.d.Status("g")
	want(t, "undispatched and parked", []int{int(s.Undispatched), s.Parked}, []int{0, 1})

	newer.group("g")
	newer.join("g", 1, 10)
	newer.publish(keyedText(70, "c"), keyedText(71, "x"), keyedText(70, "d"))
	newer.d.HoldKeys(older.d.DescribeKeys())
	want(t, "while the key is busy", payloads(newer.pump()), []string{"x>1#1"})

	older.d.Ack(first.Token)
	older.d.Ack(older.pump()[0].Token)
	newer.d.HoldKeys(older.d.DescribeKeys())
	want(t, "afterwards", payloads(newer.pump()), []string{"c>1#1", "d>1#1"})
}

func TestLookWithQoS0DoesNotFinishAnOlderPartition(t *testing.T) {
	older, newer := newRig(t, Settings{}), newRig(t, Settings{})
	older.group("g")
	older.texts(0, 2)
	older.joinLate(1)
	older.pump()
	s, _ := older.d.Status("g")
	want(t, "undispatched", s.Undispatched, 2)

	newer.group("g")
	newer.d.Postpone(true)
	newer.texts(2, 1)
	newer.joinLate(1)
	newer.texts(3, 1)
	want(t, "for the late member", payloads(newer.pump()), []string{"3>1#1"})
	newer.join("g", 2, 10)
	want(t, "for a member that acknowledges", len(newer.pump()), 0)
}
