package queues_test

import (
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/replog"
	"github.com/millrace-mq/millrace/internal/vfs/memdisk"
	"github.com/millrace-mq/millrace/internal/wal"
)

// wire takes messages to a node, in order, and keeps them while it is held.
type wire struct {
	to       *replicas.Peers
	messages chan []byte
	held     sync.Mutex
}

func (w *wire) run() {
	for b := range w.messages {
		w.held.Lock()
		w.to.Message(2, b)
		w.held.Unlock()
	}
}

// address has messages about a partition come to it, as to one that has no replica on its node.
func (w *wire) address(t *testing.T, p *queues.Partition) {
	log, err := wal.Open(wal.Options{FS: memdisk.New(), Dir: "wal", SegmentSize: 1 << 20})
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	host := replog.New(replog.Options{Log: log, Node: 1})
	defer host.Close()
	if _, err := replicas.OnCluster(host, w.to).Open(p.RaftGroup(), p, replicas.ReplicationSettings{}, &catalog.Placement{Born: []uint64{2}}); err != nil {
		t.Fatal(err)
	}
}

// nodes are two of a cluster, each of which takes itself for node 1 and the other for 2: the first
// leads the partition of a queue, the second has consumers. back takes messages from the second to
// the first, and answers counts those that settle.
func nodes(t *testing.T) (leader, other *rig, q [2]*queues.Queue, back *wire, answers *atomic.Int32) {
	wires := [2]*wire{{messages: make(chan []byte, 1<<10)}, {messages: make(chan []byte, 1<<10)}}
	answers = new(atomic.Int32)
	var rigs [2]*rig
	for i := range rigs {
		post := func(_ uint64, b []byte) bool {
			if i == 1 && queues.Settles(b) {
				answers.Add(1)
			}
			if len(b) <= cluster.ShortPost { // as the mesh does
				b = slices.Clone(b)
			}
			wires[1-i].messages <- b
			return true
		}
		x := replicas.NewPeers(1, post, func() uint64 { return 0 })
		wires[i].to = x
		rigs[i] = newRigOf(t, replicas.Options{Peers: x, Self: &catalog.Node{Number: 1, Name: "n", Folder: "f"}, Nodes: func([]catalog.Node) {}}, nil)
		q[i] = rigs[i].use("orders")
		rigs[i].consume(q[i], partition.GroupSpec{Name: "g"}, 0) // it leads its log by then
	}
	for _, w := range wires {
		go w.run() // ends with the process: messages come until the last consumer has left
	}
	for i, w := range wires {
		w.address(t, q[i].Partitions[0])
	}
	q[1].Partitions[0].Lead(replog.Leadership{Node: 2, Term: 1})
	return rigs[0], rigs[1], q, wires[0], answers
}

// What a consumer on another node has no room for is not overtaken, whenever there is room again.
func TestNoRoomOnAnotherNode(t *testing.T) {
	leader, other, q, back, answers := nodes(t)
	p := q[1].Partitions[0]
	offered, room := false, false
	other.mu.verdict = func(*queues.Consumer, *partition.Delivery) partition.OfferResult {
		if offered = true; room {
			return partition.Leased
		}
		return partition.NoRoom
	}
	c := queues.NewConsumer(q[1], "g", nil)
	c.SetWindow(10, true)
	c.Attach()
	leader.store(q[0], "k", "a")
	other.until("it comes", func() bool { return offered })
	back.held.Lock() // the leader does not hear that there is no room, and sends more
	other.until("it goes back", func() bool { return answers.Load() == 1 })
	other.mu.Lock()
	room = true
	other.mu.Unlock()
	c.Room(p)
	p.Wake()
	leader.store(q[0], "k", "b")
	other.until("the next one has come", func() bool { return answers.Load() == 2 || len(other.mu.got) > 0 })
	back.held.Unlock()
	leader.store(q[0], "k", "c")
	other.want("delivery", "a#1", "b#1", "c#1")
}

