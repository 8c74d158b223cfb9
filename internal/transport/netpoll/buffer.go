package netpoll

import (
	"math/bits"
	"sync"
	"unsafe"
)

// Buffers are pooled in five size classes: 256 B, 1 KiB, 4 KiB, 16 KiB and 64 KiB. Any goroutine
// may call getBuffer and putBuffer, which do not allocate once the pools are warm. Larger buffers
// are rare and are not pooled, so that one large packet does not pin memory.
//
// The pools are sync.Pools rather than custom free lists. They cache per processor, so a loop that
// returns its own buffer takes no lock, and the garbage collector empties them when the load drops.

const (
	// Capacities of the smallest and largest size classes, in bytes.
	smallestBuffer = 256
	largestBuffer  = 64 << 10

	bufferClasses   = 5
	firstBufferBits = 8 // 1<<8 == smallestBuffer
	bufferStepBits  = 2 // each class is four times the previous one
)

// bufferPools hold unsafe.Pointers to arrays of the class's size: a pointer fits an interface
// without an allocation, a slice does not.
var bufferPools [bufferClasses]sync.Pool

// getBuffer returns an empty slice with a capacity of at least n bytes. Its contents beyond the
// length are arbitrary.
func getBuffer(n int) []byte {
	class := bufferClass(n)
	if class < 0 {
		return make([]byte, 0, n)
	}
	size := smallestBuffer << (bufferStepBits * class)
	if p, ok := bufferPools[class].Get().(unsafe.Pointer); ok {
		return unsafe.Slice((*byte)(p), size)[:0]
	}
	return make([]byte, 0, size)
}

// putBuffer returns a buffer from getBuffer to its pool. The slice b must start at the same address
// as the original, and the caller must not use it or any subslice afterwards. Slices whose capacity
// matches no size class are dropped.
func putBuffer(b []byte) {
	size := cap(b)
	class := bufferClass(size)
	if class < 0 || size != smallestBuffer<<(bufferStepBits*class) {
		return
	}
	bufferPools[class].Put(unsafe.Pointer(unsafe.SliceData(b)))
}

// growBuffer returns a slice with the contents of b and capacity for at least n more bytes. If it
// has to reallocate, it returns b to the pool. The capacity at least doubles, so filling a buffer
// in small steps copies each byte a bounded number of times.
func growBuffer(b []byte, n int) []byte {
	if cap(b)-len(b) >= n {
		return b
	}
	grown := append(getBuffer(max(len(b)+n, 2*cap(b))), b...)
	putBuffer(b)
	return grown
}

// bufferClass returns the smallest class that holds n bytes, or -1 if none does.
func bufferClass(n int) int {
	if n <= smallestBuffer {
		return 0
	}
	if n > largestBuffer {
		return -1
	}
	return (bits.Len(uint(n-1)) - firstBufferBits + bufferStepBits - 1) / bufferStepBits
}
