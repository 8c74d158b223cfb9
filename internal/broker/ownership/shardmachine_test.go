package ownership

import (
	"bytes"
	"fmt"
	"io"
	"log/slog"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	pebblefs "github.com/cockroachdb/pebble/v2/vfs"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/store/wal"
	"github.com/millrace-mq/millrace/mqtt"
)

// replica is one node's replica of a shard in a two-node test cluster.
type replica struct {
	t     *testing.T
	store *sessionstore.Store
	log   *wal.Log
	host  *replog.Host
	shard *ShardMachine
}

const (
	testShard = 5
	testGroup = catalog.FirstShard + testShard
)

// pair transports Raft messages between two replicas, along with the exported state for snapshot
// messages.
type pair struct {
	t         *testing.T
	replicas  [2]*replica
	mail      chan letter
	snapshots atomic.Int64
}

type letter struct {
	from, to uint64
	m        *raftpb.Message
}

// ends is the transport through which one replica of a pair sends.
type ends struct {
	p    *pair
	from uint64
}

// Send implements replog.Transport.
func (e ends) Send(node, _ uint64, m *raftpb.Message) {
	select {
	case e.p.mail <- letter{e.from, node, m}:
	default: // drop the message; Raft resends it
	}
}

// carry delivers messages until the mail channel is closed.
func (p *pair) carry() {
	for l := range p.mail {
		from, to := p.replicas[l.from-1], p.replicas[l.to-1]
		if l.m.GetType() == raftpb.MsgSnap {
			contents, err := from.host.Group(testGroup).Export()
			if err == nil {
				err = to.host.Group(testGroup).Import(contents)
			}
			if err != nil {
				p.t.Error(err)
			}
			if err := contents.Close(); err != nil {
				p.t.Error(err)
			}
			p.snapshots.Add(1)
			from.host.ReportSnapshot(testGroup, l.m.GetTo(), err == nil)
		}
		to.host.Receive(l.from, testGroup, l.m)
	}
}

func (p *pair) open(node uint64, dir string, members []replog.Member) *replica {
	t := p.t
	t.Helper()
	r := &replica{t: t}
	var err error
	if r.log, err = wal.Open(wal.Options{FS: vfs.OS{}, Dir: filepath.Join(dir, "log"), SegmentSize: 1 << 20}); err != nil {
		t.Fatal(err)
	}
	if r.store, err = sessionstore.OpenStore(sessionstore.StoreOptions{FS: pebblefs.Default, Dir: filepath.Join(dir, "state"), Log: slog.New(slog.DiscardHandler)}); err != nil {
		t.Fatal(err)
	}
	r.host = replog.New(replog.Options{Log: r.log, Node: node, Transport: ends{p, node}, SnapshotBytes: 16 << 10, Workers: 1})
	r.shard = NewShardMachine(r.store, testShard)
	p.replicas[node-1] = r
	r.shard.group, err = r.host.Start(replog.GroupConfig{ID: testGroup, Replica: node, Members: members, Machine: r.shard})
	if err != nil {
		t.Fatal(err)
	}
	return r
}

func (r *replica) close() {
	r.host.Close()
	if err := r.store.Close(); err != nil {
		r.t.Error(err)
	}
	if err := r.log.Close(); err != nil {
		r.t.Error(err)
	}
}

func (r *replica) contents() []byte {
	r.t.Helper()
	if err := r.store.Sync(); err != nil {
		r.t.Fatal(err)
	}
	c, err := r.shard.Export()
	if err != nil {
		r.t.Fatal(err)
	}
	defer c.Close()
	b, err := io.ReadAll(c)
	if err != nil {
		r.t.Fatal(err)
	}
	return b
}

// A replica that joins a shard with a compacted log receives the state as a stream along with the
// snapshot, continues from the log, and has all data after a restart. No worker blocks on table
// writes.
func TestReplicaJoinsByStateTransfer(t *testing.T) {
	p := &pair{t: t, mail: make(chan letter, 4096)}
	dirs := [2]string{t.TempDir(), t.TempDir()}
	first := p.open(1, dirs[0], []replog.Member{{Replica: 1, Node: 1}})
	<-first.shard.leads
	set := sessionstore.NewShardSet(first.store, slog.New(slog.DiscardHandler), func(int) sessionstore.ShardLog { return first.shard })
	shard := set.Shard(testShard)
	write := func(from, to int) {
		for i := from; i < to; i++ {
			id := shard.NewSession()
			shard.Head(sessionstore.CommitWaiters{}, id, &session.Snapshot{ClientID: fmt.Sprint(i), Version: mqtt.V5, Expiry: 9})
			m := &message.Message{Topic: fmt.Appendf(nil, "t/%d", i), Payload: make([]byte, 1000), QoS: 1}
			if _, err := shard.Retain(sessionstore.CommitWaiters{}, m, nil, func(*message.Message) (uint64, error) { return 0, nil }); err != nil {
				t.Fatal(err)
			}
			set.FlushDirty()
			for !set.Idle() {
				time.Sleep(50 * time.Microsecond)
			}
		}
	}
	write(0, 200)
	for first.host.Group(testGroup).Status().First < 100 {
		write(200, 201) // write until the log has been truncated
	}

	// Make the store's tables newer than the last snapshot, but older than the membership change
	// below.
	write(201, 205)
	if err := first.store.Sync(); err != nil {
		t.Fatal(err)
	}
	write(205, 206)

	second := p.open(2, dirs[1], nil)
	go p.carry() // exits when the mail channel is closed
	if err := first.host.Group(testGroup).ChangeMembers([]replog.MemberChange{{Member: replog.Member{Replica: 2, Node: 2}}}, nil); err != nil {
		t.Fatal(err)
	}
	caughtUp := func() bool {
		for end := time.Now().Add(20 * time.Second); time.Now().Before(end); time.Sleep(5 * time.Millisecond) {
			s := first.host.Group(testGroup).Status()
			if len(s.Replicas) == 2 && s.Applied == s.Last && second.host.Group(testGroup).Applied() == s.Applied {
				return true
			}
		}
		return false
	}
	if !caughtUp() {
		t.Fatalf("the second replica has %d entries; first: %+v", second.host.Group(testGroup).Applied(), first.host.Group(testGroup).Status())
	}
	if p.snapshots.Load() == 0 {
		t.Error("it came without a snapshot")
	}
	write(300, 350)
	if !caughtUp() {
		t.Fatal("it does not go on with the log")
	}
	want := first.contents()
	if !bytes.Equal(second.contents(), want) {
		t.Error("the replicas differ")
	}
	first.close()
	second.close()
	close(p.mail)
	p.mail = make(chan letter, 4096)
	again := p.open(2, dirs[1], nil)
	if !bytes.Equal(again.contents(), want) {
		t.Error("it differs after a restart")
	}
	again.close()
}
