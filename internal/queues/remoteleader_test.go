package queues_test

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// wire carries peer messages to a node in order, and buffers them while held is locked.
type wire struct {
	to       *replicas.Peers
	messages chan []byte
	held     sync.Mutex
}

func (w *wire) run() {
	for b := range w.messages {
		w.held.Lock()
		w.to.HandleMessage(2, b)
		w.held.Unlock()
	}
}

// address routes the peer messages for p to it, as for a partition without a local replica.
func (w *wire) address(t *testing.T, p *queues.Partition) {
	log, err := wal.Open(wal.Options{FS: memdisk.New(), Dir: "wal", SegmentSize: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	host := replog.New(replog.Options{Log: log, Node: 1})
	defer host.Close()
	if _, err := replicas.NewClusterLogs(host, w.to).Open(p.RaftGroup(), p, replicas.ReplicationSettings{}, &catalog.Placement{CreatedOn: []uint64{2}}); err != nil {
		t.Fatal(err)
	}
}

// nodes returns two cluster nodes, each of which sees itself as node 1 and the other as node 2. The
// first leads the queue's partition, and the second has the consumers. back carries messages from
// the second to the first, and answers counts the settlements among them.
func nodes(t *testing.T) (leader, other *rig, q [2]*queues.Queue, back *wire, answers *atomic.Int32) {
	wires := [2]*wire{{messages: make(chan []byte, 1<<10)}, {messages: make(chan []byte, 1<<10)}}
	answers = new(atomic.Int32)
	var rigs [2]*rig
	for i := range rigs {
		post := func(_ uint64, b []byte) bool {
			if i == 1 && queues.Settles(b) {
				answers.Add(1)
			}
			if len(b) <= mesh.ShortPost { // the mesh copies short messages too
				b = slices.Clone(b)
			}
			wires[1-i].messages <- b
			return true
		}
		x := replicas.NewPeers(1, post, func() uint64 { return 0 })
		wires[i].to = x
		rigs[i] = newRigOf(t, replicas.Options{Peers: x, Self: &catalog.Node{Number: 1, Name: "n", Folder: "f"}, Nodes: func([]catalog.Node) {}}, nil)
		q[i] = rigs[i].use("orders")
		// This call waits until the node is the partition's leader.
		rigs[i].consume(q[i], partition.GroupSpec{Name: "g"}, 0)
	}
	for _, w := range wires {
		go w.run() // exits with the process, because test cleanup still sends messages
	}
	for i, w := range wires {
		w.address(t, q[i].Partitions()[0])
	}
	q[1].Partitions()[0].Lead(replog.Leadership{Node: 2, Term: 1})
	return rigs[0], rigs[1], q, wires[0], answers
}

// A message that a remote consumer has no room for is not overtaken, no matter when room becomes
// available.
func TestRemoteBackPressurePreservesOrder(t *testing.T) {
	leader, other, q, back, answers := nodes(t)
	p := q[1].Partitions()[0]
	offered, room := false, false
	other.mu.verdict = func(*queues.Consumer, *partition.Delivery) partition.OfferResult {
		if offered = true; room {
			return partition.Leased
		}
		return partition.NoRoom
	}
	c := queues.NewConsumer(q[1], "g", "", nil)
	c.SetWindow(10, true)
	c.Attach()
	leader.store(q[0], "k", "a")
	other.until("it comes", func() bool { return offered })
	back.held.Lock() // delay noRoom, so that the leader sends more
	other.until("it goes back", func() bool { return answers.Load() == 1 })
	other.mu.Lock()
	room = true
	other.mu.Unlock()
	c.NotifyRoom(p)
	p.Wake()
	leader.store(q[0], "k", "b")
	other.until("the next one has come", func() bool { return answers.Load() == 2 || len(other.mu.got) > 0 })
	back.held.Unlock()
	leader.store(q[0], "k", "c")
	other.want("delivery", "a#1", "b#1", "c#1")
}

// A consumer that detaches may give back earlier messages. A message that its node holds must then
// return to the leader too, however soon the consumer is back.
func TestHeldMessageReturnsWhenItsConsumerDetaches(t *testing.T) {
	leader, other, q, _, answers := nodes(t)
	offers := 0
	other.mu.verdict = func(*queues.Consumer, *partition.Delivery) partition.OfferResult {
		if offers++; offers == 2 {
			return partition.NoRoom
		}
		return partition.Leased
	}
	c := queues.NewConsumer(q[1], "g", "", nil)
	c.SetWindow(10, true)
	c.Attach()
	leader.store(q[0], "", "a")
	leader.store(q[0], "", "b")
	other.until("the second message is held", func() bool { return offers == 2 })
	c.Detach(true)
	c.Attach()
	other.want("delivery", "a#1", "b#1")
	if n := answers.Load(); n != 1 {
		t.Errorf("%d messages returned to the leader, want 1", n)
	}
}

// halfway sets up a remote consumer that holds one message and has returned the next one to the
// leader for lack of room.
func halfway(t *testing.T) (leader, other *rig, q [2]*queues.Queue, back *wire, answers *atomic.Int32, c *queues.Consumer) {
	leader, other, q, back, answers = nodes(t)
	c = queues.NewConsumer(q[1], "g", "", nil)
	c.SetWindow(10, true)
	c.Attach()
	leader.store(q[0], "k", "a")
	other.until("it has one", func() bool { return len(other.mu.got) == 1 })
	other.mu.Lock()
	other.mu.verdict = func(*queues.Consumer, *partition.Delivery) partition.OfferResult { return partition.NoRoom }
	other.mu.Unlock()
	back.held.Lock()
	leader.store(q[0], "k", "b")
	other.until("the next one goes back", func() bool { return answers.Load() == 1 })
	other.mu.Lock()
	other.mu.verdict = nil
	other.mu.Unlock()
	return leader, other, q, back, answers, c
}

// A consumer that reattaches while the leader is unreachable is registered with the next leader.
func TestConsumerReattachesDuringLeaderChange(t *testing.T) {
	_, other, q, back, _, c := halfway(t)
	c.Detach(true)
	c.Attach()
	q[1].Partitions()[0].Lead(replog.Leadership{Node: 2, Term: 2})
	back.held.Unlock()
	other.want("delivery", "a#1", "a#1", "b#1")
}

// A detached remote consumer that may still settle its messages receives no new ones, even when it
// has room again.
func TestDetachedRemoteConsumerReceivesNoMessages(t *testing.T) {
	leader, other, q, back, _, c := halfway(t)
	back.held.Unlock()
	c.Detach(true)
	p := q[1].Partitions()[0]
	c.NotifyRoom(p)
	p.Wake()
	other.settle(other.want("delivery", "a#1")[0], queues.Done)
	leader.unsettled(q[0], "g", 1)
	leader.consume(q[0], partition.GroupSpec{Name: "g"}, 10)
	leader.want("delivery to somebody else", "b#1")
}

// Changing the queue's settings does not resume delivery to a remote consumer that has no room.
func TestNewSettingsKeepRemoteBackPressure(t *testing.T) {
	leader, other, q, back, answers, _ := halfway(t)
	back.held.Unlock()
	other.settle(other.want("delivery", "a#1")[0], queues.Done)
	leader.unsettled(q[0], "g", 1) // the leader has now received noRoom
	s := *q[0].Settings()
	s.Prefetch++
	if err := leader.Alter(t.Context(), "orders", nil, s); err != nil {
		t.Fatal(err)
	}
	q[0].Partitions()[0].Pump(time.Now().UnixMilli(), leader)
	leader.consume(q[0], partition.GroupSpec{Name: "g"}, 10)
	leader.want("delivery to somebody else", "b#1")
	if n := answers.Load(); n != 2 {
		t.Errorf("a message came back %d times", n-1)
	}
}

// Every attempt to join a group that the leader lacks is reported, because a node may see a new
// group before the leader has created it.
func TestMissingGroupIsReportedOnEveryJoin(t *testing.T) {
	leader, other, q, _, _ := nodes(t)
	c := queues.NewConsumer(q[1], "new", "", nil)
	c.SetWindow(10, true)
	for i := range 3 {
		c.Attach()
		other.until("the consumer is told", func() bool { return len(other.mu.lost) == i+1 })
	}
	leader.consume(q[0], partition.GroupSpec{Name: "new"}, 0)
	c.Attach()
	leader.store(q[0], "k", "a")
	other.want("delivery", "a#1")
}

// The leader admits no change of a filter under a connected member, and no member with another
// filter.
func TestLeaderGuardsTheFilterOfAGroup(t *testing.T) {
	leader, other, q, _, _ := nodes(t)
	change := partition.AppendSetGroup(nil, &partition.GroupSpec{Name: "g", Filter: "eu/#"})
	member := leader.consume(q[0], partition.GroupSpec{Name: "g"}, 1)
	if err := q[0].Partitions()[0].Admit(change, true); !errors.Is(err, partition.ErrFilter) {
		t.Errorf("with a member: %v", err)
	}
	member.Detach(false)
	if err := q[0].Partitions()[0].Admit(change, true); err != nil {
		t.Errorf("without a member: %v", err)
	}
	c := queues.NewConsumer(q[1], "g", "eu/#", nil)
	c.SetWindow(10, true)
	c.Attach()
	other.until("the consumer is told", func() bool { return slices.Contains(other.mu.lost, c) })
}

// A message is held for a remote consumer without room while that consumer makes progress, but not
// indefinitely.
func TestRemoteMessageIsHeldWhileConsumerProgresses(t *testing.T) {
	leader, other, q, _, answers := nodes(t)
	p := q[1].Partitions()[0]
	offered := false
	other.mu.verdict = func(*queues.Consumer, *partition.Delivery) partition.OfferResult {
		offered = true
		return partition.NoRoom
	}
	c := queues.NewConsumer(q[1], "g", "", nil)
	c.SetWindow(10, true)
	c.RecordSettlement(time.Now().Add(time.Hour).UnixMilli())
	c.Attach()
	before := time.Now().UnixMilli()
	leader.store(q[0], "k", "a")
	other.until("it comes", func() bool { return offered })
	after := time.Now().UnixMilli()
	p.Pump(before+14000, other)
	if answers.Load() != 0 {
		t.Error("it went back before its turn")
	}
	p.Pump(after+16000, other)
	if answers.Load() != 1 {
		t.Error("it waits for ever")
	}
}

// A held message whose lease expires on the leader is not delivered locally, because another
// consumer may have received it.
func TestHeldMessageIsDiscardedAfterLeaseExpiry(t *testing.T) {
	leader, other, q, _, _ := nodes(t)
	s := *q[0].Settings()
	s.Lease = 30 * time.Millisecond // shorter than the hold time for a consumer without room
	if err := leader.Alter(t.Context(), "orders", nil, s); err != nil {
		t.Fatal(err)
	}
	offered, room := false, false
	other.mu.verdict = func(_ *queues.Consumer, d *partition.Delivery) partition.OfferResult {
		if offered = true; room {
			return partition.Leased
		}
		return partition.NoRoom
	}
	c := queues.NewConsumer(q[1], "g", "", nil)
	c.SetWindow(1, true)
	c.RecordSettlement(time.Now().Add(time.Hour).UnixMilli())
	c.Attach()
	leader.store(q[0], "k", "a")
	other.until("it waits there", func() bool { return offered })
	leader.consume(q[0], partition.GroupSpec{Name: "g"}, 10)
	leader.until("somebody else has it", func() bool { return len(leader.mu.got) > 0 })
	other.store(q[1], "k", "b") // the response arrives after the lease expiry notice
	other.mu.Lock()
	room = true
	other.mu.Unlock()
	c.NotifyRoom(q[1].Partitions()[0])
	q[1].Partitions()[0].Wake()
	other.until("it has the next one", func() bool { return len(other.mu.got) > 0 })
	if m := other.mu.got[0]; m.payload == "a" && m.count == 1 {
		t.Error("it has what had lapsed")
	}
}

// Messages of all sizes reach a remote consumer intact, even though their buffers are reused.
func TestRemoteDeliveryPreservesPayloadsOfAllSizes(t *testing.T) {
	leader, other, q, _, _ := nodes(t)
	other.consume(q[1], partition.GroupSpec{Name: "g"}, 100)
	var want []string
	for i := range 40 {
		payload := strings.Repeat(string(rune('A'+i)), 1+i*mesh.ShortPost/32)
		leader.store(q[0], "k", payload)
		want = append(want, payload+"#1")
	}
	other.want("delivery", want...)
}

func TestPurgeFailsWithoutTheLeader(t *testing.T) {
	_, _, q, back, _ := nodes(t)
	back.held.Lock()
	defer back.held.Unlock()
	result := make(chan error, 1)
	q[1].Purge(func(_ uint64, err error) { result <- err })
	if err := <-result; !errors.Is(err, replog.ErrNotLeader) {
		t.Errorf("got %v", err)
	}
}
