package mesh

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// Kinds of frames on a link's forFrames connection.
const (
	frameMessage = 1 // Raft group number as a uvarint, followed by a raftpb.Message
	framePost    = 2 // a message for the MessageHandler
	frameLogEnd  = 3 // the end of the sender's log; see LogEnd.append
	framePing    = 4 // the sender's time as a uvarint
	framePong    = 5 // the body of a framePing
	// maxFrame is the maximum frame size in bytes. It exceeds the largest log entry plus its
	// overhead.
	maxFrame = 64 << 20
)

// link is the set of connections between two nodes.
type link struct {
	id             uint64
	peer           *peer
	createdAt      time.Time
	firstRoundTrip time.Duration                  // measured by confirm
	via            uint64                         // node that relays this link; 0 for a direct link
	conns          map[connectionPurpose]net.Conn // read-only once the link is complete
	frames         *writeQueue                    // send queue of the forFrames connection
	heartbeatReads atomic.Uint32                  // number of reads on the heartbeat connection
	missedBeats    atomic.Int32                   // copy of silence.beats for other goroutines
	silence        linkSilence                    // owned by the heartbeat goroutine
	beats          *heartbeatQueue                // nil if heartbeats are written directly
	// Last LogEnd sent; owned by the goroutine that writes frames.
	sentLogEnd LogEnd
	ended      chan struct{} // closed by end
	once       sync.Once
	endReason  string // why the link ended; valid once ended is closed
}

func newLink(p *peer, id, over uint64) *link {
	l := &link{id: id, peer: p, createdAt: time.Now(), via: over, conns: map[connectionPurpose]net.Conn{}, frames: newWriteQueue(), ended: make(chan struct{})}
	l.frames.prefix = l.logEndFrame
	return l
}

// logEndFrame returns a frame that carries the current end of this node's write-ahead log (see
// LogEnd). It returns nil if the end has not changed since the last such frame. The frame must be
// written before any message that might acknowledge data up to that end; see RollbackDetector.
func (l *link) logEndFrame() []byte {
	now := l.peer.mesh.o.RollbackDetector.localEnd()
	if now == l.sentLogEnd {
		return nil
	}
	l.sentLogEnd = now
	body := now.append(nil)
	head := encodeFrameHeader(frameLogEnd, len(body))
	return append(head[:], body...)
}

// isComplete reports whether all of the link's connections have been established.
func (l *link) isComplete() bool { return len(l.conns) == len(l.peer.mesh.purposes()) }

// Close implements io.Closer.
func (l *link) Close() (err error) {
	l.peer.mesh.beats.unregister(l.beats)
	for _, c := range l.conns {
		err = errors.Join(err, c.Close())
	}
	return err
}

func (l *link) end(why string) {
	l.once.Do(func() {
		l.endReason = why
		close(l.ended)
	})
}

// run starts the link's reader and writer goroutines, and returns after the link has ended and they
// have exited.
func (l *link) run() {
	p := l.peer
	l.beats = p.mesh.beats.register(socketOf(l.conns[forBeats]))
	p.roundTrip.record(l.firstRoundTrip, true)
	p.linkUp(l)
	var all sync.WaitGroup
	each := func(serve func() error) {
		all.Go(func() {
			if err := serve(); err != nil {
				l.end(err.Error())
			}
		})
	}
	each(l.read)
	each(func() error { return l.write(forFrames, l.frames) })
	each(l.readHeartbeats)
	each(l.ping)
	each(func() error { return watchForStall(l.ended, slices.Collect(maps.Values(l.conns))...) })
	for _, c := range p.mesh.streams {
		s := &Stream{l, newWriteQueue()}
		each(func() error { return c.serve(l, s) })
		each(func() error { return l.write(c.name, s.out) })
	}
	select {
	case <-l.ended:
	case <-p.ctx.Done():
		l.end("the peer was removed from the cluster, or this node is stopping")
	}
	p.recordLinkEnd(l)
	p.linkDown(l)
	_ = l.Close()
	all.Wait()
	if p.ctx.Err() == nil {
		p.mesh.o.Log.Warn("lost the connection to another node", "node", p.number, "name", p.name, "reason", l.endReason, "round_trip", p.roundTrip.get().Round(time.Microsecond))
	}
}

// readHeartbeats reads the peer's heartbeats until the connection fails or is closed.
func (l *link) readHeartbeats() error {
	var b [64]byte
	for {
		n, err := l.conns[forBeats].Read(b[:])
		if err != nil {
			return err
		}
		l.heartbeatReads.Add(1)
		l.peer.detector.setReportedGap(b[n-1])
	}
}

// send queues a frame, and returns false if the send queue is full. A body longer than ShortPost is
// not copied, so the caller must not modify it afterwards.
func (l *link) send(kind byte, body []byte) bool {
	o := l.frames
	o.mu.Lock()
	defer o.mu.Unlock()
	if !l.fits(len(body)) {
		return false
	}
	o.begin(kind, len(body))
	o.waiting.appendShared(body)
	o.flush()
	return true
}

// maxControlBody is the size in bytes up to which a frame body is treated as a control message,
// such as an acknowledgement or a flow control update. Control messages are not retransmitted, so
// they get extra space in the send queue.
const maxControlBody = 512

// fits reports whether the send queue has space for a body of the given size. Control messages may
// fill the queue up to twice Options.MaxQueuedBytes. It must be called with frames.mu held.
func (l *link) fits(size int) bool {
	n, limit := l.frames.waiting.size, l.peer.mesh.o.MaxQueuedBytes
	if size <= maxControlBody {
		limit *= 2
	}
	return n == 0 || n+size <= limit
}

// read reads and dispatches frames from the forFrames connection until an error occurs.
func (l *link) read() error {
	f := newFrameReader(l.conns[forFrames], maxFrame)
	for {
		kind, body, err := f.next()
		if err == nil {
			err = l.handleFrame(f, kind, body)
		}
		if err != nil {
			return err
		}
	}
}

// handleFrame passes a received frame to its handler, unless the link has ended.
func (l *link) handleFrame(f *frameReader, kind byte, body []byte) error {
	p := l.peer
	p.receiveMu.Lock()
	defer p.receiveMu.Unlock()
	select {
	case <-l.ended:
		// Drop the frame. The handlers may already have been notified that the link is down, and a
		// late frame must not undo their cleanup.
		return net.ErrClosed
	default:
	}
	switch kind {
	case frameMessage:
		group, m, err := parseMessage(body, f.retain)
		if err != nil {
			return err
		}
		p.mesh.groups.Receive(p.number, group, m)
	case framePost:
		p.mesh.messages.HandleMessage(p.number, body)
	case framePing:
		l.send(framePong, bytes.Clone(body))
	case framePong:
		l.handlePong(body)
	case frameLogEnd:
		return p.mesh.o.RollbackDetector.recordPeerEnd(p.number, body)
	default:
		return fmt.Errorf("received a frame of unknown kind %d", kind)
	}
	return nil
}
