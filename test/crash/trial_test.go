package crash

import (
	"fmt"
	"hash/crc32"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/crash/check"
	"github.com/millrace-mq/millrace/test/support/device"
)

// trial is a queue under load, with a record of all events.
type trial struct {
	t          *testing.T
	name       string
	keys       bool // the queue uses key_ordered dispatch
	kept       bool // the queue uses log retention, so it can be read at the end
	log        *check.LogChecker
	deliveries *check.DeliveryChecker
	settled    []*settled     // by partition
	partition  map[string]int // by key
	producers  []*producer
	consumers  []*consumer
	running    sync.WaitGroup
	publishing sync.WaitGroup
	limit      int // maximum messages per producer between two crashes; 0 means no limit
	window     int // maximum in-flight messages per producer
	// refuses allows the node to reject messages, because its disk fails before it stops. Rejected
	// messages must not be stored.
	refuses bool
	counts  struct{ acknowledged, delivered, again atomic.Int64 }
	parting atomic.Bool
	found   struct {
		sync.Mutex
		problems []string
	}
	dead  map[settle]string // dead-letter reason, by group and message
	since int64             // time of the node's last start, in Unix milliseconds
}

// keysOfTrial is the number of distinct message keys. maxDeliveries is the max_deliveries of every
// queue in these tests.
const (
	keysOfTrial   = 7
	maxDeliveries = 4
)

// settings returns the settings of the queue.
func (t *trial) settings(partitions int) []string {
	s := []string{fmt.Sprint("partitions=", partitions), fmt.Sprint("max_deliveries=", maxDeliveries), "backoff=10ms", "max_backoff=50ms"}
	if t.keys {
		s = append(s, "dispatch=key_ordered")
	}
	if t.kept {
		s = append(s, "retention=log")
	}
	for i := range s {
		s[i] = "queues.declared." + t.name + "." + s[i]
	}
	return s
}

func newTrial(t *testing.T, name string, keys, kept bool, partitions int) *trial {
	q := &trial{t: t, name: name, window: 16, keys: keys, kept: kept, log: check.NewLog(), partition: map[string]int{}, dead: map[settle]string{}}
	q.deliveries = check.NewDeliveries(check.DeliverySettings{MaxDeliveries: maxDeliveries, KeyOrdered: keys}, "a", "b", "c")
	for range partitions {
		q.settled = append(q.settled, &settled{to: q.deliveries})
	}
	for i, p := range []*producer{
		{qos: 1, version: mqtt.V5, dedup: true}, {qos: 1, version: mqtt.V5}, {qos: 1, version: mqtt.V311},
		{qos: 2, version: mqtt.V5}, {qos: 2, version: mqtt.V311},
	} {
		q.producers = append(q.producers, p.begin(q, uint64(i+1)))
	}
	for i, c := range []*consumer{
		{group: "a", version: mqtt.V5, qos: 1, decides: refuses}, {group: "a", version: mqtt.V5, qos: 1, decides: refuses},
		{group: "b", version: mqtt.V311, qos: 1}, {group: "b", version: mqtt.V5, qos: 2, stays: true},
		{group: "c", version: mqtt.V5, qos: 1, decides: wearsOut, roams: true}, {group: "c", version: mqtt.V5, qos: 1, decides: wearsOut, holds: true},
	} {
		q.consumers = append(q.consumers, c.begin(q, i))
	}
	return q
}

// problem records a violation.
func (t *trial) problem(format string, args ...any) {
	t.found.Lock()
	defer t.found.Unlock()
	if len(t.found.problems) < 20 { // the first few are enough for diagnosis
		t.found.problems = append(t.found.problems, t.name+": "+fmt.Sprintf(format, args...))
	}
}

// flawed reports whether a violation was recorded.
func (t *trial) flawed() bool {
	t.found.Lock()
	defer t.found.Unlock()
	return len(t.found.problems) > 0
}

// learn creates the consumer groups and determines the partition of each key.
func (t *trial) learn(addr string) error {
	for _, c := range t.consumers {
		if err := c.join(addr, true); err != nil {
			return err
		}
		c.leave()
	}
	p := t.producers[0]
	if err := p.d.Connect(addr, true); err != nil {
		return err
	}
	defer p.d.Drop()
	for range keysOfTrial {
		p.publish()
		if err := p.d.AwaitAcks(); err != nil {
			return err
		}
	}
	return nil
}

