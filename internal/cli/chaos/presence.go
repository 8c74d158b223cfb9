package chaos

import (
	"context"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// presenceLoad tests the common MQTT presence pattern. Each client publishes a retained "on" status
// to its own topic after connecting, and sets a will with an "off" status. Some clients stay
// connected, and the rest leave with or without DISCONNECT. One watcher per node subscribes to all
// status topics.
type presenceLoad struct {
	*Ledger
	load    *Load
	clients []*presenceClient // the slice is immutable; its elements are guarded by mu
	// killAllAt is the time of the last "kill all" fault, measured from the start of the ledger. It
	// is guarded by mu.
	killAllAt time.Duration
	// restartedAt is the time at which the cluster last recovered from a "kill all" fault. It is
	// guarded by mu.
	restartedAt time.Duration
}

// presenceClient is one client of a presenceLoad. Its connection attempts are numbered
// consecutively, including attempts that received no CONNACK.
type presenceClient struct {
	c          *reconnectingClient
	attempts   []connectionRecord
	persistent bool // the session, including the will, is stored on disk
}

// connectionRecord is the outcome of one connection attempt. A will must be published exactly once
// if the connection ends without DISCONNECT, and never otherwise.
type connectionRecord struct {
	state     presenceState
	changedAt time.Duration // time of the last state change since ledger start
	beganAt   time.Duration // start of the attempt since ledger start
	wills     uint8         // bit i is set once watcher i has received the will
	// In the twice field, bit i is set once watcher i has received the will a second time. One
	// watcher may receive a duplicate while its session moves to another node. Only if all watchers
	// received a duplicate is the broker considered to have published the will twice.
	twice uint8
	// undisturbed is set if the client closed the connection itself and there was no outage around
	// that time. The will must then be published, no matter how soon the client reconnects.
	undisturbed bool
}

type presenceState int

const (
	// No CONNACK was received. A will is allowed but not required.
	unconfirmed    presenceState = iota
	online                       // connected, and the "on" status is retained
	connectionLost               // the connection ended without DISCONNECT
	// The connection ended without DISCONNECT, but no will is required. Either the client
	// reconnected before the will was due, or all nodes were killed.
	willWaived
	disconnected // the client sent DISCONNECT
	// The client sent DISCONNECT during a fault. DISCONNECT is not acknowledged, so the broker may
	// not have received it.
	disconnectUnconfirmed
)

const (
	presenceClientsPerNode = 6
	// willTimeout is the maximum time for a will to arrive (see timeUntilWillDue). If a fault ends
	// a connection and the client reconnects within this time, no will is required.
	willTimeout = 10 * time.Second
)

func startPresenceLoad(l *Load) *presenceLoad {
	p := &presenceLoad{Ledger: newLedger(statuses, 0, min(l.o.Nodes, 8)), load: l}
	p.name = "presence"
	for i := range presenceClientsPerNode * l.o.Nodes {
		as := client.Options{ClientID: fmt.Sprintf("%s-person-%d", l.o.Queue, i), CleanStart: true}
		if i%4 >= 2 {
			as = l.durableOptions(as.ClientID)
		}
		p.clients = append(p.clients, &presenceClient{c: l.newPinnedClient(i, as), persistent: !as.CleanStart})
	}
	var watching sync.WaitGroup // clients wait for the watchers, so that no will is missed
	for node := range p.receivers {
		watching.Add(1)
		c := &reconnectingClient{load: l, node: node, opts: l.durableOptions(fmt.Sprintf("%s-watcher-%d", l.o.Queue, node))}
		l.consumers.Go(func() { p.watch(c, node, sync.OnceFunc(watching.Done)) })
	}
	for i := range p.clients {
		l.consumers.Go(func() {
			watching.Wait()
			p.runClient(i)
		})
	}
	return p
}

func (p *presenceLoad) topic(i int) string { return fmt.Sprintf("%s/presence/%d", p.load.o.Queue, i) }

// status returns the payload of a client's retained status or will.
func status(what string, i, number int) []byte { return fmt.Appendf(nil, "%s %d %d", what, i, number) }

// runClient connects and disconnects client i repeatedly until the load ends.
func (p *presenceLoad) runClient(i int) {
	l, one := p.load, p.clients[i]
	var number int
	one.c.beforeDial = func() { number = p.beginAttempt(i) }
	for l.consuming.Err() == nil {
		conn, err := one.c.get(l.consuming)
		if err != nil {
			l.pause(100 * time.Millisecond)
			continue
		}
		if p.publishStatus(conn, i, number, "on") == nil {
			p.setState(one, number, online)
			p.holdConnection(conn, i, number)
		} else {
			p.setState(one, number, connectionLost)
		}
		one.c.discard(conn)
		// Clients reconnect early once publishing stops, so that all of them end up online.
		if rand.IntN(2) == 0 {
			p.waitUntilWillDue(time.Since(p.began))
		}
		if !clock.Sleep(l.publishing, rand.N(awayTime/2)) {
			l.pause(rand.N(time.Second))
		}
	}
}

// waitUntilWillDue blocks until the will of a connection that was lost at lostAt is due, or until
// publishing stops.
func (p *presenceLoad) waitUntilWillDue(lostAt time.Duration) {
	for {
		p.mu.Lock()
		remaining := p.timeUntilWillDue(lostAt)
		p.mu.Unlock()
		if remaining <= 0 || !clock.Sleep(p.load.publishing, remaining) {
			return
		}
	}
}

// timeUntilWillDue returns how much longer the cluster may take to publish the will of a connection
// that was lost at lostAt. After all nodes were killed, the will grace period counts from the
// restart (docs/messaging/retained-and-wills.md), and so does willTimeout. The caller must hold mu.
func (p *presenceLoad) timeUntilWillDue(lostAt time.Duration) time.Duration {
	if p.killAllAt > p.restartedAt {
		return willTimeout
	}
	return max(lostAt, p.restartedAt) + willTimeout - time.Since(p.began)
}

// markRestarted records that the cluster has recovered from a "kill all" fault.
func (p *presenceLoad) markRestarted() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.restartedAt = time.Since(p.began)
}

