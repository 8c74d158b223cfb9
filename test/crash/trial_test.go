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

	"github.com/millrace-mq/millrace/internal/partition/check"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/device"
)

// trial is a queue under load with the history of what happened to it.
type trial struct {
	t          *testing.T
	name       string
	keys       bool // dispatch is key_ordered
	kept       bool // retention is log: the log can be read at the end
	log        *check.LogChecker
	deliveries *check.DeliveryChecker
	settled    []*settled     // by partition
	partition  map[string]int // by key
	producers  []*producer
	consumers  []*consumer
	running    sync.WaitGroup
	publishing sync.WaitGroup
	limit      int // of messages that each producer sends between two crashes, 0 for none
	window     int // of messages that each producer has under way
	// the node may refuse: its disk dies before it does. What it refused must not be there
	refuses bool
	counts  struct{ acknowledged, delivered, again atomic.Int64 }
	parting atomic.Bool
	found   struct {
		sync.Mutex
		problems []string
	}
	dead  map[settle]string // by group and message: why
	since int64             // when the node was started last, Unix milliseconds
}

// keysOfTrial are the keys that messages have, and maxDeliveries is the setting of every queue
// here.
const (
	keysOfTrial   = 7
	maxDeliveries = 4
)

// settings are those of the queue.
func (q *trial) settings(partitions int) []string {
	s := []string{fmt.Sprint("partitions=", partitions), fmt.Sprint("max_deliveries=", maxDeliveries), "backoff=10ms", "max_backoff=50ms"}
	if q.keys {
		s = append(s, "dispatch=key_ordered")
	}
	if q.kept {
		s = append(s, "retention=log")
	}
	for i := range s {
		s[i] = "queues.declared." + q.name + "." + s[i]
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

// problem notes something that is wrong.
func (q *trial) problem(format string, args ...any) {
	q.found.Lock()
	defer q.found.Unlock()
	if len(q.found.problems) < 20 { // the first ones tell
		q.found.problems = append(q.found.problems, q.name+": "+fmt.Sprintf(format, args...))
	}
}

// flawed says that something is wrong.
func (q *trial) flawed() bool {
	q.found.Lock()
	defer q.found.Unlock()
	return len(q.found.problems) > 0
}

// learn makes the groups, and finds out which partition each key has.
func (q *trial) learn(addr string) error {
	for _, c := range q.consumers {
		if err := c.join(addr, true); err != nil {
			return err
		}
		c.leave()
	}
	p := q.producers[0]
	if err := p.d.Connect(addr, true); err != nil {
		return err
	}
	defer p.d.Drop()
	for range keysOfTrial {
		p.publish()
		if err := p.d.Settle(); err != nil {
			return err
		}
	}
	return nil
}

// begin connects everybody, and lets them work until their connections break: producers also when
// they have reached the limit, consumers also when end is closed.
func (q *trial) begin(addr string, end <-chan struct{}) {
	q.consume(addr, end)
	for _, p := range q.producers {
		q.publishing.Go(func() {
			if err := p.d.Connect(addr, !p.again()); err != nil {
				return // the node is gone already
			}
			for n := 0; p.d.Room(q.window); n++ {
				if q.limit > 0 && n == q.limit {
					p.d.Room(1)
					return
				}
				p.publish()
			}
		})
	}
}

// consume connects the consumers, and lets them work until their connections break or end is
// closed.
func (q *trial) consume(addr string, end <-chan struct{}) {
	for _, c := range q.consumers {
		q.running.Go(func() {
			if err := c.join(addr, false); err != nil {
				return // the node is gone already
			}
			c.run(addr, end)
		})
	}
}

// part has every consumer go, before the node does. What still comes is for nobody.
func (q *trial) part() {
	q.parting.Store(true) // what one had goes to another, who must not look at it any more
	for _, c := range q.consumers {
		c.d.Drop()
	}
}

// crashed notes that the node is gone, when all that it had sent has been read.
func (q *trial) crashed() {
	q.publishing.Wait()
	q.running.Wait()
	q.since = time.Now().UnixMilli()
	for _, p := range q.producers {
		p.d.Drop()
		if !p.again() {
			p.d.Forget()
		}
	}
	for _, c := range q.consumers {
		c.d.Drop()
		c.left()
	}
	for i, s := range q.settled {
		s.crashed()
		q.deliveries.Failover(i)
	}
	q.parting.Store(false)
}

// finish has what is unanswered answered, and everything consumed, and gives what is wrong.
func (q *trial) finish(addr string) []string {
	if err := q.drain(addr); err != nil {
		q.problem("at the end: %v", err)
	}
	q.found.Lock()
	defer q.found.Unlock()
	found := q.found.problems
	if len(found) > 0 {
		return found // the end was not waited for
	}
	if q.kept {
		found = append(found, q.log.Done()...)
	}
	return append(found, q.deliveries.Done()...)
}

func (q *trial) drain(addr string) error {
	for _, p := range q.producers {
		if err := p.d.Connect(addr, !p.again()); err != nil {
			return err
		}
		defer p.d.Drop()
		if err := p.d.Settle(); err != nil {
			return err
		}
	}
	last := map[uint64]bool{} // the ends of the partitions, by message
	for range keysOfTrial {
		last[q.producers[0].publish()] = true
	}
	if err := q.producers[0].d.Settle(); err != nil {
		return err
	}
	for _, c := range q.consumers {
		c.roams = false
	}
	end := make(chan struct{})
	q.consume(addr, end)
	defer func() {
		close(end)
		q.running.Wait()
		for _, c := range q.consumers {
			c.leave()
		}
	}()
	graves, err := q.reader(addr, "graves", "$stream/"+q.name+".dlq/#", q.buried)
	if err != nil {
		return err
	}
	defer graves.Drop()
	// A long run leaves much to do, and a busy disk takes its time: it has come to a stop when
	// nothing more comes.
	least, since := q.deliveries.Left(), time.Now()
	for least > 0 && time.Since(since) < device.Patience {
		if q.flawed() {
			return nil // it is no use to wait for the rest
		}
		if left := q.deliveries.Left(); left < least {
			least, since = left, time.Now()
		}
		time.Sleep(100 * time.Millisecond)
	}
	if !q.kept {
		return nil
	}
	return q.readLog(addr, last)
}

// reader is a device that reads a stream from its beginning.
func (q *trial) reader(addr, id, filter string, got func(m *mqtt.Publish)) (*device.Device, error) {
	d := device.New(q.name + "-" + id)
	d.Message = func(m *mqtt.Publish, _ bool) device.Answer { got(m); return device.Answer{} }
	err := d.Connect(addr, true)
	if err == nil {
		err = d.Subscribe(filter, 1, "stream-offset", "earliest")
	}
	return d, err
}

// buried notes a dead letter.
func (q *trial) buried(m *mqtt.Publish) {
	id, ok := q.number(m)
	why := text(m, "dlq-reason")
	group := "c"
	if why == "rejected" {
		group = "a"
	}
	place := strconv.Itoa(q.partition[keyOf(m.Topic)])
	if !ok || text(m, "source-queue") != q.name || text(m, "source-partition") != place {
		q.problem("dead letter %v of %s", m, text(m, "source-queue"))
		return
	}
	if at, err := strconv.ParseInt(text(m, "timestamp"), 10, 64); err != nil || at < q.since {
		q.deliveries.DeadLetterBefore(group, id)
	} else {
		q.deliveries.DeadLetter(group, id)
	}
	q.dead[settle{group, id}] = why
}

// readLog gives what is in the queue to its checker, up to the last messages.
func (q *trial) readLog(addr string, last map[uint64]bool) error {
	auditor, err := q.reader(addr, "auditor", "$stream/"+q.name, func(m *mqtt.Publish) {
		id, ok := q.number(m)
		at, told := placeOf(m.Properties)
		if !ok || !told {
			q.problem("the log has %.100q", m.Payload)
			return
		}
		q.log.Stored(id, at)
		delete(last, id)
	})
	if err != nil {
		return err
	}
	defer auditor.Drop()
	return auditor.Await(func() bool { return len(last) == 0 })
}

// String tells how much there was.
func (q *trial) String() string {
	sure := 0
	for _, s := range q.settled {
		sure += s.crashed()
	}
	return fmt.Sprintf("%s: %d acknowledged, %d deliveries, %d of them again, %d settles known to be stored, %d dead letters", q.name,
		q.counts.acknowledged.Load(), q.counts.delivered.Load(), q.counts.again.Load(), sure, len(q.dead))
}

// content is the payload of a message: its number, something of a length that varies, and a
// checksum.
func content(id uint64) []byte {
	b := fmt.Appendf(nil, "%d %s ", id, strings.Repeat("x", int(id*31%700)))
	return fmt.Appendf(b, "%08x", crc32.ChecksumIEEE(b))
}

// number finds out which message it is, whole.
func (q *trial) number(m *mqtt.Publish) (uint64, bool) {
	first, _, _ := strings.Cut(string(m.Payload), " ")
	id, err := strconv.ParseUint(first, 10, 64)
	if err != nil || string(content(id)) != string(m.Payload) {
		q.problem("nobody sent %.100q", m.Payload)
		return 0, false
	}
	return id, true
}

// text is the value of a user property, "" when there is none.
func text(m *mqtt.Publish, key string) string {
	if !m.Properties.Has.Contains(mqtt.PropUser) {
		return ""
	}
	v, _ := m.Properties.User.Get(key)
	return string(v)
}

// keyOf is the last level of a topic.
func keyOf(name []byte) string { return string(name[strings.LastIndexByte(string(name), '/')+1:]) }

// placeOf reads the partition and the offset among the user properties.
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
