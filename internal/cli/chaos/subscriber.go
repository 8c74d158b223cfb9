package chaos

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
)

// A subscriber with a clean session must receive every QoS 1 and 2 message while it is connected,
// in each publisher's order. Within one connection, a publisher's messages must therefore have no
// gaps. A message counts as lost if a later one arrives without it, or if it never arrives although
// the connection stays open. A disconnect is allowed, because it signals to the client that it may
// have missed messages.

// subscriberConnection tracks the messages received on one connection of a clean-session
// subscriber.
type subscriberConnection struct {
	box int
	// begun is true once the messages on this connection are checked for gaps, reordering and
	// duplicates. If the client subscribed during a fault, these checks start only when the cluster
	// has recovered.
	begun bool
	// The since field holds, for each publisher, the number of the first message that this
	// connection must receive. The key is the publisher's index in Ledger.lanes. The number is 0
	// for a publisher that started after the checks on this connection began.
	since map[int]int
	// The next field holds the number of the next message expected from each publisher. Each number
	// starts at the value in the since field.
	next  map[int]int
	holes map[[2]int]struct{} // skipped messages, as publisher index and message number
}

// listen runs a clean-session subscriber of the topic with index box. It stays connected as long as
// possible and reconnects when disconnected.
func (s *sessionLoad) listen(c *reconnectingClient, box, _ int, subscribed func()) {
	defer subscribed()
	l := s.load
	for l.consuming.Err() == nil {
		conn, err := c.get(l.consuming)
		if err == nil {
			err = conn.SubscribeTo(l.consuming, s.qos, s.topic(box))
		}
		if err == nil {
			v := s.beginConnection(box)
			subscribed()
			for err == nil {
				if p, e := conn.Receive(l.consuming); e == nil {
					s.recordOnConnection(v, string(p.Payload))
				} else {
					err = e
				}
			}
			if l.consuming.Err() == nil {
				s.endConnection(v, errors.Is(err, client.ErrClosed))
			}
		}
		c.discard(conn)
		l.pause(retryTime)
	}
}

// beginConnection starts tracking a new connection of the subscriber of the topic with index box.
func (s *sessionLoad) beginConnection(box int) *subscriberConnection {
	s.mu.Lock()
	defer s.mu.Unlock()
	v := &subscriberConnection{box: box, holes: map[[2]int]struct{}{}}
	if !s.degraded {
		s.startChecking(v)
	}
	s.boxes[box].visit = v
	return v
}

// startChecking requires every message sent from now on to be delivered on v. It must be called
// with mu held.
func (s *sessionLoad) startChecking(v *subscriberConnection) {
	v.begun = true
	v.since = map[int]int{}
	v.next = map[int]int{}
	for _, lane := range s.boxes[v.box].lanes {
		v.since[lane] = len(s.lanes[lane].messages)
		v.next[lane] = v.since[lane]
	}
}

// markRecovered records that the cluster has recovered, and starts checking the connections that
// subscribed during the fault.
func (s *sessionLoad) markRecovered() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.degraded = false
	for _, b := range s.boxes {
		if b.visit != nil && !b.visit.begun {
			s.startChecking(b.visit)
		}
	}
}

// recordOnConnection records a message received on v and checks it for gaps, reordering and
// duplication.
func (s *sessionLoad) recordOnConnection(v *subscriberConnection, name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	lane, number, ok := s.find(name)
	if !ok {
		return
	}
	if one := &s.lanes[lane].messages[number]; one.delivered == 0 {
		one.delivered = max(time.Since(s.began), 1)
		s.counts.Delivered++
		s.notifyProgress()
	}
	if !v.begun || number < v.since[lane] {
		return
	}
	id := [2]int{lane, number}
	_, late := v.holes[id]
	switch next := v.next[lane]; {
	case number >= next:
		for n := next; n < number; n++ {
			v.holes[[2]int{lane, n}] = struct{}{}
		}
		v.next[lane] = number + 1
	case late:
		delete(v.holes, id)
		if later := s.overtakenBy(v, lane, number); later > 0 {
			s.violations.record(&s.violations.Reordered, "message %s reached subscriber %d out of order, after %s, at %.1f s", name, v.box, nameOf(lane, later), time.Since(s.began).Seconds())
		}
	default:
		s.counts.Redelivered++
		if s.qos == 2 {
			s.violations.record(&s.violations.Duplicated, "message %s was delivered to subscriber %d again on the same connection at %.1f s", name, v.box, time.Since(s.began).Seconds())
		}
	}
}

