package faultydisk

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

var (
	// ErrSyncFailed is returned by a Sync that was made to fail with FailSync.
	ErrSyncFailed = errors.New("vfs: injected fsync failure")
	// ErrPowerOff is returned by every operation after the power was cut.
	ErrPowerOff = errors.New("vfs: power is off")

	// errCut is returned by the operation during which the power was cut. It wraps ErrPowerOff.
	errCut = fmt.Errorf("%w (cut during this operation)", ErrPowerOff)
)

// sector is the unit, in bytes, in which unsynced data survives or is lost in a power loss.
const sector = 512

// Disk is an in-memory disk that can simulate power loss and I/O errors. The same seed and
// sequence of operations produce the same faults, provided that operations are not concurrent.
// Create one with New. Faults can be configured at any time.
type Disk struct {
	d fileTree
	r *faultRules
}

// diskOperation is the type of an operation that modifies the disk.
type diskOperation byte

const (
	opWrite diskOperation = iota
	opSync
	opDir
	opSyncDir
)

// faultRules holds the fault configuration of a disk.
type faultRules struct {
	lieSync, lieDir bool // must be set before the disk is used

	mu struct {
		sync.Mutex
		rng      *rand.Rand
		watch    func() // called before each modifying operation
		ops      int    // number of modifying operations so far
		cutAt    int    // number of the operation that cuts the power; 0 means never
		off      bool
		failSync int // the n-th Sync from now fails; 0 means none
		capacity int64
		used     int64
		noFiles  bool // whether opening a file fails with ErrExhausted
	}
}

// New returns an empty disk with no faults configured.
func New(seed uint64) *Disk {
	r := &faultRules{}
	r.mu.rng = rand.New(rand.NewPCG(seed, 0x6d696c6c))
	r.mu.capacity = math.MaxInt64 / 2
	f := &Disk{r: r}
	f.d.init(r)
	return f
}

// Ops returns the number of modifying operations attempted so far: writes, truncations, syncs and
// directory changes. CutPower can interrupt any of them.
func (f *Disk) Ops() int {
	f.r.mu.Lock()
	defer f.r.mu.Unlock()
	return f.r.mu.ops
}

// CutPower schedules a power loss during the n-th modifying operation from now, where 1 is the
// next. That operation and all later ones fail with ErrPowerOff. Part of an interrupted write may
// survive in the disk that Crash returns.
func (f *Disk) CutPower(n int) {
	f.r.mu.Lock()
	defer f.r.mu.Unlock()
	f.r.mu.cutAt = f.r.mu.ops + n
}

// Watch sets a callback that is called before each modifying operation, on the operation's
// goroutine, until the power is off. The callback may call CutPower(1), configure other faults and
// call Crash, but must not modify the disk.
func (f *Disk) Watch(watch func()) {
	f.r.mu.Lock()
	defer f.r.mu.Unlock()
	f.r.mu.watch = watch
}

// FailSync makes the n-th file Sync from now fail. As on a real disk, the writes that it covered
// never become durable, even if a later Sync succeeds.
func (f *Disk) FailSync(n int) {
	f.r.mu.Lock()
	defer f.r.mu.Unlock()
	f.r.mu.failSync = n
}

// SetCapacity limits the total size of all files, in bytes. If the limit is below the current
// usage, no file can grow.
func (f *Disk) SetCapacity(n int64) {
	f.r.mu.Lock()
	defer f.r.mu.Unlock()
	f.r.mu.capacity = n
}

// Charge counts n more bytes against the capacity, or fewer if n is negative, for files that
// another file system keeps on the same disk. It returns vfs.ErrNoSpace if they do not fit. Crash
// does not carry the charges over.
func (f *Disk) Charge(n int64) error { return f.r.reserveSpace(n) }

// Used returns the total size of all files and charges, in bytes.
func (f *Disk) Used() int64 {
	f.r.mu.Lock()
	defer f.r.mu.Unlock()
	return f.r.mu.used
}

// Exhaust turns the simulation of file descriptor exhaustion on or off. While it is on, opening a
// file or directory fails with ErrExhausted.
func (f *Disk) Exhaust(on bool) {
	f.r.mu.Lock()
	defer f.r.mu.Unlock()
	f.r.mu.noFiles = on
}

