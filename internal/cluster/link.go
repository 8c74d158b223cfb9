package cluster

import (
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
)

// Kinds of frames of logs and queues.
const (
	frameMessage = 1 // group uvarint, raftpb.Message
	framePost    = 2 // see MessageHandler
	frameLogEnd  = 3 // see LogEnd.append: how far the log of the sender has come
	// maxFrame is more than the longest entry of a log and what goes with it.
	maxFrame = 64 << 20
)

// link is the set of connections between two nodes.
type link struct {
	id      uint64
	peer    *peer
	over    uint64                         // the node that it makes a detour over; 0: none
	conns   map[connectionPurpose]net.Conn // constant once there is one for each purpose
	frames  *writeQueue                    // of forFrames
	heard   atomic.Uint32                  // reads that brought beats
	silence linkSilence                    // of the heartbeat
	beats   *heartbeatQueue                // of beats; nil: each is sent when it is made
	told    LogEnd                         // that the other side knows; of who writes frames
	ended   chan struct{}                  // closed by end
	once    sync.Once
	why     string // it ended; read after ended
}

func newLink(p *peer, id, over uint64) *link {
	l := &link{id: id, peer: p, over: over, conns: map[connectionPurpose]net.Conn{}, frames: newWriteQueue(), ended: make(chan struct{})}
	l.frames.ahead = l.logEnd
	return l
}

// logEnd gives a frame that says how far this node's log has come, nil if the other side knows. It
// goes ahead of whatever may promise what is there: see RollbackDetector.
func (l *link) logEnd() []byte {
	now := l.peer.mesh.o.HighWater.now()
	if now == l.told || l.peer.newest.Load() < logEndProtocol {
		return nil
	}
	l.told = now
	body := now.append(nil)
	head := headOf(frameLogEnd, len(body))
	return append(head[:], body...)
}

// whole tells whether each of a link's connections is there.
func (l *link) whole() bool { return len(l.conns) == len(l.peer.mesh.purposes()) }

// Close implements io.Closer.
func (l *link) Close() (err error) {
	l.peer.mesh.beats.drop(l.beats)
	for _, c := range l.conns {
		err = errors.Join(err, c.Close())
	}
	return err
}

func (l *link) end(why string) {
	l.once.Do(func() {
		l.why = why
		close(l.ended)
	})
}

// run serves a link to its end.
func (l *link) run() {
	p := l.peer
	l.beats = p.mesh.beats.take(socketOf(l.conns[forBeats]))
	p.rise(l)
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
	each(l.hear)
	each(func() error { return proof(l.ended, slices.Collect(maps.Values(l.conns))...) })
	for _, c := range p.mesh.streams {
		s := &Stream{l, newWriteQueue()}
		each(func() error { return c.converse(l, s) })
		each(func() error { return l.write(c.name, s.out) })
	}
	select {
	case <-l.ended:
	case <-p.gone.Done():
		l.end("it has left the cluster, or this node stops")
	}
	p.fall(l)
	_ = l.Close()
	all.Wait()
	if p.gone.Err() == nil {
		p.mesh.o.Log.Warn("lost the link to another node", "node", p.number, "name", p.name, "reason", l.why)
	}
}

// hear hears that the other node lives.
func (l *link) hear() error {
	var b [64]byte
	for {
		n, err := l.conns[forBeats].Read(b[:])
		if err != nil {
			return err
		}
		l.heard.Add(1)
		l.peer.detector.says(b[n-1])
	}
}

// send takes a frame, whose body nobody changes any more; false: there is no room.
func (l *link) send(kind byte, body []byte) bool {
	o := l.frames
	o.mu.Lock()
	defer o.mu.Unlock()
	if !l.fits(len(body)) {
		return false
	}
	o.begin(kind, len(body))
	o.waiting.lend(body)
	o.flush()
	return true
}

// shortBody is the length of a body that settles a message or says who has room for more, in bytes.
// Those are said once.
const shortBody = 512

// fits tells whether a body may wait too: a short one also where there is no room for others. The
// caller holds the mutex of l.frames.
func (l *link) fits(size int) bool {
	n, most := l.frames.waiting.size, l.peer.mesh.o.Budget
	if size <= shortBody {
		most *= 2
	}
	return n == 0 || n+size <= most
}

// read takes the frames of logs and queues.
func (l *link) read() error {
	f := framesOf(l.conns[forFrames], maxFrame)
	for {
		kind, body, err := f.next()
		if err == nil {
			err = l.take(f, kind, body)
		}
		if err != nil {
			return err
		}
	}
}

func (l *link) take(f *frameReader, kind byte, body []byte) error {
	p := l.peer
	p.taking.Lock()
	defer p.taking.Unlock()
	select {
	case <-l.ended:
		// others may have been told, and what they do since must not be undone by what came before
		return net.ErrClosed
	default:
	}
	switch kind {
	case frameMessage:
		group, m, err := parseMessage(body, f.keep)
		if err != nil {
			return err
		}
		p.mesh.groups.Receive(p.number, group, m)
	case framePost:
		p.mesh.messages.Message(p.number, body)
	case frameLogEnd:
		return p.mesh.o.HighWater.hear(p.number, body)
	default:
		return fmt.Errorf("a frame of the unknown kind %d", kind)
	}
	return nil
}
