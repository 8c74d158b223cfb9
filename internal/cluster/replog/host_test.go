package replog

import (
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// channels is a Transport between hosts in one process. It has one goroutine per receiver, which
// runs until stop is called. Like a real network, it drops messages when its buffers are full.
type channels struct {
	node  uint64
	peers map[uint64]chan delivery
	dead  atomic.Bool // if true, all outgoing messages are dropped
}

type delivery struct {
	from, group uint64
	m           []byte
}

func (c *channels) Send(node, group uint64, m *raftpb.Message) {
	b, err := proto.Marshal(m)
	if err != nil {
		panic(err)
	}
	if c.dead.Load() {
		return
	}
	select {
	case c.peers[node] <- delivery{c.node, group, b}:
	default:
	}
}

// live is a cluster with real goroutines, disks and time.
type live struct {
	hosts    []*Host
	logs     []*wal.Log
	pacer    wal.CommitPacer // of the first node
	machines []map[uint64]*list
	stop     func()
}

func newLive(t testing.TB, nodes, groups int, fs func(i int) (vfs.FS, string)) *live {
	l := &live{}
	peers := make(map[uint64]chan delivery)
	for i := range nodes {
		peers[uint64(i+1)] = make(chan delivery, 4096)
	}
	var wg sync.WaitGroup
	for i := range nodes {
		disk, dir := fs(i)
		o := wal.Options{FS: disk, Dir: dir, SegmentSize: 16 << 20, SpareSegments: 3, Reserve: 1}
		if i == 0 {
			l.pacer.IsReplicated, o.Pacer = true, &l.pacer
		}
		log, err := wal.Open(o)
		if err != nil {
			t.Fatal(err)
		}
		node := uint64(i + 1)
		h := New(Options{Log: log, Node: node, Transport: &channels{node: node, peers: peers}})
		l.logs, l.hosts = append(l.logs, log), append(l.hosts, h)
		l.machines = append(l.machines, make(map[uint64]*list))
		wg.Go(func() { // stopped by closing its channel
			for d := range peers[node] {
				m := &raftpb.Message{}
				if err := proto.Unmarshal(d.m, m); err != nil {
					panic(err)
				}
				h.Receive(d.from, d.group, m)
			}
		})
	}
	l.stop = sync.OnceFunc(func() {
		for _, h := range l.hosts {
			h.Close()
		}
		// Close the logs before the channels, because a completed write sends a response.
		for _, log := range l.logs {
			if err := log.Close(); err != nil {
				t.Error(err)
			}
		}
		for _, c := range peers {
			close(c)
		}
		wg.Wait()
	})
	for g := range uint64(groups) {
		for i, h := range l.hosts {
			m := &list{}
			l.machines[i][g] = m
			if _, err := h.Start(GroupConfig{ID: g, Replica: uint64(i + 1), Members: three()[:nodes], Machine: m}); err != nil {
				t.Fatal(err)
			}
		}
	}
	return l
}

// leader waits for the group's leader.
func (l *live) leader(t testing.TB, g uint64) *Group {
	t.Helper()
	for range 20_000 {
		for _, h := range l.hosts {
			if g := h.Group(g); g != nil && g.Leadership().Mine {
				return g
			}
		}
		time.Sleep(time.Millisecond)
	}
	t.Fatal("no leader")
	return nil
}

// outcomeChan is a Proposer that delivers the outcome on a channel. Its capacity must be 1.
type outcomeChan chan Outcome

func (c outcomeChan) Proposed(o Outcome) { c <- o }

// TestManyGroupsRunConcurrently runs many groups on real goroutines, for the race detector.
func TestManyGroupsRunConcurrently(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprintf("nodes=%d", nodes), func(t *testing.T) {
			dir := filepath.ToSlash(t.TempDir())
			l := newLive(t, nodes, 5, func(i int) (vfs.FS, string) { return vfs.OS{}, fmt.Sprintf("%s/%d", dir, i) })
			defer l.stop()
			var wg sync.WaitGroup
			var acked atomic.Int64
			for g := range uint64(5) {
				l.leader(t, g)
				for range 4 {
					wg.Go(func() {
						w := make(outcomeChan, 1)
						for i := range 50 {
							err := l.leader(t, g).Propose(Proposal{Data: fmt.Appendf(nil, "%d", i), Proposer: w})
							if errors.Is(err, ErrNotLeader) {
								continue
							}
							if err != nil {
								t.Error(err)
								return
							}
							if o := <-w; o.Err == nil {
								acked.Add(1)
							} else if !errors.Is(o.Err, ErrUnknown) {
								t.Error(o.Err)
							}
						}
					})
				}
			}
			wg.Wait()
			total := uint64(0)
			for g := range uint64(5) {
				at := l.leader(t, g)
				m := l.machines[at.Replica()-1][g]
				m.content(t, at)
				total += uint64(len(m.at))
				at.Status()
			}
			if total < uint64(acked.Load()) || acked.Load() < 500 {
				t.Errorf("%d acknowledged, %d there", acked.Load(), total)
			}
		})
	}
}

// TestCloseEndsEveryProposal checks that every accepted proposal gets an outcome when the host
// closes.
func TestCloseEndsEveryProposal(t *testing.T) {
	l := newLive(t, 1, 1, func(int) (vfs.FS, string) { return memdisk.New(), "wal" })
	g := l.leader(t, 0)
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			w := make(outcomeChan, 1)
			for {
				if err := g.Propose(Proposal{Data: []byte("x"), Proposer: w}); err != nil {
					if !Refused(err) {
						t.Error(err)
					}
					return
				}
				<-w
			}
		})
	}
	time.Sleep(20 * time.Millisecond)
	l.stop()
	wg.Wait()
}

// TestTicksResumeAfterIdle checks that ticks stop when no group needs them and resume when one
// does.
func TestTicksResumeAfterIdle(t *testing.T) {
	h := New(Options{Tick: time.Millisecond})
	defer h.Close()
	for round := range 3 {
		g := &Group{host: h}
		// Keep workers from running the group, so that the test can count its ticks.
		g.mu.run = running
		h.activate(g)
		// Wait for three separate ticks.
		for ticks, tries := 0, 0; ticks < 3; time.Sleep(time.Millisecond) {
			if tries++; tries > 20_000 {
				t.Fatalf("round %d: no ticks", round)
			}
			g.mu.Lock()
			if g.mu.in.ticked {
				ticks++
			}
			g.mu.in.ticked = false
			g.mu.Unlock()
		}
		h.deactivate(g)
		time.Sleep(5 * time.Millisecond)
	}
}

// TestTicksDoNotAccumulate checks that time spent waiting for a worker does not count toward a
// leader's timeouts.
func TestTicksDoNotAccumulate(t *testing.T) {
	c := bootCluster(t, 1, 3, GroupSettings{})
	before := c.leader(1).host.Group(1).Leadership()
	for _, n := range c.nodes {
		for range 10 * electionTicks {
			n.host.Advance()
		}
	}
	for range 10 {
		c.turn()
	}
	if n := c.leader(1); n == nil || n.host.Group(1).Leadership() != before {
		t.Errorf("the leader of before, %+v, leads no longer", before)
	}
}