// beginAttempt prepares a connection attempt of client i and returns the attempt's number. Each
// attempt gets a distinct will, so that a received will can be matched to its attempt. That is
// needed because a node may accept an attempt that the client has already abandoned, and later
// publish its will.
func (p *presenceLoad) beginAttempt(i int) (number int) {
	one := p.clients[i]
	number = p.recordAttempt(one)
	one.c.opts.Will = &mqtt.Will{Topic: []byte(p.topic(i)), Payload: status("off", i, number), QoS: 2, Retain: true}
	return number
}

// holdConnection blocks until the connection or the load ends. Clients with an even index close the
// connection themselves after a random time.
func (p *presenceLoad) holdConnection(conn *client.Client, i, number int) {
	enough := make(<-chan time.Time)
	if i%2 == 0 {
		enough = time.After(rand.N(stayTime))
	}
	select {
	case <-conn.Done():
	case <-p.load.publishing.Done(): // once publishing stops, all clients stay connected
		select {
		case <-conn.Done():
		case <-p.load.consuming.Done():
			return
		}
	case <-enough:
		if rand.IntN(2) == 0 && p.publishStatus(conn, i, number, "left") == nil {
			p.setState(p.clients[i], number, disconnected)
			_ = conn.Disconnect(nil) // the connection may already be closed
			return
		}
		_ = conn.Close()
		p.recordAbruptClose(p.clients[i], number)
		return
	}
	p.setState(p.clients[i], number, connectionLost)
}

// recordAbruptClose records that a client closed its connection without DISCONNECT.
func (p *presenceLoad) recordAbruptClose(one *presenceClient, number int) {
	p.setState(one, number, connectionLost)
	p.mu.Lock()
	defer p.mu.Unlock()
	one.attempts[number].undisturbed = !p.degraded
}

