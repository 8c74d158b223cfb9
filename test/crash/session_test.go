package crash

import (
	"fmt"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/millrace-mq/millrace/test/support/device"
)

// sessions is a workload of publishers at every QoS, two subscribers with durable sessions, and
// retained messages. After a crash, all clients resume as the protocol requires.
type sessions struct {
	t *testing.T
	// The client once publishes at QoS 1, twice publishes at QoS 2, and keeper publishes retained
	// messages at QoS 1.
	once, twice, keeper *device.Witness
	// The subscriber reader connects and disconnects repeatedly; sleeper reconnects only at the
	// end.
	reader, sleeper *device.Witness
	sent            map[string]*int // number of the last message sent, by kind
	// Acknowledged QoS 1 messages; appended by the publisher's read goroutine.
	acked []int
	slots [retainedTopics]struct{ sent, acked int }
	wg    sync.WaitGroup
	mu    sync.Mutex
	// proven records the sessions in which the broker has acknowledged a packet. It is guarded by
	// mu.
	proven map[*device.Witness]bool
	// limit is the maximum number of messages of each kind between two crashes, or 0 for no limit.
	limit int
}

const retainedTopics = 7

func newSessions(t *testing.T, addr string) *sessions {
	l := &sessions{
		t: t, once: device.NewWitness(t, "once"), twice: device.NewWitness(t, "twice"), keeper: device.NewWitness(t, "keeper"),
		reader: device.NewWitness(t, "reader"), sleeper: device.NewWitness(t, "sleeper"),
		sent: map[string]*int{"one": new(int), "two": new(int)}, proven: map[*device.Witness]bool{},
	}
	l.proven[l.reader] = true
	for _, p := range []*device.Witness{l.reader, l.sleeper} {
		p.MustConnect(addr, true, false)
		p.MustSubscribe("m/#", 2)
		p.Drop()
	}
	return l
}

// begin connects all clients and publishes until the connections break or the limit is reached. The
// node may die at any time. A missing session is a violation if the broker had acknowledged any
// packet in it.
func (ses *sessions) begin(addr string) {
	for _, p := range []*device.Witness{ses.once, ses.twice, ses.keeper, ses.reader} {
		if p.Connect(addr, false) == nil && ses.proven[p] && !p.Present {
			ses.t.Fatalf("%s: the session is gone", p.ID)
		}
	}
	ses.wg.Go(func() { ses.publish(ses.once, "one", 1) })
	ses.wg.Go(func() { ses.publish(ses.twice, "two", 2) })
	ses.wg.Go(ses.retain)
}

func (ses *sessions) publish(p *device.Witness, kind string, qos byte) {
	n := ses.sent[kind]
	acked := 0
	for i := 0; p.AwaitWindow(32); i++ {
		if ses.limit > 0 && i == ses.limit {
			p.AwaitWindow(1)
			break
		}
		*n++
		number := *n
		p.Post("m/"+kind, strconv.Itoa(number), qos, false, func() {
			acked++
			if qos == 1 {
				ses.acked = append(ses.acked, number)
			}
		})
	}
	// A QoS 1 acknowledgement does not prove that the publisher's session is on disk, because the
	// message is stored separately from it.
	if qos == 2 {
		ses.prove(p, &acked)
	}
}

// prove records that a session must exist from now on, if the broker has acknowledged any packet in
// it.
func (ses *sessions) prove(p *device.Witness, acked *int) {
	p.Lock()
	defer p.Unlock()
	ses.mu.Lock()
	defer ses.mu.Unlock()
	ses.proven[p] = ses.proven[p] || *acked > 0
}

func (ses *sessions) retain() {
	for i := 0; ses.keeper.AwaitWindow(16); i++ {
		if ses.limit > 0 && i == ses.limit {
			ses.keeper.AwaitWindow(1)
			break
		}
		slot := &ses.slots[i%retainedTopics]
		slot.sent++
		number := slot.sent
		ses.keeper.Post(fmt.Sprint("r/", i%retainedTopics), strconv.Itoa(number), 1, true, func() { slot.acked = max(slot.acked, number) })
	}
}

// crashed waits until all clients have detected that the node is down.
func (ses *sessions) crashed() {
	ses.wg.Wait()
	for _, p := range []*device.Witness{ses.once, ses.twice, ses.keeper, ses.reader} {
		p.Drop()
	}
}

func (ses *sessions) check(addr string) {
	t := ses.t
	for _, p := range []*device.Witness{ses.once, ses.twice, ses.keeper} {
		if err := p.Connect(addr, false); err != nil {
			t.Fatal(err)
		}
		if ses.proven[p] && !p.Present {
			t.Errorf("%s: the session is gone", p.ID)
		}
		p.MustAwaitAcks()
	}
	ses.twice.Post("m/end", "2", 2, false, nil)
	ses.once.Post("m/end", "1", 1, false, nil)
	for _, p := range []*device.Witness{ses.reader, ses.sleeper} {
		p.MustConnect(addr, false, true)
		p.MustGet("m/end 2")
		p.MustGet("m/end 1")
		ses.checkGot(p)
	}
	fresh := device.NewWitness(t, "fresh")
	fresh.MustConnect(addr, true, false)
	fresh.MustSubscribe("r/#", 1)
	ses.once.Post("m/end", "3", 1, false, nil)
	fresh.MustSubscribe("m/end", 1)
	ses.once.MustAwaitAcks()
	ses.once.Post("m/end", "4", 1, false, nil)
	fresh.MustGet("m/end 4")
	fresh.Lock()
	defer fresh.Unlock()
	for i := range ses.slots {
		have, _ := strconv.Atoi(fresh.Retained[fmt.Sprint("r/", i)])
		if s := ses.slots[i]; have < s.acked || have > s.sent {
			t.Errorf("retained in r/%d is %d; %d was acknowledged, %d sent", i, have, s.acked, s.sent)
		}
	}
	t.Logf("%d of QoS 1, %d of QoS 2, %d retained; reader: %d again", *ses.sent["one"], *ses.sent["two"], ses.slots[0].sent*retainedTopics, ses.reader.Dups)
}

func (ses *sessions) checkGot(p *device.Witness) {
	p.Lock()
	defer p.Unlock()
	count := map[string]int{}
	last := 0
	for _, text := range p.Got {
		count[text]++
		if s, ok := strings.CutPrefix(text, "m/two "); ok {
			n, _ := strconv.Atoi(s)
			if n < last {
				ses.t.Errorf("%s: of QoS 2, %d came after %d", p.ID, n, last)
			}
			last = n
		}
	}
	problems := 0
	problem := func(format string, args ...any) {
		if problems++; problems <= 10 {
			ses.t.Errorf(p.ID+": "+format, args...)
		}
	}
	for _, n := range ses.acked {
		if count["m/one "+strconv.Itoa(n)] == 0 {
			problem("%d was acknowledged at QoS 1, and is lost", n)
		}
	}
	for n := 1; n <= *ses.sent["two"]; n++ {
		if c := count["m/two "+strconv.Itoa(n)]; c != 1 {
			problem("%d came %d times at QoS 2", n, c)
		}
	}
	if problems > 0 {
		ses.t.Errorf("%s: %d problems", p.ID, problems)
	}
}
