package queues

import (
	"bytes"
	"testing"
)

func TestTailCacheCopiesIntoReusedMemory(t *testing.T) {
	const batches = 1000
	budget, data := newCacheBudget(64<<20), make([]byte, 5000)
	var c tailCache
	buffers := map[*byte]bool{}
	for index := range uint64(batches) {
		data[0] = byte(index)
		c.add(budget, index, 0, data)
		want := bytes.Clone(data)
		data[0]++ // the log reuses its memory too
		if got := c.find(index, 0); !bytes.Equal(got, want) {
			t.Fatalf("batch %d has changed", index)
		}
		buffers[&c.find(index, 0)[0]] = true
		c.evictBefore(budget, index)
	}
	// The race detector makes a sync.Pool drop a quarter of its items.
	if c.evictBefore(budget, batches); len(buffers) > batches/2 || budget.used.Load() != 0 {
		t.Errorf("%d batches took %d buffers, and %d bytes stay charged", batches, len(buffers), budget.used.Load())
	}
}

func TestBufferClassesFitTheirSizes(t *testing.T) {
	for n := range 1 << 17 {
		class, size := bufferClass(n)
		if again, same := bufferClass(size); size < n || size > max(64, n+n/4) || again != class || same != size {
			t.Fatalf("%d bytes get class %d with %d bytes", n, class, size)
		}
	}
}
