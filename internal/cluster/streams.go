package cluster

import (
	"iter"
	"sync"
)

// StreamHandler exchanges frames with the same package on other nodes. It has a connection of its
// own to each node, so that what it sends holds up neither logs nor heartbeats. Its methods are
// called in order for each link of a node, by one goroutine: Linked, then Frames for what comes,
// then Lost.
type StreamHandler interface {
	// Linked says that there is a link to a node. What is sent on s comes to its like there, in
	// order, unless the link is lost.
	Linked(node uint64, s *Stream)
	// Frames takes kinds and bodies of what has come at once, to the last. The bytes of each are
	// valid until the next. While it blocks, what the other node sends waits there.
	Frames(node uint64, frames iter.Seq2[byte, []byte])
	// Lost says that the link has ended. Frames of both directions may be lost.
	Lost(node uint64)
}

// maxStreamFrame bounds a frame of a stream, in bytes: it is more than the longest packet of MQTT.
const maxStreamFrame = 272 << 20

// streamSet holds the streams of one StreamHandler to all nodes.
type streamSet struct {
	name connectionPurpose
	with StreamHandler
	mu   sync.Mutex
	// guarded by mu: full while a link of the node is served. No mutex, as the handler may wait
	busy map[uint64]chan struct{}
}

// HandleStreams has every link carry a stream, by a name of its own. It is called before Start, and
// alike on all nodes.
func (m *Mesh) HandleStreams(name string, with StreamHandler) {
	m.streams = append(m.streams, &streamSet{name: connectionPurpose(name), with: with, busy: map[uint64]chan struct{}{}})
}

// purposes are those of the connections that a link has.
func (m *Mesh) purposes() []connectionPurpose {
	list := []connectionPurpose{forFrames, forBeats}
	for _, c := range m.streams {
		list = append(list, c.name)
	}
	return list
}

func (c *streamSet) of(node uint64) chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.busy[node] == nil {
		c.busy[node] = make(chan struct{}, 1)
	}
	return c.busy[node]
}

// converse serves a link to its end, after the one before.
func (c *streamSet) converse(l *link, s *Stream) error {
	busy := c.of(l.peer.number)
	busy <- struct{}{}
	defer func() { <-busy }()
	c.with.Linked(l.peer.number, s)
	defer c.with.Lost(l.peer.number)
	select {
	case <-l.ended: // Linked may have given up: what has arrived is for nobody
		return nil
	default:
	}
	f := framesOf(l.conns[c.name], maxStreamFrame)
	for {
		kind, body, err := f.next()
		if err != nil {
			return err
		}
		c.with.Frames(l.peer.number, func(yield func(byte, []byte) bool) {
			for yield(kind, body) && f.ready() {
				kind, body, err = f.next()
			}
		})
		if err != nil {
			return err
		}
	}
}

// Stream takes the frames of a stream for one node, as long as a link lasts; then it forgets them.
// Any goroutine may use it.
type Stream struct {
	l   *link
	out *writeQueue
}

// Add has a frame wait for Flush. Its body is all parts, one behind the other. It gives the number
// of bytes that wait now, beside those that are being written.
func (s *Stream) Add(kind byte, parts ...[]byte) (waiting int) {
	s.out.mu.Lock()
	defer s.out.mu.Unlock()
	select {
	case <-s.l.ended:
	default:
		s.out.add(kind, parts...)
	}
	return s.out.waiting.size
}

// Waiting gives the same without a frame.
func (s *Stream) Waiting() int {
	s.out.mu.Lock()
	defer s.out.mu.Unlock()
	return s.out.waiting.size
}

// Flush sends what waits.
func (s *Stream) Flush() { s.out.flush() }

// Version is the newest version of the protocol that both nodes speak.
func (s *Stream) Version() int { return min(newestProtocol, int(s.l.peer.newest.Load())) }

// Ended is closed when the link ends.
func (s *Stream) Ended() <-chan struct{} { return s.l.ended }