// checkDescriptors returns vfs.ErrExhausted while descriptor exhaustion is being simulated.
func (r *faultRules) checkDescriptors() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.noFiles {
		return vfs.ErrExhausted
	}
	return nil
}

// LieAboutSync makes every Sync succeed without making data durable. Tests use it to verify that
// they would detect an acknowledgement sent before fsync. Call it before the disk is used.
func (f *Disk) LieAboutSync() { f.r.lieSync = true }

// LieAboutSyncDir makes every SyncDir succeed without effect. Tests use it to verify that they
// would detect a missing directory sync. Call it before the disk is used.
func (f *Disk) LieAboutSyncDir() { f.r.lieDir = true }

// Flip inverts one bit of a file, in both its current and its synced contents.
func (f *Disk) Flip(name string, off int64, bit uint) error {
	file, err := f.d.open(name, false)
	if err != nil {
		return err
	}
	n := &file.(*memFile).node.mu
	n.Lock()
	defer n.Unlock()
	if off >= int64(len(n.data)) {
		return fmt.Errorf("flip %s at %d: %w", name, off, io.EOF)
	}
	n.data[off] ^= 1 << (bit % 8)
	if off < int64(len(n.synced)) {
		n.synced[off] ^= 1 << (bit % 8)
	}
	return nil
}

// step counts a modifying operation and returns the fault to inject, if any.
func (r *faultRules) step(kind diskOperation) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if watch := r.mu.watch; watch != nil && !r.mu.off {
		r.mu.Unlock()
		watch()
		r.mu.Lock()
	}
	if r.mu.off {
		return ErrPowerOff
	}
	r.mu.ops++
	if r.mu.ops == r.mu.cutAt {
		r.mu.off = true
		return errCut
	}
	if kind == opSync && r.mu.failSync > 0 {
		r.mu.failSync--
		if r.mu.failSync == 0 {
			return ErrSyncFailed
		}
	}
	return nil
}

func (r *faultRules) checkPower() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.mu.off {
		return ErrPowerOff
	}
	return nil
}

// reserveSpace accounts for a file growing by n bytes, or shrinking if n is negative. It returns
// vfs.ErrNoSpace if the capacity would be exceeded.
func (r *faultRules) reserveSpace(n int64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if n > 0 && r.mu.used+n > r.mu.capacity {
		return vfs.ErrNoSpace
	}
	r.mu.used += n
	return nil
}

func (r *faultRules) release(n int64) { _ = r.reserveSpace(-n) } // releasing space cannot fail

// recordUnsynced records a write that a power loss may undo. The inode's lock must be held.
func (r *faultRules) recordUnsynced(n *inode, e unsyncedWrite) {
	e.data = bytes.Clone(e.data)
	n.mu.pending = append(n.mu.pending, e)
}

// Crash returns a new disk with the contents that could remain after a power loss. The new disk has
// the same capacity and sync behavior, is powered on, and has no power loss scheduled. Each call
// may return different contents, determined by the seed. The original disk is not modified, and
// stays off if its power was cut.
func (f *Disk) Crash() *Disk {
	f.r.mu.Lock()
	rng := rand.New(rand.NewPCG(f.r.mu.rng.Uint64(), f.r.mu.rng.Uint64()))
	capacity := f.r.mu.capacity
	f.r.mu.Unlock()
	found := New(rng.Uint64())
	found.r.mu.capacity = capacity
	found.r.lieSync, found.r.lieDir = f.r.lieSync, f.r.lieDir
	f.d.mu.Lock()
	defer f.d.mu.Unlock()
	c := powerLossCopier{rng: rng, files: make(map[*inode]*inode)}
	found.d.mu.root = c.dir(f.d.mu.root)
	for _, n := range c.files {
		found.r.mu.used += int64(len(n.mu.data))
	}
	return found
}

// powerLossCopier copies a file tree, and randomly loses or tears unsynced changes.
type powerLossCopier struct {
	rng *rand.Rand
	// files maps each file to its copy. A file is copied only once, although an unsynced rename can
	// leave it with two names.
	files map[*inode]*inode
}

