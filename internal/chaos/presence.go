package chaos

import (
	"context"
	"fmt"
	"math/bits"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// presenceLoad is people who say whether they are there, as is done everywhere: each has a topic,
// where he has retained that he is on as soon as he is connected, and his will that he is off. Some
// stay, others leave without a word, or in order. Watchers at each node hear of all of it.
type presenceLoad struct {
	*Ledger
	load    *Load
	clients []*presenceClient // constant; what is in them is guarded by mu
	doom    time.Duration     // guarded by mu: when all nodes were killed last, since the beginning
}

// presenceClient is one of them. Each of his connections is a life, and has the next number, also
// one that got no answer.
type presenceClient struct {
	c     *reconnectingClient
	lives []connectionRecord
}

// connectionRecord is what became of a connection. A will comes for each death, once, and for
// nobody else.
type connectionRecord struct {
	state presenceState
	died  time.Duration // since the beginning
	wills uint8         // a bit for each watcher who got the will
	// and for each who got it again, as may be while his session moves. If all do it was published
	// twice
	twice uint8
}

type presenceState int

const (
	// no answer has come to CONNECT: there may be a will, and nobody is owed it
	unsure presenceState = iota
	living               // his status is retained
	dead                 // the connection ended without DISCONNECT
	// the same, and he was back before anybody had to notice, or all nodes died with him
	excused
	left // he went in order
	// the same, when something was done to the nodes: DISCONNECT has no answer, and may not have
	// got through
	unheard
)

const (
	peoplePerNode = 6
	// mournTime is how long it may take until a will comes. Who is back earlier needs none.
	mournTime = 10 * time.Second
)

func startPresenceLoad(l *Load) *presenceLoad {
	p := &presenceLoad{Ledger: newLedger(statuses, 0, min(l.o.Nodes, 8)), load: l}
	p.name = "presence"
	for i := range peoplePerNode * l.o.Nodes {
		as := client.Options{ClientID: fmt.Sprintf("%s-person-%d", l.o.Queue, i), CleanStart: true}
		if i%4 >= 2 {
			as = l.keeps(as.ClientID)
		}
		p.clients = append(p.clients, &presenceClient{c: l.settler(i, as)})
	}
	var watching sync.WaitGroup // a will that came before would be owed to nobody
	for node := range p.receivers {
		watching.Add(1)
		c := &reconnectingClient{load: l, node: node, as: l.keeps(fmt.Sprintf("%s-watcher-%d", l.o.Queue, node))}
		l.consumers.Go(func() { p.watch(c, node, sync.OnceFunc(watching.Done)) })
	}
	for i := range p.clients {
		l.consumers.Go(func() {
			watching.Wait()
			p.live(i)
		})
	}
	return p
}

func (p *presenceLoad) topic(i int) string { return fmt.Sprintf("%s/presence/%d", p.load.o.Queue, i) }

// status is what is retained of a person, and his will.
func status(what string, i, number int) []byte { return fmt.Appendf(nil, "%s %d %d", what, i, number) }

// live has a person connect again and again until the load ends.
func (p *presenceLoad) live(i int) {
	l, one := p.load, p.clients[i]
	var number int
	one.c.each = func() { number = p.begin(i) }
	for l.consuming.Err() == nil {
		conn, err := one.c.get(l.consuming)
		if err != nil {
			l.pause(100 * time.Millisecond)
			continue
		}
		if p.say(conn, i, number, "on") == nil {
			p.become(one, number, living)
			p.stay(conn, i, number)
		} else {
			p.become(one, number, dead)
		}
		one.c.lost(conn)
		away := rand.N(awayTime / 2)
		if rand.IntN(2) == 0 {
			away += mournTime
		}
		select { // at the end everybody is there
		case <-time.After(away):
		case <-l.publishing.Done():
			l.pause(rand.N(time.Second))
		}
	}
}

// begin has a person try to connect, and gives the number of that. Each attempt has its own: a node
// may take one that was given up, and owes a will for it too.
func (p *presenceLoad) begin(i int) (number int) {
	one := p.clients[i]
	number = p.born(one)
	one.c.as.Will = &mqtt.Will{Topic: []byte(p.topic(i)), Payload: status("off", i, number), QoS: 2, Retain: true}
	return number
}

// stay returns when a connection has ended, or the person has had enough.
func (p *presenceLoad) stay(conn *client.Client, i, number int) {
	enough := make(<-chan time.Time)
	if i%2 == 0 {
		enough = time.After(rand.N(stayTime))
	}
	select {
	case <-conn.Done():
	case <-p.load.publishing.Done(): // at the end everybody stays
		select {
		case <-conn.Done():
		case <-p.load.consuming.Done():
			return
		}
	case <-enough:
		if rand.IntN(2) == 0 && p.say(conn, i, number, "left") == nil {
			p.become(p.clients[i], number, left)
			_ = conn.Disconnect(nil) // it may have ended by itself
			return
		}
		_ = conn.Close()
	}
	p.become(p.clients[i], number, dead)
}

// say retains a status.
func (p *presenceLoad) say(conn *client.Client, i, number int, what string) error {
	limit, cancel := context.WithTimeout(p.load.consuming, answerTime)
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

// born begins a life. Who died a moment ago is excused from having a will.
func (p *presenceLoad) born(one *presenceClient) (number int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	number = len(one.lives)
	if number > 0 {
		if last := &one.lives[number-1]; last.state == dead && time.Since(p.began)-last.died < mournTime {
			last.state = excused
		}
	}
	one.lives = append(one.lives, connectionRecord{})
	return number
}

func (p *presenceLoad) become(one *presenceClient, number int, state presenceState) {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := &one.lives[number]
	if l.state, l.died = state, time.Since(p.began); state == left && p.troubled {
		l.state = unheard
	}
	p.excuse(l)
}

// excuse is for who died when nobody was left to publish his will. It is called with mu held.
func (p *presenceLoad) excuse(l *connectionRecord) {
	if l.state == dead && p.doom > 0 && (l.died-p.doom).Abs() < mournTime {
		l.state = excused
	}
}

// Outage implements kind.
func (p *presenceLoad) Outage(cause string) *Outage {
	o := p.Ledger.Outage(cause)
	close(o.over) // statuses are too rare to wait for
	p.mu.Lock()
	defer p.mu.Unlock()
	now := time.Since(p.began)
	if cause == "kill all" {
		p.doom = now
	}
	for _, one := range p.clients {
		for i := range one.lives {
			l := &one.lives[i]
			if p.excuse(l); l.state == left && now-l.died < noticeTime {
				l.state = unheard
			}
		}
	}
	return o
}

// watch takes what is said of people, by a durable session. It calls ready when it has subscribed,
// or never will.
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
			if m, err = conn.Receive(l.consuming); err == nil && !m.Retain {
				p.told(string(m.Payload), node)
			}
		}
		c.lost(conn)
		l.pause(retryTime)
	}
}

