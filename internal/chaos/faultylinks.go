package chaos

import (
	"bytes"
	"errors"
	"io"
	"math"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster"
)

// FaultyLinks stand between the nodes of a cluster, and can be cut and slowed down without any
// rights on the machine. Each node tells the others an address where a wire begins, and whoever
// dials it says in his first words which node he is. Questions (gRPC) say no such thing: only a
// node that is cut off from all others gets none.
//
// A wire that is cut holds up what is sent, and also that a side has gone, as a network does that
// loses all packets.
type FaultyLinks struct {
	listeners []net.Listener // by node, counted from 0
	nodes     []string       // where each of them listens itself
	running   sync.WaitGroup

	mu sync.Mutex
	// guarded by mu, as what follows: for how long what comes is held up; others pass
	held    map[LinkDirection]time.Duration
	changed chan struct{}         // closed when held is another
	open    map[net.Conn]struct{} // nil: closed
	numbers map[uint64]int        // by number, which node it is
}

// LinkDirection is one direction of a wire: from a node to another one, counted from 0.
type LinkDirection struct{ From, To int }

const (
	// stranger is who does not say who he is.
	stranger = -1
	// cut is for ever, until it is mended.
	cut = time.Duration(math.MaxInt64)
	// introduceTime is how long who dials may take to say something.
	introduceTime = 5 * time.Second
)

// newFaultyLinks listens at an address for each of some nodes.
func newFaultyLinks(addresses, nodes []string) (*FaultyLinks, error) {
	w := &FaultyLinks{nodes: nodes, changed: make(chan struct{}), open: map[net.Conn]struct{}{}, numbers: map[uint64]int{}}
	for node, a := range addresses {
		l, err := net.Listen("tcp", a)
		if err != nil {
			return nil, errors.Join(err, w.close())
		}
		w.listeners = append(w.listeners, l)
		w.running.Go(func() { // ends with close
			for {
				c, err := l.Accept()
				if errors.Is(err, net.ErrClosed) {
					return
				}
				if err != nil { // there are no descriptors
					time.Sleep(10 * time.Millisecond)
					continue
				}
				w.running.Go(func() { w.serve(c, node) })
			}
		})
	}
	return w, nil
}

// Hold has what goes some ways come later by so much, or not at all before Mend.
func (w *FaultyLinks) Hold(d time.Duration, ways ...LinkDirection) {
	held := map[LinkDirection]time.Duration{}
	for _, way := range ways {
		held[way] = d
	}
	w.set(held)
}

// Cut is Hold for ever.
func (w *FaultyLinks) Cut(ways ...LinkDirection) { w.Hold(cut, ways...) }

// Break ends all connections that there are.
func (w *FaultyLinks) Break() {
	w.mu.Lock()
	defer w.mu.Unlock()
	for c := range w.open {
		_ = c.Close()
	}
}

// Mend has everything pass again, first what was held up.
func (w *FaultyLinks) Mend() { w.set(nil) }

func (w *FaultyLinks) set(held map[LinkDirection]time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.held = held
	close(w.changed)
	w.changed = make(chan struct{})
}

// Both are the two ways between two nodes.
func Both(a, b int) []LinkDirection { return []LinkDirection{{a, b}, {b, a}} }

// Around are all ways to a node, and from it.
func (w *FaultyLinks) Around(node int) []LinkDirection {
	ways := []LinkDirection{{stranger, node}}
	for other := range w.nodes {
		if other != node {
			ways = append(ways, Both(node, other)...)
		}
	}
	return ways
}

// pass returns when what has come now may go on; false: it was held up.
func (w *FaultyLinks) pass(way LinkDirection) bool {
	for free := true; ; free = false {
		w.mu.Lock()
		d, changed, closed := w.held[way], w.changed, w.open == nil
		w.mu.Unlock()
		if d == 0 || closed {
			return free
		}
		select {
		case <-changed:
		case <-time.After(d):
			return false
		}
	}
}

// serve carries what is said on a connection that somebody has made to a node.
func (w *FaultyLinks) serve(c net.Conn, to int) {
	if !w.keep(c) {
		return
	}
	defer w.forget(c)
	var said bytes.Buffer
	_ = c.SetReadDeadline(time.Now().Add(introduceTime))
	way := LinkDirection{w.dialler(cluster.Introduced(io.TeeReader(c, &said)), to), to}
	_ = c.SetReadDeadline(time.Time{})
	if !w.pass(way) {
		return // who dials into a cut has given up meanwhile, and dials again
	}
	n, err := net.Dial("tcp", w.nodes[to])
	if err != nil || !w.keep(n) { // it is down
		return
	}
	defer w.forget(n)
	if _, err := n.Write(said.Bytes()); err != nil {
		return
	}
	done := make(chan struct{}, 2)
	for _, f := range []func(){func() { w.carry(way, n, c) }, func() { w.carry(LinkDirection{to, way.From}, c, n) }} {
		// ends when one side does, as the other is closed then
		w.running.Go(func() { f(); done <- struct{}{} })
	}
	<-done
}

// dialler tells which node has dialled another one: the one that speaks, or a third one, to which
// it has said before where it wants to go.
func (w *FaultyLinks) dialler(i cluster.HelloInfo, to int) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	if i.Over != 0 {
		if over, ok := w.numbers[i.Over]; ok {
			return over
		}
		return stranger
	}
	if i.To != 0 {
		w.numbers[i.To] = to
	}
	return slices.IndexFunc(w.listeners, func(l net.Listener) bool { return l.Addr().String() == i.Address })
}

// carry takes bytes from one side to the other until one has gone, and returns when the other may
// know.
func (w *FaultyLinks) carry(way LinkDirection, to io.Writer, from io.Reader) {
	for b := make([]byte, 64<<10); ; {
		n, err := from.Read(b)
		w.pass(way)
		if err != nil {
			return
		}
		if _, err := to.Write(b[:n]); err != nil {
			w.pass(LinkDirection{way.To, way.From})
			return
		}
	}
}

func (w *FaultyLinks) keep(c net.Conn) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.open == nil {
		_ = c.Close()
		return false
	}
	w.open[c] = struct{}{}
	return true
}

func (w *FaultyLinks) forget(c net.Conn) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.open, c)
	_ = c.Close()
}

func (w *FaultyLinks) close() (err error) {
	for _, l := range w.listeners {
		err = errors.Join(err, l.Close())
	}
	w.mu.Lock()
	for c := range w.open {
		_ = c.Close()
	}
	w.open = nil
	w.mu.Unlock()
	w.Mend()
	w.running.Wait()
	return err
}
