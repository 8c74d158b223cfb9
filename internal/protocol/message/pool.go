package message

import "sync"

// classes lists the sizes of the pooled buffers. Each buffer has room for a payload of a common
// size (64 B, 256 B, 1 KiB, 4 KiB, 16 KiB, 64 KiB) plus a topic and properties. The Go allocator
// provides buffers of exactly these sizes, so no memory is lost to rounding.
var classes = [...]int{128, 384, 1280, 4864, 18432, MinUnpooledSize - 1}

// MinUnpooledSize is the size in bytes from which a kept message's buffer is never reused. Its
// bytes therefore stay valid after the last Release.
const MinUnpooledSize = 72<<10 + 1

const noClass = -1

var pools [len(classes)]sync.Pool

// classOf returns the smallest size class that holds n bytes, or noClass.
func classOf(n int) int8 {
	for i, size := range classes {
		if n <= size {
			return int8(i)
		}
	}
	return noClass
}

// acquire returns a message whose buffer has a capacity of at least n bytes.
func acquire(n int) *Message {
	c := classOf(n)
	if c == noClass {
		return &Message{class: noClass, buf: make([]byte, 0, n)}
	}
	if m, _ := pools[c].Get().(*Message); m != nil {
		return m
	}
	return &Message{class: c, buf: make([]byte, 0, classes[c])}
}

// recycle returns a message with no remaining references to its pool.
func recycle(m *Message) {
	m.Topic = nil
	m.Props = nil
	m.Payload = nil
	m.Author = ""
	if m.class == noClass {
		m.buf = nil
		return
	}
	pools[m.class].Put(m)
}
