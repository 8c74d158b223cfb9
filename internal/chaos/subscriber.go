package chaos

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/client"
)

// A subscriber that keeps no session is owed every message of QoS 1 and 2 for as long as it is
// connected, in the order of each publisher. So of each publisher the messages that come on one
// connection have no gap: where one is left out and a later one comes, or nothing does though the
// connection lasts, it is lost. A connection that ends tells its client that something may be
// missing.

// subscriberConnection is one connection of such a subscriber, and what came on it.
type subscriberConnection struct {
	box int
	// it is owed what was first sent since; before, something was being done to the cluster when it
	// subscribed
	begun bool
	// by lane, the first message that it is owed; 0 where it is not in there
	since map[int]int
	// by lane, the number after the highest that came, or the first that it is owed
	next  map[int]int
	holes map[[2]int]struct{} // what did not come, and a later one did
}

// listen takes what comes to a box, and stays connected for as long as it is let.
func (m *sessionLoad) listen(c *reconnectingClient, box, _ int, subscribed func()) {
	defer subscribed()
	l := m.load
	for l.consuming.Err() == nil {
		conn, err := c.get(l.consuming)
		if err == nil {
			err = conn.SubscribeTo(l.consuming, m.qos, m.topic(box))
		}
		if err == nil {
			v := m.enter(box)
			subscribed()
			for err == nil {
				if p, e := conn.Receive(l.consuming); e == nil {
					m.heard(v, string(p.Payload))
				} else {
					err = e
				}
			}
			if l.consuming.Err() == nil {
				m.leave(v, errors.Is(err, client.ErrClosed))
			}
		}
		c.lost(conn)
		l.pause(retryTime)
	}
}

// enter begins a visit.
func (m *sessionLoad) enter(box int) *subscriberConnection {
	m.mu.Lock()
	defer m.mu.Unlock()
	v := &subscriberConnection{box: box, holes: map[[2]int]struct{}{}}
	if !m.troubled {
		m.owe(v)
	}
	m.boxes[box].visit = v
	return v
}

// owe has a visit be owed what is sent from now on. It is called with mu held.
func (m *sessionLoad) owe(v *subscriberConnection) {
	v.begun, v.since, v.next = true, map[int]int{}, map[int]int{}
	for _, lane := range m.boxes[v.box].lanes {
		v.since[lane] = len(m.lanes[lane].messages)
		v.next[lane] = v.since[lane]
	}
}

// quiet notes that nothing is being done to the cluster, and that it is whole.
func (m *sessionLoad) quiet() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.troubled = false
	for _, b := range m.boxes {
		if b.visit != nil && !b.visit.begun {
			m.owe(b.visit)
		}
	}
}

// heard notes a message that came on a connection.
func (m *sessionLoad) heard(v *subscriberConnection, name string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	lane, number, ok := m.find(name)
	if !ok {
		return
	}
	if one := &m.lanes[lane].messages[number]; one.delivered == 0 {
		one.delivered = max(time.Since(m.began), 1)
		m.counts.Delivered++
		m.tell()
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
		if later := m.overtook(v, lane, number); later > 0 {
			m.wrong.note(&m.wrong.Reordered, "message %s came to subscriber %d after the later %s, at %.1f s", name, v.box, nameOf(lane, later), time.Since(m.began).Seconds())
		}
	default:
		m.counts.Redelivered++
		if m.qos == 2 {
			m.wrong.note(&m.wrong.Doubled, "message %s came to subscriber %d again on the same connection, at %.1f s", name, v.box, time.Since(m.began).Seconds())
		}
	}
}

// overtook gives a message that came before an earlier one of its publisher's connection; 0: none
// did. It is called with mu held.
func (m *sessionLoad) overtook(v *subscriberConnection, lane, number int) int {
	all := m.lanes[lane].messages
	for n := v.next[lane] - 1; n > number; n-- {
		if _, hole := v.holes[[2]int{lane, n}]; !hole && all[n].via == all[number].via {
			return n
		}
	}
	return 0
}

// leave notes that a connection has ended, at the subscriber's own wish or not.
func (m *sessionLoad) leave(v *subscriberConnection, own bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !own {
		m.counts.Ended++
	}
	m.boxes[v.box].visit = nil
	m.missed(v)
}

// missed notes what was left out on a connection. It is called with mu held.
func (m *sessionLoad) missed(v *subscriberConnection) {
	for _, id := range slices.SortedFunc(maps.Keys(v.holes), func(a, b [2]int) int { return slices.Compare(a[:], b[:]) }) {
		m.wrong.note(&m.wrong.Lost, "message %s, acknowledged at %.1f s, never came to subscriber %d, who was connected and got later ones",
			nameOf(id[0], id[1]), float64(m.lanes[id[0]].messages[id[1]].after)/1000, v.box)
	}
	v.holes = nil
}

// owing calls f with each message that was acknowledged and has still to come to a subscriber who
// is connected. It is called with mu held.
func (m *sessionLoad) owing(f func(v *subscriberConnection, lane, number int)) {
	for _, b := range m.boxes {
		v := b.visit
		if v == nil || !v.begun {
			continue
		}
		for _, lane := range b.lanes {
			for n := v.next[lane]; n < len(m.lanes[lane].messages); n++ {
				if m.lanes[lane].messages[n].acked {
					f(v, lane, n)
				}
			}
		}
	}
}

// heardAll waits until everybody who is connected has everything, or nothing comes any more.
func (m *sessionLoad) heardAll(ctx context.Context) {
	for last, since := -1, time.Now(); ctx.Err() == nil; time.Sleep(lateTime / 10) {
		owed := 0
		m.mu.Lock()
		m.owing(func(*subscriberConnection, int, int) { owed++ })
		m.mu.Unlock()
		if owed != last {
			last, since = owed, time.Now()
		}
		if owed == 0 || time.Since(since) > overdue {
			return
		}
	}
}

// Judge notes, at the end, also what is missing on connections that there still are.
func (m *sessionLoad) Judge() *Result {
	m.mu.Lock()
	m.owing(func(v *subscriberConnection, lane, number int) {
		m.wrong.note(&m.wrong.Lost, "message %s, acknowledged at %.1f s, never came to subscriber %d, who is connected still", nameOf(lane, number), float64(m.lanes[lane].messages[number].after)/1000, v.box)
	})
	for _, b := range m.boxes {
		if b.visit != nil {
			m.missed(b.visit)
		}
	}
	m.mu.Unlock()
	return m.Ledger.Judge()
}
