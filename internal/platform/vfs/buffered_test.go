package vfs_test

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/test/support/faultydisk"
)

// A buffered file reads like an ordinary one, and writes consecutive data with one operation.
func TestBufferWrites(t *testing.T) {
	disk, rng := faultydisk.New(1), rand.New(rand.NewPCG(1, 1))
	f, err := vfs.BufferWrites(disk).Create("f")
	if err != nil {
		t.Fatal(err)
	}
	want := make([]byte, 1<<20)
	if err := f.Allocate(int64(len(want))); err != nil {
		t.Fatal(err)
	}
	before, off := disk.Ops(), 0
	for i := range 200 {
		if i == 100 && disk.Ops() != before {
			t.Errorf("100 consecutive writes caused %d disk operations before a sync", disk.Ops()-before)
		}
		if i > 100 && rng.IntN(4) == 0 {
			off = rng.IntN(len(want) / 2)
		}
		b := bytes.Repeat([]byte{byte(i + 1)}, 1+rng.IntN(1000))
		if _, err := f.WriteAt(b, int64(off)); err != nil {
			t.Fatal(err)
		}
		off += copy(want[off:], b)
		from, got := max(0, off-rng.IntN(3000)), make([]byte, rng.IntN(3000))
		if _, err := f.ReadAt(got, int64(from)); err != nil || !bytes.Equal(got, want[from:][:len(got)]) {
			t.Fatalf("write %d: wrong data at offset %d, error %v", i, from, err)
		}
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
	if f, err = disk.Open("f"); err != nil {
		t.Fatal(err)
	}
	got := make([]byte, len(want))
	if _, err := f.ReadAt(got, 0); err != nil || !bytes.Equal(got, want) {
		t.Errorf("wrong data after Close, error %v", err)
	}
}