// begin connects all clients and runs them until their connections break. Producers also stop at
// the limit, and consumers when end is closed.
func (t *trial) begin(addr string, end <-chan struct{}) {
	t.consume(addr, end)
	for _, p := range t.producers {
		t.publishing.Go(func() {
			if err := p.d.Connect(addr, !p.resends()); err != nil {
				return // the node has already been killed
			}
			for n := 0; p.d.AwaitWindow(t.window); n++ {
				if t.limit > 0 && n == t.limit {
					p.d.AwaitWindow(1)
					return
				}
				p.publish()
			}
		})
	}
}

// consume connects the consumers and runs them until their connections break or end is closed.
func (t *trial) consume(addr string, end <-chan struct{}) {
	for _, c := range t.consumers {
		t.running.Go(func() {
			if err := c.join(addr, false); err != nil {
				return // the node has already been killed
			}
			c.run(addr, end)
		})
	}
}

// part disconnects every consumer before the node stops. Later deliveries are ignored. A broken
// connection would count as a failed delivery after the restart, so part breaks one only once off
// is closed and the node can store nothing.
func (t *trial) part(off <-chan struct{}) {
	t.parting.Store(true) // consumers must ignore messages redelivered from departing members
	ended := make(chan struct{})
	go func() { // exits when the node stops, at the latest
		defer close(ended)
		t.running.Wait() // a roaming consumer may be reconnecting
	}()
	select {
	case <-ended:
	case <-off:
	}
	for _, c := range t.consumers {
		left := make(chan struct{})
		go func() { // exits when the connection has ended
			defer close(left)
			c.d.Disconnect()
		}()
		select {
		case <-left:
		case <-off:
			c.d.Drop()
			<-left
		}
	}
}

// crashed records that the node is down, after all of its packets have been read.
func (t *trial) crashed() {
	t.publishing.Wait()
	t.running.Wait()
	t.since = time.Now().UnixMilli()
	for _, p := range t.producers {
		p.d.Drop()
		if !p.resends() {
			p.d.DiscardUnacked()
		}
	}
	for _, c := range t.consumers {
		c.d.Drop()
		c.left()
	}
	for i, s := range t.settled {
		s.crashed()
		t.deliveries.Failover(i)
	}
	t.parting.Store(false)
}

// finish completes the unanswered publishes, consumes all messages, and returns the violations.
func (t *trial) finish(addr string) []string {
	if err := t.drain(addr); err != nil {
		t.problem("at the end: %v", err)
	}
	t.found.Lock()
	defer t.found.Unlock()
	found := t.found.problems
	if len(found) > 0 {
		return found // the queue was not drained, so skip the final checks
	}
	if t.kept {
		found = append(found, t.log.Done()...)
	}
	return append(found, t.deliveries.Done()...)
}

func (t *trial) drain(addr string) error {
	for _, p := range t.producers {
		if err := p.d.Connect(addr, !p.resends()); err != nil {
			return err
		}
		defer p.d.Drop()
		if err := p.d.AwaitAcks(); err != nil {
			return err
		}
	}
	last := map[uint64]bool{} // IDs of the last message in each partition
	for range keysOfTrial {
		last[t.producers[0].publish()] = true
	}
	if err := t.producers[0].d.AwaitAcks(); err != nil {
		return err
	}
	for _, c := range t.consumers {
		c.roams = false
	}
	end := make(chan struct{})
	t.consume(addr, end)
	defer func() {
		close(end)
		t.running.Wait()
		for _, c := range t.consumers {
			c.leave()
		}
	}()
	graves, err := t.reader(addr, "graves", "$stream/"+t.name+".dlq/#", t.recordDeadLetter)
	if err != nil {
		return err
	}
	defer graves.Drop()
	// A long run leaves a large backlog and a busy disk is slow, so time out only when deliveries
	// stop making progress.
	least, since := t.deliveries.Left(), time.Now()
	for least > 0 && time.Since(since) < device.Timeout {
		if t.flawed() {
			return nil // the trial has already failed
		}
		if left := t.deliveries.Left(); left < least {
			least, since = left, time.Now()
		}
		time.Sleep(100 * time.Millisecond)
	}
	if !t.kept {
		return nil
	}
	return t.readLog(addr, last)
}

