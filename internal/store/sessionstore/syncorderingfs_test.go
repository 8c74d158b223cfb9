package sessionstore

import (
	"log/slog"
	"math/rand/v2"
	"path"
	"strings"
	"sync"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
)

// outages captures the disk state that a power loss would leave at each write. Each capture keeps a
// different subset of the unsynced data.
type outages struct {
	fs  *vfs.MemFS
	rng *rand.Rand

	mu      sync.Mutex
	durable func() uint64 // guarded by mu
	found   []outage      // guarded by mu
	loose   string        // guarded by mu; a marker created since the last directory sync
	early   string        // guarded by mu; a marker removed while loose was set
}

type outage struct {
	op      errorfs.Op
	fs      *vfs.MemFS
	durable uint64 // log index up to which the state must survive
}

// MaybeError implements errorfs.Injector: it is called before each operation.
func (o *outages) MaybeError(op errorfs.Op) error {
	if op.Kind.ReadOrWrite() != errorfs.OpIsWrite {
		return nil
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	switch marker := strings.HasPrefix(path.Base(op.Path), "marker."); {
	case marker && op.Kind == errorfs.OpCreate:
		o.loose = op.Path
	case marker && op.Kind == errorfs.OpRemove && o.loose != "":
		o.early = op.Path
	case op.Kind == errorfs.OpFileSync && op.Path == "db":
		o.loose = ""
	}
	for range 3 {
		after := o.fs.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: o.rng})
		o.found = append(o.found, outage{op, after, o.durable()})
	}
	return nil
}

func (o *outages) String() string { return "outages" }

// The store opens after a power loss during any write, whichever unsynced data survives, and
// contains everything that it reported as durable.
func TestPowerLossInEveryWrite(t *testing.T) {
	o := &outages{fs: vfs.NewCrashableMem(), rng: rand.New(rand.NewPCG(1, 1)), durable: func() uint64 { return 0 }}
	open := func(fs vfs.FS) (*Store, error) {
		return OpenStore(StoreOptions{FS: fs, Dir: "db", Log: slog.New(slog.DiscardHandler), FlushThreshold: 1 << 10})
	}
	for start := range uint64(3) {
		s, err := open(errorfs.Wrap(o.fs, o))
		if err != nil {
			t.Fatal(err)
		}
		o.mu.Lock()
		o.durable = func() uint64 { return s.Durable(0) }
		o.mu.Unlock()
		for i := start*10 + 1; i <= start*10+10; i++ {
			s.Machine(0).Add(i, retainProposal("t", "x"))
			if err := s.Machine(0).Commit(i); err != nil {
				t.Fatal(err)
			}
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if o.early != "" {
		t.Errorf("%s is removed before the one that replaces it is durable", o.early)
	}
	for i, c := range o.found {
		s, err := open(c.fs)
		if err != nil {
			t.Errorf("%d, power loss in %v: %v", i, c.op, err)
			continue
		}
		if got := s.Machine(0).Index(); got < c.durable {
			t.Errorf("%d, power loss in %v: entry %d is there, %d was durable", i, c.op, got, c.durable)
		}
		if err := s.Close(); err != nil {
			t.Error(err)
		}
	}
	t.Logf("%d outages", len(o.found))
}
