package replog

import (
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// meteredFS counts the bytes that are read.
type meteredFS struct {
	vfs.FS
	read atomic.Int64
}

func (m *meteredFS) OpenWrite(name string) (vfs.File, error) {
	f, err := m.FS.OpenWrite(name)
	return &meteredFile{f, m}, err
}

func (m *meteredFS) Create(name string) (vfs.File, error) {
	f, err := m.FS.Create(name)
	return &meteredFile{f, m}, err
}

type meteredFile struct {
	vfs.File
	m *meteredFS
}

func (f *meteredFile) ReadAt(b []byte, off int64) (int, error) {
	n, err := f.File.ReadAt(b, off)
	f.m.read.Add(int64(n))
	return n, err
}

// TestStartReadsTheLogOnce checks that many groups recover their entries from a shared WAL without
// reading it once per group.
func TestStartReadsTheLogOnce(t *testing.T) {
	const groups, rounds = 100, 60
	fs := &meteredFS{FS: memdisk.New()}
	begin := func() (*wal.Log, *Host, []*list) {
		log, err := wal.Open(wal.Options{FS: fs, Dir: "wal", SegmentSize: 256 << 10, Manual: true})
		if err != nil {
			t.Fatal(err)
		}
		h := New(Options{Log: log, Manual: true})
		ms := make([]*list, groups)
		for g := range ms {
			ms[g] = &list{}
			if _, err := h.Open(GroupConfig{ID: uint64(g), Replica: 1, Members: three()[:1], Machine: ms[g]}); err != nil {
				t.Fatal(err)
			}
		}
		fs.read.Store(0)
		if err := h.Begin(); err != nil {
			t.Fatal(err)
		}
		return log, h, ms
	}
	settle := func(log *wal.Log, h *Host) {
		for range 3 {
			h.Run()
			if err := log.Flush(); err != nil {
				t.Fatal(err)
			}
		}
		h.Run()
	}
	log, h, before := begin()
	settle(log, h)
	for n := range rounds {
		for _, g := range h.Groups() {
			if err := g.Propose(Proposal{Data: fmt.Appendf(nil, "%d of %d: %0100d", n, g.ID(), n)}); err != nil {
				t.Fatal(err)
			}
		}
		settle(log, h)
	}
	size := log.Stats().Written
	h.Close()
	if err := log.Close(); err != nil {
		t.Fatal(err)
	}
	log, h, after := begin()
	settle(log, h)
	if read := fs.read.Load(); read > 2*size {
		t.Errorf("%d bytes were read to begin with a log of %d", read, size)
	}
	for g := range before {
		if at := h.Group(uint64(g)); !at.Leadership().Mine || after[g].sum != before[g].sum || len(after[g].at) != rounds {
			t.Errorf("group %d: leadership %+v, %d commands, want %d", g, at.Leadership(), len(after[g].at), rounds)
		}
	}
	h.Close()
	if err := log.Close(); err != nil {
		t.Fatal(err)
	}
}

// The log replayed at startup is bounded relative to the snapshot size. The bound is tighter once
// the total across all groups is large.
func TestReplayIsBoundedAcrossGroups(t *testing.T) {
	c := newCluster(t, 1, 1)
	c.found(1)
	g := c.leader(1).host.Group(1)
	g.host.opt.SnapshotBytes = 8 << 20
	for _, c := range []struct{ all, snapshot, tail int }{
		{32 << 20, 1 << 10, 8 << 20},
		{32 << 20, 1 << 20, 32 << 20},
		{33 << 20, 1 << 10, 64 << 10},
		{33 << 20, 32 << 10, 256 << 10},
	} {
		g.host.totalTailBytes.Store(int64(c.all))
		for _, bytes := range []int{c.tail - 1, c.tail} {
			g.snap.size, g.snap.bytes = c.snapshot, bytes
			if due := g.snapshotDue(); due != (bytes == c.tail) {
				t.Errorf("%+v: due after %d bytes: %t", c, bytes, due)
			}
		}
	}
}

// Replay at startup copies command data only for a state machine that may retain it.
func TestReplayCopiesDataUnlessBorrowed(t *testing.T) {
	e := wal.Entry{Index: 2, Data: appendCommand(nil, []byte("command"))}
	for _, borrows := range []bool{false, true} {
		c := newCluster(t, 1, 1)
		c.found(1)
		m := &lastCommand{}
		g, err := c.leader(1).host.Open(GroupConfig{ID: 2, Replica: 1, Members: three()[:1], Machine: m, BorrowsData: borrows})
		if err != nil {
			t.Fatal(err)
		}
		g.store.last = e.Index
		g.replay(&e)
		if same := &m.data[len(m.data)-1] == &e.Data[len(e.Data)-1]; same != borrows {
			t.Errorf("borrows %t: was given the buffer of the log: %t", borrows, same)
		}
	}
}

// lastCommand is a state machine that retains the last command applied.
type lastCommand struct {
	list
	data []byte
}

func (c *lastCommand) Apply(es []Entry) error {
	c.data = es[0].Commands[0].Data
	return nil
}

// The stored commit index must be recent, because at startup Raft reads all later entries one by
// one.
func TestCommitOnDiskIsRecent(t *testing.T) {
	c := newCluster(t, 1, 3)
	c.found(3)
	for range 50 {
		c.propose(1, make([]byte, 1000))
		c.idle()
	}
	for _, n := range c.nodes {
		if info, err := n.host.opt.Log.Info(1); err != nil || info.Last < 50 || info.Last-info.State.Commit > 10 {
			t.Errorf("the log has %+v, %v", info, err)
		}
	}
}