// reader returns a device that reads a stream from its beginning.
func (t *trial) reader(addr, id, filter string, got func(m *mqtt.Publish)) (*device.Device, error) {
	d := device.New(t.name + "-" + id)
	d.Message = func(m *mqtt.Publish, _ bool) device.Answer { got(m); return device.Answer{} }
	err := d.Connect(addr, true)
	if err == nil {
		err = d.Subscribe(filter, 1, "stream-offset", "earliest")
	}
	return d, err
}

// recordDeadLetter records a received dead letter.
func (t *trial) recordDeadLetter(m *mqtt.Publish) {
	id, ok := t.number(m)
	why := text(m, "dlq-reason")
	group := "c"
	if why == "rejected" {
		group = "a"
	}
	place := strconv.Itoa(t.partition[keyOf(m.Topic)])
	if !ok || text(m, "source-queue") != t.name || text(m, "source-partition") != place {
		t.problem("dead letter %v of %s", m, text(m, "source-queue"))
		return
	}
	if at, err := strconv.ParseInt(text(m, "timestamp"), 10, 64); err != nil || at < t.since {
		t.deliveries.DeadLetterBefore(group, id)
	} else {
		t.deliveries.DeadLetter(group, id)
	}
	t.dead[settle{group, id}] = why
}

// readLog passes the contents of the queue to the checker, up to the messages in last.
func (t *trial) readLog(addr string, last map[uint64]bool) error {
	auditor, err := t.reader(addr, "auditor", "$stream/"+t.name, func(m *mqtt.Publish) {
		id, ok := t.number(m)
		at, hasPlace := placeOf(m.Properties)
		if !ok || !hasPlace {
			t.problem("the log has %.100q", m.Payload)
			return
		}
		t.log.Stored(id, at)
		delete(last, id)
	})
	if err != nil {
		return err
	}
	defer auditor.Drop()
	return auditor.Await(func() bool { return len(last) == 0 })
}

// String summarizes the size of the trial.
func (t *trial) String() string {
	sure := 0
	for _, s := range t.settled {
		sure += s.crashed()
	}
	return fmt.Sprintf("%s: %d acknowledged, %d deliveries, %d of them again, %d settles known to be stored, %d dead letters", t.name,
		t.counts.acknowledged.Load(), t.counts.delivered.Load(), t.counts.again.Load(), sure, len(t.dead))
}

// content returns the payload of a message: its number, padding of variable length, and a checksum.
func content(id uint64) []byte {
	b := fmt.Appendf(nil, "%d %s ", id, strings.Repeat("x", int(id*31%700)))
	return fmt.Appendf(b, "%08x", crc32.ChecksumIEEE(b))
}

// number returns the number of a message, and whether its payload is intact.
func (t *trial) number(m *mqtt.Publish) (uint64, bool) {
	first, _, _ := strings.Cut(string(m.Payload), " ")
	id, err := strconv.ParseUint(first, 10, 64)
	if err != nil || string(content(id)) != string(m.Payload) {
		t.problem("nobody sent %.100q", m.Payload)
		return 0, false
	}
	return id, true
}

// text returns the value of a user property, or "" if it is missing.
func text(m *mqtt.Publish, key string) string {
	if !m.Properties.Has.Contains(mqtt.PropUser) {
		return ""
	}
	v, _ := m.Properties.User.Get(key)
	return string(v)
}

// keyOf returns the last level of a topic.
func keyOf(name []byte) string { return string(name[strings.LastIndexByte(string(name), '/')+1:]) }

// placeOf reads the partition and offset from the user properties.
func placeOf(p mqtt.Properties) (at check.MessagePosition, ok bool) {
	if !p.Has.Contains(mqtt.PropUser) {
		return at, false
	}
	partition, _ := p.User.Get("partition")
	offset, _ := p.User.Get("offset")
	n, err := strconv.Atoi(string(partition))
	at.Partition = n
	if err == nil {
		at.Offset, err = strconv.ParseUint(string(offset), 10, 64)
	}
	return at, err == nil
}
