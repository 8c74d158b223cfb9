package mesh

import (
	"fmt"
	"iter"
	"strings"
	"testing"
	"time"
)

// streamRecorder is a StreamHandler that records its callbacks.
type streamRecorder struct {
	t       *testing.T
	streams chan *Stream
	heard   chan string
}

func newTalk(t *testing.T) streamRecorder {
	return streamRecorder{t, make(chan *Stream, 2), make(chan string, 16)}
}

func (r streamRecorder) Linked(node uint64, s *Stream) {
	r.heard <- fmt.Sprint("linked ", node)
	r.streams <- s
}
func (r streamRecorder) Frames(node uint64, frames iter.Seq2[byte, []byte]) {
	for kind, body := range frames {
		r.heard <- fmt.Sprintf("%d %s from %d", kind, body, node)
	}
}
func (r streamRecorder) Lost(node uint64) { r.heard <- fmt.Sprint("lost ", node) }

func (r streamRecorder) next(want string) {
	r.t.Helper()
	select {
	case got := <-r.heard:
		if got != want {
			r.t.Fatalf("heard %.80s; want %.80s", got, want)
		}
	case <-time.After(time.Minute):
		r.t.Fatalf("not heard: %.80s", want)
	}
}

// A handler receives Linked before a link's frames and Lost after them. Frames queued for one link
// are not sent on the next.
func TestStreamCallbacksAreOrderedPerLink(t *testing.T) {
	a, b := two(t, func(*Options) {})
	ta, tb := newTalk(t), newTalk(t)
	a.mesh.HandleStreams("talk", ta)
	b.mesh.HandleStreams("talk", tb)
	a.start(b)
	b.start(a)
	s, long := <-ta.streams, strings.Repeat("x", 2*readSize)
	s.Add(7, []byte("one, "), []byte("two"))
	s.Add(8, []byte(long))
	s.Flush()
	tb.next("linked 1")
	tb.next("7 one, two from 1")
	tb.next("8 " + long + " from 1")
	a.mesh.peer(2).link.Load().end("a test")
	s.Add(7, []byte("late"))
	s.Flush()
	tb.next("lost 1")
	again := <-ta.streams
	again.Add(7, []byte("again"))
	again.Flush()
	tb.next("linked 1")
	tb.next("7 again from 1")
}

// slowRecorder is a streamRecorder whose Linked blocks until the link has ended.
type slowRecorder struct{ streamRecorder }

func (r slowRecorder) Linked(node uint64, s *Stream) {
	r.streamRecorder.Linked(node, s)
	<-s.Ended()
}

// If a link ends while Linked is running, its frames are not passed to the handler.
func TestFramesAreDiscardedIfLinkEndsDuringLinked(t *testing.T) {
	a, b := two(t, func(*Options) {})
	ta, tb := newTalk(t), newTalk(t)
	a.mesh.HandleStreams("talk", ta)
	b.mesh.HandleStreams("talk", slowRecorder{tb})
	a.start(b)
	b.start(a)
	for range 10 {
		s := <-ta.streams
		s.Add(7, []byte("early"))
		s.Flush()
		tb.next("linked 1")
		<-tb.streams
		b.mesh.peer(1).link.Load().end("a test")
		tb.next("lost 1")
		for range 2 {
			<-ta.heard // discard the "linked" and "lost" events
		}
	}
}