// publishStatus publishes a client's status as a retained message.
func (p *presenceLoad) publishStatus(conn *client.Client, i, number int, what string) error {
	limit, cancel := context.WithTimeout(p.load.consuming, ackTimeout)
	defer cancel()
	p.count(func(c *MessageCounts) { c.Sent++ })
	err := conn.Publish(limit, &mqtt.Publish{Topic: []byte(p.topic(i)), Payload: status(what, i, number), QoS: 1, Retain: true})
	if err == nil {
		p.count(func(c *MessageCounts) { c.Acknowledged++ })
	}
	return err
}

func (p *presenceLoad) count(f func(c *MessageCounts)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f(&p.counts)
}

// recordAttempt records a new connection attempt and returns its number. No will is required for
// the previous connection if an outage ended it and its will is not due yet.
func (p *presenceLoad) recordAttempt(one *presenceClient) (number int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	number = len(one.attempts)
	if number > 0 {
		if last := &one.attempts[number-1]; last.state == connectionLost && !last.undisturbed && p.timeUntilWillDue(last.changedAt) > 0 {
			last.state = willWaived
		}
	}
	one.attempts = append(one.attempts, connectionRecord{beganAt: time.Since(p.began)})
	return number
}

func (p *presenceLoad) setState(one *presenceClient, number int, state presenceState) {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := &one.attempts[number]
	l.state, l.changedAt = state, time.Since(p.began)
	if state == disconnected && p.degraded {
		l.state = disconnectUnconfirmed
	}
	p.waiveWill(one, l)
}

// waiveWill marks the will of a connection as optional if the connection had a clean session and
// ended when all nodes were killed. The nodes keep such a will only in memory. waiveWill must be
// called with mu held.
func (p *presenceLoad) waiveWill(one *presenceClient, l *connectionRecord) {
	if l.state == connectionLost && !one.persistent && p.killAllAt > 0 && (l.changedAt-p.killAllAt).Abs() < willTimeout {
		l.state = willWaived
	}
}

// Outage implements workload. It also relaxes the will checks for connections that ended just
// before the fault.
func (p *presenceLoad) Outage(cause string) *Outage {
	o := p.Ledger.Outage(cause)
	close(o.over) // status updates are too infrequent to measure recovery
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Since(p.began)
	if cause == "kill all" {
		p.killAllAt = now
	}
	for _, one := range p.clients {
		for i := range one.attempts {
			l := &one.attempts[i]
			if now-l.changedAt < noticeTime {
				l.undisturbed = false
			}
			p.waiveWill(one, l)
			if l.state == disconnected && now-l.changedAt < noticeTime {
				l.state = disconnectUnconfirmed
			}
		}
	}
	return o
}

// watch receives all status updates on a durable session. It calls ready once it has subscribed, or
// when it returns.
func (p *presenceLoad) watch(c *reconnectingClient, node int, ready func()) {
	defer ready()
	l, subscribed := p.load, false
	for l.consuming.Err() == nil {
		conn, err := c.get(l.consuming)
		if err == nil && !(subscribed && conn.Connack().SessionPresent) {
			err = conn.SubscribeTo(l.consuming, 2, l.o.Queue+"/presence/+")
		}
		if err == nil {
			subscribed = true
			ready()
		}
		for err == nil {
			var m *mqtt.Publish
			m, err = conn.Receive(l.consuming)
			if err == nil && !m.Retain {
				p.recordStatus(string(m.Payload), node)
			}
		}
		c.discard(conn)
		l.pause(retryTime)
	}
}

