package netpoll

import "testing"

func TestBufferOfTheSmallestClassThatFits(t *testing.T) {
	for _, c := range []struct{ n, capacity int }{
		{0, 256}, {1, 256}, {256, 256}, {257, 1024}, {1024, 1024}, {1025, 4096}, {4096, 4096}, {4097, 16384},
		{16384, 16384}, {16385, 65536}, {65536, 65536}, {65537, 65537}, {1 << 20, 1 << 20},
	} {
		b := getBuffer(c.n)
		if len(b) != 0 || cap(b) != c.capacity {
			t.Errorf("getBuffer(%d): length %d capacity %d, want 0 and %d", c.n, len(b), cap(b), c.capacity)
		}
		putBuffer(b)
	}
}

func TestForeignBuffersAreIgnored(t *testing.T) {
	for range 100 {
		// This capacity matches no size class. If the buffer were pooled as 1 KiB, the next
		// getBuffer would overrun it.
		putBuffer(make([]byte, 300))
		if b := getBuffer(300); cap(b) != 1024 {
			t.Fatalf("getBuffer(300) has a capacity of %d", cap(b))
		}
	}
}

func TestGrownBufferKeepsItsContentsAndDoubles(t *testing.T) {
	b := getBuffer(10)
	moves := 0
	for i := range 1 << 18 {
		before := cap(b)
		b = append(growBuffer(b, 1), byte(i))
		if cap(b) != before {
			moves++
		}
	}
	for i := range b {
		if b[i] != byte(i) {
			t.Fatalf("byte %d was lost", i)
		}
	}
	if moves > 8 {
		t.Errorf("moved %d times while growing to %d bytes", moves, len(b))
	}
}

func BenchmarkBuffer(b *testing.B) {
	b.ReportAllocs()
	for b.Loop() {
		putBuffer(getBuffer(1000))
	}
}
