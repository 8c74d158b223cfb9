package mesh

import (
	"bufio"
	"iter"
	"sync"
	"time"
)

// StreamHandler exchanges frames with the handler of the same name on other nodes. It has a
// dedicated connection to each node, so its traffic delays neither logs nor heartbeats.
//
// For each link, one goroutine calls Linked, then Frames as data arrives, then Lost. The calls for
// successive links to one node do not overlap.
type StreamHandler interface {
	// Linked is called when a link to a node is established. Frames sent on s reach that node's
	// handler in order, unless the link is lost.
	Linked(node uint64, s *Stream)
	// Frames is called with the kind and body of each frame in a received batch, and must iterate
	// over all of them. The bodies are valid until Frames returns. While Frames blocks, the
	// sending node queues further frames.
	Frames(node uint64, frames iter.Seq2[byte, []byte])
	// Lost is called when the link has ended. Frames in either direction may have been lost.
	Lost(node uint64)
}

// maxStreamFrame is the maximum size of a stream frame, in bytes. It exceeds the largest MQTT
// packet.
const maxStreamFrame = 272 << 20

// streamReadSize limits a batch of frames, in bytes. A handler can spread a large one over cores.
const streamReadSize = 128 << 10

// streamSet holds the streams of one StreamHandler to all nodes.
type streamSet struct {
	name    connectionPurpose
	handler StreamHandler
	mu      sync.Mutex
	// busy holds one semaphore per node. streamSet.serve holds a node's semaphore while it serves a
	// link to that node. The semaphores are channels instead of mutexes because the handler may
	// block. The map is guarded by mu.
	busy map[uint64]chan struct{}
}

// HandleStreams adds a stream with a unique name to every link. It must be called before Start,
// with the same names on all nodes.
func (m *Mesh) HandleStreams(name string, with StreamHandler) {
	m.streams = append(m.streams, &streamSet{name: connectionPurpose(name), handler: with, busy: map[uint64]chan struct{}{}})
}

// purposes returns the purposes of the connections that make up a link.
func (m *Mesh) purposes() []connectionPurpose {
	list := []connectionPurpose{forFrames, forBeats}
	for _, c := range m.streams {
		list = append(list, c.name)
	}
	return list
}

func (ss *streamSet) semaphoreFor(node uint64) chan struct{} {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	if ss.busy[node] == nil {
		ss.busy[node] = make(chan struct{}, 1)
	}
	return ss.busy[node]
}

// serve passes a link's frames to the handler until the link ends. It first waits until the
// previous link to the same node is no longer being served.
func (ss *streamSet) serve(l *link, s *Stream) error {
	busy := ss.semaphoreFor(l.peer.number)
	busy <- struct{}{}
	defer func() { <-busy }()
	ss.handler.Linked(l.peer.number, s)
	defer ss.handler.Lost(l.peer.number)
	select {
	// If the link ended while Linked was running, the handler may not be ready for frames, so
	// discard them.
	case <-l.ended:
		return nil
	default:
	}
	f := &frameReader{r: bufio.NewReaderSize(l.conns[ss.name], streamReadSize), maxLength: maxStreamFrame}
	for {
		kind, body, err := f.next()
		if err != nil {
			return err
		}
		ss.handler.Frames(l.peer.number, func(yield func(byte, []byte) bool) {
			for yield(kind, body) && f.ready() {
				kind, body, err = f.next()
			}
		})
		if err != nil {
			return err
		}
	}
}

// Stream sends frames to one node over one link. After the link ends, it discards them. It is safe
// for concurrent use.
type Stream struct {
	l   *link
	out *writeQueue
}

// Add queues a frame whose body is the concatenation of parts, which are copied. Call Flush to send
// it. Add returns the number of bytes queued, excluding any that are currently being written.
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

// QueuedBytes returns the number of bytes queued, excluding any that are currently being written.
func (s *Stream) QueuedBytes() int {
	s.out.mu.Lock()
	defer s.out.mu.Unlock()
	return s.out.waiting.size
}

// Silence returns how long the peer has sent nothing, in whole heartbeat intervals. This node does
// not close the link for silence before that has reached MinSilence.
func (s *Stream) Silence() time.Duration {
	return time.Duration(s.l.missedBeats.Load()) * heartbeatInterval
}

// Flush starts sending the queued frames. It does not block.
func (s *Stream) Flush() { s.out.flush() }

// Ended returns a channel that is closed when the link ends.
func (s *Stream) Ended() <-chan struct{} { return s.l.ended }
