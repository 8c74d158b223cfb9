package insight

import (
	"net"
	"net/netip"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// A trace keeps the most recent events, in order.
func TestTraceOverwritesOldestEvents(t *testing.T) {
	x := &Trace{changed: make(chan struct{}), open: map[tracedPacketKey]struct{}{}}
	const more = 500
	for range maxTraceEvents + more {
		x.record(TraceEvent{What: "sent", Topic: "a"})
	}
	if n, forgotten, _ := x.State(); n != maxTraceEvents+more || forgotten != more {
		t.Errorf("%d decisions, %d forgotten", n, forgotten)
	}
	list, _, _ := x.Events(maxTraceEvents, more+1)
	if len(list) != more || list[0].Seq != maxTraceEvents+1 || list[more-1].Seq != maxTraceEvents+more {
		t.Errorf("%d after %d, from %d on", len(list), maxTraceEvents, list[0].Seq)
	}
}

func TestTraceMatches(t *testing.T) {
	at := func(ip string) net.Addr { return &net.TCPAddr{IP: net.ParseIP(ip), Port: 1} }
	for _, c := range []struct {
		name  string
		query TraceQuery
		d     TraceEvent
		want  bool
	}{
		{"its own", TraceQuery{Client: "a"}, TraceEvent{Client: "a"}, true},
		{"of its message", TraceQuery{Client: "a"}, TraceEvent{Client: "b", Sender: session.SenderOf("a")}, true},
		{"another's", TraceQuery{Client: "a"}, TraceEvent{Client: "b"}, false},
		{"topic", TraceQuery{Topic: "a/#"}, TraceEvent{Topic: "a/b"}, true},
		{"filter that reaches it", TraceQuery{Topic: "a/b"}, TraceEvent{Topic: "a/+"}, true},
		{"another topic", TraceQuery{Topic: "a/#"}, TraceEvent{Topic: "b"}, false},
		{"an answer to nothing", TraceQuery{Topic: "a"}, TraceEvent{Client: "a", ID: 7}, false},
		{"network", TraceQuery{Address: netip.MustParsePrefix("10.0.0.0/8")}, TraceEvent{Remote: at("10.1.2.3")}, true},
		{"another network", TraceQuery{Address: netip.MustParsePrefix("10.0.0.0/8")}, TraceEvent{Remote: at("11.1.2.3")}, false},
		{"nowhere", TraceQuery{Address: netip.MustParsePrefix("10.0.0.0/8")}, TraceEvent{}, false},
		{"both must fit", TraceQuery{Client: "a", Topic: "b"}, TraceEvent{Client: "a", Topic: "c"}, false},
	} {
		x := &Trace{TraceQuery: c.query, open: map[tracedPacketKey]struct{}{}}
		if c.query.Client != "" {
			x.sender = session.SenderOf(c.query.Client)
		}
		if got := x.matches(&c.d); got != c.want {
			t.Errorf("%s: %v", c.name, got)
		}
	}
}
