package replog

import (
	"bytes"
	"errors"
	"path"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/support/faultydisk"

	"github.com/millrace-mq/millrace/internal/store/wal"
)

// spoil flips a bit of text in a node's WAL and returns the name of the corrupted file.
func spoil(t *testing.T, fs *faultydisk.Disk, text string) string {
	t.Helper()
	names, err := fs.List("wal")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		name = path.Join("wal", name)
		f, err := fs.Open(name)
		if err != nil {
			t.Fatal(err)
		}
		size, err := f.Size()
		b := make([]byte, size)
		if _, e := f.ReadAt(b, 0); err != nil || e != nil {
			t.Fatal(err, e)
		}
		if at := bytes.Index(b, []byte(text)); at >= 0 {
			if err := fs.Flip(name, int64(at), 3); err != nil {
				t.Fatal(err)
			}
			return name
		}
	}
	t.Fatalf("%q is nowhere", text)
	return ""
}

// unread checks that a node's WAL has failed with an error that names the unreadable file.
func unread(t *testing.T, n *node, file string) {
	t.Helper()
	err := n.log.Err()
	if !errors.Is(err, wal.ErrFailed) || !errors.Is(err, wal.ErrCorrupt) || !strings.Contains(err.Error(), path.Base(file)+" at offset") {
		t.Errorf("the log ended with %v, it cannot be read in %s", err, file)
	}
}

// TestUnreadableEntryAtStart checks that a replica that cannot read an entry to apply stops with an
// error that names the location, and accepts no more proposals.
func TestUnreadableEntryAtStart(t *testing.T) {
	c := bootCluster(t, 1, 1, GroupSettings{})
	n := c.nodes[1]
	for _, s := range numbered(0, 20) {
		if o := c.propose(1, []byte(s)); o.Err != nil {
			t.Fatal(o.Err)
		}
	}
	n.host.Close()
	if err := errors.Join(n.log.Close(), n.boot()); err != nil {
		t.Fatal(err)
	}
	m := &list{}
	g, err := n.host.Open(GroupConfig{ID: 1, Replica: n.id, Members: three()[:1], Machine: m})
	if err != nil {
		t.Fatal(err)
	}
	file := spoil(t, n.fs, "command 11")
	if err := n.host.Begin(); !errors.Is(err, wal.ErrCorrupt) {
		t.Errorf("Begin = %v", err)
	}
	unread(t, n, file)
	if got := m.at; len(got) > 11 {
		t.Errorf("%d commands were applied", len(got))
	}
	if l := g.Leadership(); l.Mine {
		t.Error("it leads")
	}
	if err := g.Propose(Proposal{Data: []byte("x")}); !Refused(err) {
		t.Errorf("Propose = %v", err)
	}
	g.Status() // must not block on a stopped group
	n.host.Close()
}

// TestUnreadableEntryIsNotSpread checks that a leader stops if it cannot read an entry for a
// follower, and that the other replicas continue with all acknowledged commands.
func TestUnreadableEntryIsNotSpread(t *testing.T) {
	c := bootCluster(t, 3, 3, GroupSettings{})
	first := c.leader(1)
	behind := c.nodes[first.id%3+1]
	c.cut[[2]uint64{first.id, behind.id}] = true
	want := numbered(0, 100)
	for i, s := range want {
		// Pad the commands so that they exceed recentBytes and must be read from disk.
		want[i] = s + strings.Repeat(".", 2*recentBytes/len(want))
		if o := c.propose(1, []byte(want[i])); o.Err != nil {
			t.Fatal(o.Err)
		}
	}
	file := spoil(t, first.fs, "command 11.")
	clear(c.cut)
	c.settle("the end of the leader", func() bool { return first.down })
	unread(t, first, file)
	if got := c.same(1); !slices.Equal(got, want) {
		t.Errorf("%d commands are there", len(got))
	}
}
