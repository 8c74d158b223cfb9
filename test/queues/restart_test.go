package queues

import (
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/target"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// restart stops the node and starts it on the same data directory.
func (e *env) restart(dir string, settings ...string) {
	e.Helper()
	if e.node != nil {
		e.node.Stop()
	}
	e.node = target.Start(e, target.Backends()[0], append(settings, "node.data_dir="+dir)...)
}

func TestRestartKeepsMessagesGroupsAndSettlements(t *testing.T) {
	both(t, func(e *env) {
		dir := e.TempDir()
		e.node = nil
		e.restart(dir)
		c, s := e.client(), e.client()
		s.Subscribe("$share/g/"+e.topic("eu/#"), 1)
		e.fill(c, e.topic("eu/k"), 0, 5)
		for range 5 {
			p := s.Expect(wire.PUBLISH)
			if n := string(p.Payload); n == "m1" || n == "m3" {
				s.Acknowledge(p)
			}
		}
		s.Ping()
		settled()
		e.restart(dir)
		put(e.client(), e.topic("us/k"), "excluded") // the group keeps its filter
		us := e.client()
		us.Subscribe("$share/us/"+e.topic("us/#"), 1)
		us.Deliver(e.topic("us/k"), "excluded")
		us.Ping()
		settled()
		s = e.client()
		s.Subscribe("$share/g/"+e.topic("#"), 1)
		same(e, "after the restart", receivePayloads(s, 3), []string{"m0", "m2", "m4"}, false)
		e.fill(e.client(), e.topic("eu/k"), 5, 7)
		same(e, "and on", receivePayloads(s, 2), numbers(5, 7), false)
		if !e.v5() {
			return
		}
		if _, o := place(e, put(e.client(), e.topic("eu/k"), "m")); o != 8 {
			e.Errorf("offsets go on at %d, want 8", o)
		}
	})
}

func TestDeclaredQueuesAreEnforced(t *testing.T) {
	only5(t, func(e *env) {
		dir := e.TempDir()
		e.node = nil
		e.restart(dir, "queues.auto_create=false", "queues.declared.q.max_depth=2")
		c := e.client()
		e.fill(c, "$queue/q", 0, 2)
		e.refuses(c, wire.Publish{Topic: "$queue/q"}, 0x97)
		// Changed settings take effect at the next start.
		e.restart(dir, "queues.auto_create=false", "queues.declared.q.max_depth=3")
		c = e.client()
		put(c, "$queue/q", "m2")
		e.refuses(c, wire.Publish{Topic: "$queue/q"}, 0x97)
		// A queue is kept after its declaration is removed.
		e.restart(dir, "queues.auto_create=false")
		s := e.client()
		s.Subscribe("$queue/q", 1)
		same(e, "kept", receivePayloads(s, 3), numbers(0, 3), false)
		quiet(s, 30*time.Millisecond)
	})
}
