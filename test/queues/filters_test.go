package queues

import (
	"fmt"
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/test/support/wire"
)

// mixed is one filter of a SUBSCRIBE or UNSUBSCRIBE.
type mixed struct {
	text    string
	qos     byte
	code    byte     // SUBACK reason code in MQTT 5.0; 3.1.1 uses 0x80 for every failure
	left    byte     // UNSUBACK reason code
	arrives []string // topics of the messages that the filter receives
}

// filtersOfAllKinds returns valid and invalid filters for the queues a and b and for topics under
// t. The group named "taken" already has a different filter.
func filtersOfAllKinds(a, b, t string) []mixed {
	return []mixed{
		{t + "/t/#", 1, 1, 0, []string{t + "/t/x"}},
		{"$queue/" + a + "/#", 1, 1, 0, []string{"$queue/" + a + "/k", "$queue/" + a + "/us/k"}},
		{"$share/taken/$queue/" + a + "/us/#", 1, 0x8F, 0x11, nil},
		{"$share/g/$queue/" + b + "/#", 2, 2, 0, []string{"$queue/" + b + "/k"}},
		{"$queue/no name", 1, 0x8F, 0x11, nil},
		{"$stream/" + a + "/#", 1, 1, 0, []string{"$stream/" + a + "/k", "$stream/" + a + "/us/k"}},
		{"$share/s/" + t + "/s", 1, 1, 0, []string{t + "/s"}},
		{"$share/taken/$queue/" + a + "/eu", 0, 0x8F, 0x11, nil},
	}
}

// A SUBSCRIBE may mix valid and invalid filters for queues, streams and ordinary topics in any
// order. Each gets its own code in the matching position, and only granted filters deliver
// messages. The same applies to UNSUBSCRIBE.
func TestFiltersOfAllKindsInOnePacket(t *testing.T) {
	both(t, func(e *env) {
		for turn := range filtersOfAllKinds("", "", "") {
			a, b, t := fmt.Sprint(e.queue, "a", turn), fmt.Sprint(e.queue, "b", turn), fmt.Sprint(e.queue, "/", turn)
			list := filtersOfAllKinds(a, b, t)
			list = slices.Concat(list[turn:], list[:turn])
			e.client().Subscribe("$share/taken/$queue/"+a+"/eu/#", 1)
			topics := []string{"$queue/" + a + "/k", "$queue/" + a + "/us/k", "$queue/" + b + "/k", t + "/t/x", t + "/s"}
			s, p := e.client(), e.client()
			e.subscribeAll(s, list)
			for _, topic := range topics {
				put(p, topic, "m")
			}
			e.arriveAll(s, list)
			e.unsubscribeAll(s, list)
			for _, topic := range topics {
				put(p, topic, "later")
			}
			s.Quiet()
			s.Close()
		}
	})
}

func (e *env) subscribeAll(s *wire.Conn, list []mixed) {
	e.Helper()
	var subs []wire.Sub
	var codes []byte
	for _, f := range list {
		subs = append(subs, wire.Sub{Filter: f.text, Options: f.qos})
		if !e.v5() && f.code >= 0x80 {
			f.code = 0x80
		}
		codes = append(codes, f.code)
	}
	id := s.ID()
	s.Write(wire.Subscribe(e.version, id, subs))
	if ack := s.Expect(wire.SUBACK); ack.ID != id || !slices.Equal(ack.Codes, codes) {
		e.Fatalf("beginning with %s: codes %#02x, want %#02x", list[0].text, ack.Codes, codes)
	}
}

func (e *env) arriveAll(s *wire.Conn, list []mixed) {
	e.Helper()
	missing := map[string]bool{}
	for _, f := range list {
		for _, topic := range f.arrives {
			missing[topic] = true
		}
	}
	for len(missing) > 0 {
		m := s.Message()
		if !missing[m.Topic] {
			e.Fatalf("beginning with %s: got %v, still to come %v", list[0].text, m, missing)
		}
		delete(missing, m.Topic)
	}
	s.Quiet()
}

func (e *env) unsubscribeAll(s *wire.Conn, list []mixed) {
	e.Helper()
	var texts []string
	var codes []byte
	for _, f := range list {
		texts, codes = append(texts, f.text), append(codes, f.left)
	}
	id := s.ID()
	s.Write(wire.Unsubscribe(e.version, id, append(texts, "$queue/never")))
	ack := s.Expect(wire.UNSUBACK)
	if want := append(codes, 0x11); ack.ID != id || e.v5() && !slices.Equal(ack.Codes, want) {
		e.Fatalf("beginning with %s: UNSUBACK %#02x, want %#02x", texts[0], ack.Codes, want)
	}
}
