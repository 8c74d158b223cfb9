package cluster

import (
	"flag"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/tier"
)

var deaths = flag.Int("deaths", 2, "how many times a node is killed in TestNodesDieUnderLoad")

// Nodes are killed and restarted one at a time while all nodes receive messages for durable
// sessions. Every acknowledged message is delivered in publish order, exactly once at QoS 2. In a
// shared subscription group of persistent sessions, each message reaches one member, or at least
// one at QoS 1.
func TestNodesDieUnderLoad(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, "limits.max_queued_messages=1000000")
	subs, members := make([]*device, 8), make([]*device, 2) // spread over shard owners
	for i := range subs {
		subs[i] = &device{c: c, id: fmt.Sprint("camera", i), node: i % 3}
		subs[i].subscribe("t/#")
		subs[i].close()
	}
	for i := range members {
		members[i] = &device{c: c, id: fmt.Sprint("member", i), node: i % 3}
		members[i].subscribe("end")
		members[i].subscribe("$share/g/t/#")
		members[i].close()
	}
	l := publishAll(c)
	for i := range *deaths {
		c.kill(i % 3)
		l.more(30)
		c.up(i % 3)
		l.more(30)
	}
	l.end()
	l.checkDelivery(subs)
	l.checkShared(members)
}

// checkShared checks that the members of a group together receive every acknowledged message.
func (s *stream) checkShared(members []*device) {
	s.c.t.Helper()
	var receiving sync.WaitGroup
	var mu sync.Mutex
	got, distinct := map[string]int{}, map[string]bool{}
	for _, m := range members {
		m.heard = func(payload string) {
			mu.Lock()
			defer mu.Unlock()
			distinct[payload] = true
		}
		receiving.Go(func() {
			all := m.receive("end")
			mu.Lock()
			defer mu.Unlock()
			for payload, times := range all {
				got[payload] += times
			}
		})
	}
	// The end marker goes to the sessions, so it would overtake the group's backlog.
	missing := func() int {
		mu.Lock()
		defer mu.Unlock()
		n := 1 - len(distinct) // checkDelivery has published one more
		for i := range s.sent {
			n += int(s.sent[i].Load())
		}
		return n
	}
	for ctx := within(s.c.t); missing() > 0 && ctx.Err() == nil; {
		time.Sleep(10 * time.Millisecond)
	}
	(&device{c: s.c, id: "end", clean: true}).publish("end", "end", 1)
	receiving.Wait()
	for i := range s.sent {
		qos, lost, twice := 1+i%2, 0, 0
		for n := 1; n <= int(s.sent[i].Load()); n++ {
			switch times := got[fmt.Sprint(i, " ", n)]; {
			case times == 0:
				lost++
			case times > 1 && qos == 2:
				twice++
			}
		}
		if lost+twice > 0 {
			s.c.t.Errorf("the group: of %d messages of publisher %d at QoS %d %d are lost, %d came twice", s.sent[i].Load(), i, qos, lost, twice)
		}
	}
}
