package datadir

import (
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/test/support/faultydisk"
)

func TestBallast(t *testing.T) {
	fs := faultydisk.New(1)
	d, err := Open(fs, "data")
	if err != nil {
		t.Fatal(err)
	}
	free := func() int64 {
		s, err := fs.Space("data")
		if err != nil {
			t.Fatal(err)
		}
		return s.Free
	}
	const size = 1 << 20
	fs.SetCapacity(size + 1000)
	before, b := free(), d.Ballast(size)
	for range 2 { // the second Reserve must have no effect
		if err := b.Reserve(); err != nil || free() != before-size {
			t.Fatalf("Take: %v, and %d of %d bytes are free", err, free(), before)
		}
	}
	for range 2 {
		if err := b.Release(); err != nil || free() != before {
			t.Fatalf("Drop: %v, and %d of %d bytes are free", err, free(), before)
		}
	}
	fs.SetCapacity(size / 2)
	before = free()
	if err := errors.Join(b.Reserve(), d.Ballast(0).Reserve()); err != nil || free() != before {
		t.Errorf("Take on a full disk: %v, and %d of %d bytes are free", err, free(), before)
	}
	if err := d.Close(); err != nil {
		t.Error(err)
	}
}

// The log's preparer and its reclaimer can need the ballast at once. Simulated time must pass while
// one of them waits for a slow disk, or this test never ends.
func TestBallastIsSharedOnSlowDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := faultydisk.New(1)
		d, err := Open(fs, "data")
		if err != nil {
			t.Fatal(err)
		}
		defer d.Close()
		fs.Watch(func() { time.Sleep(time.Millisecond) })
		b := d.Ballast(1 << 20)
		var users sync.WaitGroup
		for range 2 {
			users.Go(func() {
				if err := errors.Join(b.Reserve(), b.Release()); err != nil {
					t.Error(err)
				}
			})
		}
		users.Wait()
	})
}
