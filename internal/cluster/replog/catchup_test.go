package replog

import (
	"fmt"
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/internal/store/wal"
)

// work runs the host's pending work and returns the number of bytes that its workers read from
// disk.
func (n *node) work(fs *meteredFS) (read int64) {
	for {
		before := fs.read.Load()
		g := n.host.queue.pop(false)
		if g == nil {
			break
		}
		n.host.runTurn(g)
		read += fs.read.Load() - before
	}
	for _, f := range n.host.jobs { // run the background reads, which are not counted
		f()
	}
	n.host.jobs = nil
	return read
}

// TestCatchUpDoesNotBlockWorkers checks that workers never read from disk to serve a lagging
// follower.
func TestCatchUpDoesNotBlockWorkers(t *testing.T) {
	for _, compacted := range []bool{false, true} {
		disks := make(map[uint64]*meteredFS)
		c := bootCluster(t, 1, 3, GroupSettings{}, func(o *Options, w *wal.Options) {
			disks[o.Node] = &meteredFS{FS: w.FS}
			w.FS = disks[o.Node]
		})
		late := c.others()[0]
		c.isolate(late)
		var want []string
		for i := range 100 {
			want = append(want, fmt.Sprintf("%d%s", i, make([]byte, 10_000)))
			if compacted && i == 90 {
				want = []string{}
				c.propose(1, dropAll)
				continue
			}
			if o := c.propose(1, []byte(want[len(want)-1])); o.Err != nil {
				t.Fatal(o.Err)
			}
		}
		clear(c.cut)
		for n := 0; late.host.Group(1).Applied() < c.leader(1).host.Group(1).Applied(); n++ {
			if n > 3000 {
				t.Fatal("it never has everything")
			}
			for _, id := range c.ids() {
				if read := c.nodes[id].work(disks[id]); read > 0 {
					t.Fatalf("a worker of node %d read %d bytes", id, read)
				}
				if err := c.nodes[id].log.Flush(); err != nil {
					t.Fatal(err)
				}
			}
			c.deliver()
			c.advance()
		}
		if got := c.same(1); !slices.Equal(got, want) {
			t.Errorf("%d commands are there, want %d", len(got), len(want))
		}
		c.idle()
		for _, id := range c.ids() {
			if n := c.nodes[id].host.readAheadBytes.Load(); n != 0 {
				t.Errorf("node %d counts %d bytes that were read ahead", id, n)
			}
		}
	}
}