// overtakenBy returns the number of a message that overtook the given message, or 0 if there is
// none. A message overtakes another if it was sent later on the same publisher connection but
// arrived earlier. overtakenBy must be called with mu held.
func (s *sessionLoad) overtakenBy(v *subscriberConnection, lane, number int) int {
	all := s.lanes[lane].messages
	for n := v.next[lane] - 1; n > number; n-- {
		if _, hole := v.holes[[2]int{lane, n}]; !hole && all[n].via == all[number].via {
			return n
		}
	}
	return 0
}

// endConnection records that a connection has ended. The parameter named "own" is true if the
// subscriber itself closed the connection.
func (s *sessionLoad) endConnection(v *subscriberConnection, own bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !own {
		s.counts.Ended++
	}
	s.boxes[v.box].visit = nil
	s.reportGaps(v)
}

// reportGaps records the messages skipped on a connection as lost. It must be called with mu held.
func (s *sessionLoad) reportGaps(v *subscriberConnection) {
	for _, id := range slices.SortedFunc(maps.Keys(v.holes), func(a, b [2]int) int { return slices.Compare(a[:], b[:]) }) {
		s.violations.record(&s.violations.Lost, "message %s, acknowledged at %.1f s, was never delivered to subscriber %d, which stayed connected and received later messages",
			nameOf(id[0], id[1]), float64(s.lanes[id[0]].messages[id[1]].ackedAt)/1000, v.box)
	}
	v.holes = nil
}

// forEachUndelivered calls f for each acknowledged message that a connected subscriber has yet to
// receive. It must be called with mu held.
func (s *sessionLoad) forEachUndelivered(f func(v *subscriberConnection, lane, number int)) {
	for _, b := range s.boxes {
		v := b.visit
		if v == nil || !v.begun {
			continue
		}
		for _, lane := range b.lanes {
			for n := v.next[lane]; n < len(s.lanes[lane].messages); n++ {
				if s.lanes[lane].messages[n].acked {
					f(v, lane, n)
				}
			}
		}
	}
}

// waitConnectedDelivered waits until all connected subscribers have received all expected messages
// or deliveries have stopped.
func (s *sessionLoad) waitConnectedDelivered(ctx context.Context) {
	for last, since := -1, time.Now(); ctx.Err() == nil; time.Sleep(lateTime / 10) {
		owed := 0
		s.mu.Lock()
		s.forEachUndelivered(func(*subscriberConnection, int, int) { owed++ })
		s.mu.Unlock()
		if owed != last {
			last, since = owed, time.Now()
		}
		if owed == 0 || time.Since(since) > overdue {
			return
		}
	}
}

// Check implements workload. It also counts messages that are missing on still-open connections as
// lost.
func (s *sessionLoad) Check() *Result {
	s.mu.Lock()
	s.forEachUndelivered(func(v *subscriberConnection, lane, number int) {
		s.violations.record(&s.violations.Lost, "message %s, acknowledged at %.1f s, was never delivered to subscriber %d, which is still connected", nameOf(lane, number), float64(s.lanes[lane].messages[number].ackedAt)/1000, v.box)
	})
	for _, b := range s.boxes {
		if b.visit != nil {
			s.reportGaps(b.visit)
		}
	}
	s.mu.Unlock()
	return s.Ledger.Check()
}