// halfway has a consumer on another node that has one message, and no room for the next, which has
// gone back.
func halfway(t *testing.T) (leader, other *rig, q [2]*queues.Queue, back *wire, answers *atomic.Int32, c *queues.Consumer) {
	leader, other, q, back, answers = nodes(t)
	c = queues.NewConsumer(q[1], "g", nil)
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

// Who comes back while the leader is lost that was to hear of him is known to the next one.
func TestBackWhileLeadersChange(t *testing.T) {
	_, other, q, back, _, c := halfway(t)
	c.Detach(true)
	c.Attach()
	q[1].Partitions[0].Lead(replog.Leadership{Node: 2, Term: 2})
	back.held.Unlock()
	other.want("delivery", "a#1", "a#1", "b#1")
}

// Who may settle what he has, and no more, gets nothing on another node either when he has room
// again.
func TestRoomOfWhoLeaves(t *testing.T) {
	leader, other, q, back, _, c := halfway(t)
	back.held.Unlock()
	c.Detach(true)
	p := q[1].Partitions[0]
	c.Room(p)
	p.Wake()
	other.settle(other.want("delivery", "a#1")[0], queues.Done)
	leader.unsettled(q[0], "g", 1)
	leader.consume(q[0], partition.GroupSpec{Name: "g"}, 10)
	leader.want("delivery to somebody else", "b#1")
}

// New settings of the queue give nobody on another node room that he does not have.
func TestSettingsWithoutRoom(t *testing.T) {
	leader, other, q, back, answers, _ := halfway(t)
	back.held.Unlock()
	other.settle(other.want("delivery", "a#1")[0], queues.Done)
	leader.unsettled(q[0], "g", 1) // and the leader has heard that there is no room
	s := *q[0].Settings()
	s.Prefetch++
	if err := leader.Alter(t.Context(), "orders", s); err != nil {
		t.Fatal(err)
	}
	q[0].Partitions[0].Pump(time.Now().UnixMilli(), leader)
	leader.consume(q[0], partition.GroupSpec{Name: "g"}, 10)
	leader.want("delivery to somebody else", "b#1")
	if n := answers.Load(); n != 2 {
		t.Errorf("a message came back %d times", n-1)
	}
}

// Whoever joins a group that the leader does not know hears it each time: a node may hear of a new
// group before the leader has made it.
func TestGroupMissingAtLeader(t *testing.T) {
	leader, other, q, _, _ := nodes(t)
	c := queues.NewConsumer(q[1], "new", nil)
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

// What a consumer on another node has no room for waits for its turn while he goes on, and not for
// ever.
func TestTurnOnAnotherNode(t *testing.T) {
	leader, other, q, _, answers := nodes(t)
	p := q[1].Partitions[0]
	offered := false
	other.mu.verdict = func(*queues.Consumer, *partition.Delivery) partition.OfferResult {
		offered = true
		return partition.NoRoom
	}
	c := queues.NewConsumer(q[1], "g", nil)
	c.SetWindow(10, true)
	c.Settled(time.Now().Add(time.Hour).UnixMilli())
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

// What lapses at the leader while it waits for room is not delivered here any more: somebody else
// may have it.
func TestLapsesWhileItWaits(t *testing.T) {
	leader, other, q, _, _ := nodes(t)
	s := *q[0].Settings()
	s.Lease = 30 * time.Millisecond // less than anything waits for room
	if err := leader.Alter(t.Context(), "orders", s); err != nil {
		t.Fatal(err)
	}
	offered, room := false, false
	other.mu.verdict = func(_ *queues.Consumer, d *partition.Delivery) partition.OfferResult {
		if offered = true; room {
			return partition.Leased
		}
		return partition.NoRoom
	}
	c := queues.NewConsumer(q[1], "g", nil)
	c.SetWindow(1, true)
	c.Settled(time.Now().Add(time.Hour).UnixMilli())
	c.Attach()
	leader.store(q[0], "k", "a")
	other.until("it waits there", func() bool { return offered })
	leader.consume(q[0], partition.GroupSpec{Name: "g"}, 10)
	leader.until("somebody else has it", func() bool { return len(leader.mu.got) > 0 })
	other.store(q[1], "k", "b") // the answer comes behind the news that the lease has run out
	other.mu.Lock()
	room = true
	other.mu.Unlock()
	c.Room(q[1].Partitions[0])
	q[1].Partitions[0].Wake()
	other.until("it has the next one", func() bool { return len(other.mu.got) > 0 })
	if m := other.mu.got[0]; m.payload == "a" && m.count == 1 {
		t.Error("it has what had lapsed")
	}
}

// Messages of all lengths come whole to a consumer on another node, though their memory is used
// again.
func TestLengthsOnAnotherNode(t *testing.T) {
	leader, other, q, _, _ := nodes(t)
	other.consume(q[1], partition.GroupSpec{Name: "g"}, 100)
	var want []string
	for i := range 40 {
		payload := strings.Repeat(string(rune('A'+i)), 1+i*cluster.ShortPost/32)
		leader.store(q[0], "k", payload)
		want = append(want, payload+"#1")
	}
	other.want("delivery", want...)
}