// recordStatus records a status message received by a watcher and checks for duplicate wills.
func (p *presenceLoad) recordStatus(what string, watcher int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.counts.Delivered++
	var i, number int
	if n, _ := fmt.Sscanf(what, "off %d %d", &i, &number); n < 2 {
		return
	}
	one := &p.clients[i].attempts[number]
	if bit := uint8(1) << watcher; one.wills&bit == 0 {
		one.wills |= bit
		return
	}
	p.counts.Redelivered++
	one.twice |= 1 << watcher
	if p.clients[i].persistent {
		p.violations.record(&p.violations.Duplicated, "subscriber %d received a duplicate will message from persistent client %d (connection %d) at %.1f s", watcher, i, number, time.Since(p.began).Seconds())
	} else if one.twice == 1<<p.receivers-1 {
		p.violations.record(&p.violations.Duplicated, "all subscribers received a duplicate will message from client %d (connection %d) at %.1f s", i, number, time.Since(p.began).Seconds())
	}
}

// finish waits until all nodes show every client as online and all required wills have arrived.
// After willTimeout plus staleTimeout, it records the remaining wrong statuses as lost.
func (p *presenceLoad) finish(ctx context.Context) {
	var mismatches map[int]string
	for limit := time.Now().Add(willTimeout + staleTimeout); ; p.load.pause(retryTime * 50) {
		mismatches = map[int]string{}
		for node := range p.load.o.Nodes {
			p.compare(ctx, node, mismatches)
		}
		if len(mismatches) == 0 && p.allWillsReceived() || time.Now().After(limit) || ctx.Err() != nil {
			break
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, what := range mismatches {
		p.violations.record(&p.violations.Lost, "%s", what)
	}
}

// allWillsReceived reports whether every required will has reached all watchers.
func (p *presenceLoad) allWillsReceived() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, one := range p.clients {
		for _, l := range one.attempts {
			if l.state == connectionLost && l.wills != 1<<p.receivers-1 {
				return false
			}
		}
	}
	return true
}

// compare checks the retained statuses on one node. For each client that is offline or whose status
// is out of date, it stores a description of the problem in wrong[i], where i is the client's
// index.
func (p *presenceLoad) compare(ctx context.Context, node int, mismatches map[int]string) {
	has, err := p.load.fetchRetained(ctx, node, p.load.o.Queue+"/presence/+")
	if err != nil {
		return // an unreachable node is not a violation
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, one := range p.clients {
		number := len(one.attempts) - 1
		if got := has[p.topic(i)]; one.attempts[number].state != online {
			mismatches[i] = fmt.Sprintf("client %d could not connect, or its online status message was not acknowledged", i)
		} else if got != string(status("on", i, number)) {
			mismatches[i] = fmt.Sprintf("client %d is online (connection %d), but its retained status message on node %d is %q", i, number, node+1, got)
		}
	}
}

// Check implements workload. It verifies that every lost connection produced a will, and that no
// open or gracefully closed connection did.
func (p *presenceLoad) Check() *Result {
	p.mu.Lock()
	for i, one := range p.clients {
		for number, l := range one.attempts {
			switch {
			case l.state == connectionLost && l.wills != 1<<p.receivers-1:
				p.violations.record(&p.violations.Lost, "client %d lost its connection #%d at %.1f s, but its will message reached only %d of %d subscribers (%s)", i, number, l.changedAt.Seconds(), bits.OnesCount8(l.wills), p.receivers, one.describeLoss(number))
			case (l.state == online || l.state == disconnected) && l.wills > 0:
				p.violations.record(&p.violations.Unsent, "the will message of client %d was published, although the client's connection #%d was not lost (last state change at %.1f s)", i, number, l.changedAt.Seconds())
			}
		}
	}
	p.mu.Unlock()
	return p.Ledger.Check()
}

// describeLoss returns a description of a lost connection, for an error message. It names the
// circumstances that determine when the connection's will is due.
func (c *presenceClient) describeLoss(number int) string {
	l, text := &c.attempts[number], "clean session"
	if c.persistent {
		text = "persistent session"
	}
	if l.undisturbed {
		text += ", connection closed by the client while no fault was active"
	}
	if number+1 < len(c.attempts) {
		text += fmt.Sprintf(", next connection attempt %.1f s later", (c.attempts[number+1].beganAt - l.changedAt).Seconds())
	}
	return text
}