// told notes what a watcher heard.
func (p *presenceLoad) told(what string, watcher int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.counts.Delivered++
	var i, number int
	if n, _ := fmt.Sscanf(what, "off %d %d", &i, &number); n < 2 {
		return
	}
	one := &p.clients[i].lives[number]
	if bit := uint8(1) << watcher; one.wills&bit == 0 {
		one.wills |= bit
		return
	}
	p.counts.Redelivered++
	if one.twice |= 1 << watcher; one.twice == 1<<p.receivers-1 {
		p.wrong.note(&p.wrong.Doubled, "the will of person %d, connection %d, came to all watchers again, at %.1f s", i, number, time.Since(p.began).Seconds())
	}
}

// finish waits until everybody is there, wills have come, and all nodes say so, or lookTime is
// over.
func (p *presenceLoad) finish(ctx context.Context) {
	var wrong map[int]string
	for limit := time.Now().Add(mournTime + lookTime); ; p.load.pause(retryTime * 50) {
		wrong = map[int]string{}
		for node := range p.load.o.Nodes {
			p.compare(ctx, node, wrong)
		}
		if len(wrong) == 0 && p.mourned() || time.Now().After(limit) || ctx.Err() != nil {
			break
		}
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, what := range wrong {
		p.wrong.note(&p.wrong.Lost, "%s", what)
	}
}

// mourned tells whether no will is missing.
func (p *presenceLoad) mourned() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, one := range p.clients {
		for _, l := range one.lives {
			if l.state == dead && l.wills != 1<<p.receivers-1 {
				return false
			}
		}
	}
	return true
}

// compare adds whom a node has as something else than he is.
func (p *presenceLoad) compare(ctx context.Context, node int, wrong map[int]string) {
	has, err := p.load.retained(ctx, node, "presence/+")
	if err != nil {
		return // a node that does not answer says nothing of that
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, one := range p.clients {
		number := len(one.lives) - 1
		if got := has[p.topic(i)]; one.lives[number].state != living {
			wrong[i] = fmt.Sprintf("person %d did not get a connection, or no answer on it", i)
		} else if got != string(status("on", i, number)) {
			wrong[i] = fmt.Sprintf("person %d is connected, for the time %d, and node %d says %q of him", i, number, node+1, got)
		}
	}
}

// Judge implements kind: one will for each death, none for others.
func (p *presenceLoad) Judge() *Result {
	p.mu.Lock()
	for i, one := range p.clients {
		for number, l := range one.lives {
			switch {
			case l.state == dead && l.wills != 1<<p.receivers-1:
				p.wrong.note(&p.wrong.Lost, "person %d lost connection %d at %.1f s, and his will came to %d of %d watchers", i, number, l.died.Seconds(), bits.OnesCount8(l.wills), p.receivers)
			case (l.state == living || l.state == left) && l.wills > 0:
				p.wrong.note(&p.wrong.Unsent, "the will of person %d came for connection %d, which he has still or ended in order, as of %.1f s", i, number, l.died.Seconds())
			}
		}
	}
	p.mu.Unlock()
	return p.Ledger.Judge()
}