func (c *powerLossCopier) dir(d *dir) *dir {
	names := make(map[string]any)
	maps.Copy(names, d.synced)
	for _, op := range d.journal {
		if c.rng.IntN(2) == 0 {
			op.apply(names)
		}
	}
	out := newDir()
	for _, n := range slices.Sorted(maps.Keys(names)) {
		var copied any
		switch e := names[n].(type) {
		case *dir:
			copied = c.dir(e)
		case *inode:
			copied = c.file(e)
		}
		out.entries[n], out.synced[n] = copied, copied
	}
	return out
}

func (c *powerLossCopier) file(n *inode) *inode {
	if done := c.files[n]; done != nil {
		return done
	}
	n.mu.RLock()
	defer n.mu.RUnlock()
	b := bytes.Clone(n.mu.synced)
	switch c.rng.IntN(4) {
	case 0: // all unsynced writes are lost
	case 1: // all writes survive, but the last one is truncated
		for i, e := range n.mu.pending {
			if i == len(n.mu.pending)-1 && e.data != nil {
				e.data = e.data[:c.rng.IntN(len(e.data)+1)]
				e.size = max(int64(len(b)), e.off+int64(len(e.data)))
			}
			b = e.apply(b)
		}
	default: // each sector of each write survives independently
		for _, e := range n.mu.pending {
			b = c.sectors(b, e)
		}
	}
	out := &inode{}
	out.mu.data, out.mu.synced = b, bytes.Clone(b)
	c.files[n] = out
	return out
}

// sectors applies a write to b sector by sector. Each sector is randomly kept, lost or torn.
func (c *powerLossCopier) sectors(b []byte, e unsyncedWrite) []byte {
	if e.data == nil {
		if c.rng.IntN(2) == 0 {
			return resize(b, e.size)
		}
		return b
	}
	for from := int64(0); from < int64(len(e.data)); {
		to := min(from+sector-(e.off+from)%sector, int64(len(e.data)))
		part := unsyncedWrite{off: e.off + from, data: e.data[from:to]}
		switch c.rng.IntN(8) {
		case 0, 1, 2: // the sector is lost
		case 3: // only the start of the sector is written
			part.data = part.data[:c.rng.IntN(len(part.data)+1)]
			b = part.apply(b)
		default:
			b = part.apply(b)
		}
		from = to
	}
	return b
}

// Create implements FS.
func (f *Disk) Create(name string) (vfs.File, error) {
	if err := f.r.checkDescriptors(); err != nil {
		return nil, err
	}
	return f.d.create(name)
}

// Open implements FS.
func (f *Disk) Open(name string) (vfs.File, error) {
	if err := f.r.checkDescriptors(); err != nil {
		return nil, err
	}
	return f.d.open(name, true)
}

// OpenWrite implements FS.
func (f *Disk) OpenWrite(name string) (vfs.File, error) {
	if err := f.r.checkDescriptors(); err != nil {
		return nil, err
	}
	return f.d.open(name, false)
}

// Remove implements FS.
func (f *Disk) Remove(name string) error { return f.d.remove(name) }

// Rename implements FS, within one directory.
func (f *Disk) Rename(oldName, newName string) error { return f.d.rename(oldName, newName) }

// List implements FS.
func (f *Disk) List(name string) ([]string, error) { return f.d.list(name) }

// MkdirAll implements FS.
func (f *Disk) MkdirAll(name string) error { return f.d.mkdirAll(name) }

// SyncDir implements FS.
func (f *Disk) SyncDir(name string) error {
	if err := f.r.checkDescriptors(); err != nil {
		return err
	}
	return f.d.syncDir(name)
}

// Lock implements FS.
func (f *Disk) Lock(name string) (io.Closer, error) { return f.d.lock(name) }

// Space implements FS.
func (f *Disk) Space(string) (vfs.Space, error) {
	f.r.mu.Lock()
	defer f.r.mu.Unlock()
	if f.r.mu.off {
		return vfs.Space{}, ErrPowerOff
	}
	return vfs.Space{Free: max(0, f.r.mu.capacity-f.r.mu.used), Total: f.r.mu.capacity}, nil
}
