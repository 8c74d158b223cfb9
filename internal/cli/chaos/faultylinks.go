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

	"github.com/millrace-mq/millrace/internal/cluster/mesh"
)

// FaultyLinks is a set of TCP proxies between the nodes of a cluster. It can block and delay
// traffic without special privileges. Each node advertises the address of its proxy instead of its
// own. The proxy identifies the dialing node from the hello message that starts the connection. A
// gRPC connection has no hello, so the proxy cannot tell which node dialed it. Such a connection is
// blocked only when the target node is isolated from all other nodes.
//
// A blocked direction holds back both data and the closing of the connection, like a network that
// drops all packets.
type FaultyLinks struct {
	listeners []net.Listener // proxy listeners, by zero-based node index
	nodes     []string       // real listen address of each node
	running   sync.WaitGroup

	mu sync.Mutex
	// delays holds the delay for each link direction that has one. Data in all other directions is
	// forwarded immediately. This field and the following ones are guarded by mu.
	delays  map[LinkDirection]time.Duration
	changed chan struct{}         // closed and replaced when delays changes
	open    map[net.Conn]struct{} // open connections; nil after close
	numbers map[uint64]int        // maps cluster node numbers to node indexes
}

// LinkDirection is one direction of the link between two nodes, identified by their zero-based
// indexes.
type LinkDirection struct{ From, To int }

const (
	// unknownNode is the index used for a dialer that does not identify itself.
	unknownNode = -1
	// cut is an infinite delay, which blocks traffic until Heal is called.
	cut = time.Duration(math.MaxInt64)
	// helloTimeout is how long the proxy waits for the dialer's hello message.
	helloTimeout = 5 * time.Second
)

// newFaultyLinks starts one proxy per node, which listens on addresses[i] and forwards to nodes[i].
func newFaultyLinks(addresses, nodes []string) (*FaultyLinks, error) {
	w := &FaultyLinks{nodes: nodes, changed: make(chan struct{}), open: map[net.Conn]struct{}{}, numbers: map[uint64]int{}}
	for node, a := range addresses {
		l, err := net.Listen("tcp", a)
		if err != nil {
			return nil, errors.Join(err, w.close())
		}
		w.listeners = append(w.listeners, l)
		w.running.Go(func() { // exits when close closes the listener
			for {
				c, err := l.Accept()
				if errors.Is(err, net.ErrClosed) {
					return
				}
				if err != nil { // out of file descriptors
					time.Sleep(10 * time.Millisecond)
					continue
				}
				w.running.Go(func() { w.serve(c, node) })
			}
		})
	}
	return w, nil
}

// Delay delays all data in the given directions by d. Calling Heal ends the delay early. Delay
// replaces all earlier delays.
func (fl *FaultyLinks) Delay(d time.Duration, ways ...LinkDirection) {
	held := map[LinkDirection]time.Duration{}
	for _, way := range ways {
		held[way] = d
	}
	fl.set(held)
}

// Cut blocks traffic in the given directions until Heal is called.
func (fl *FaultyLinks) Cut(ways ...LinkDirection) { fl.Delay(cut, ways...) }

// DropConnections closes all proxied connections.
func (fl *FaultyLinks) DropConnections() {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	for c := range fl.open {
		_ = c.Close()
	}
}

// Heal removes all delays and cuts. Data that was held back is delivered first.
func (fl *FaultyLinks) Heal() { fl.set(nil) }

func (fl *FaultyLinks) set(held map[LinkDirection]time.Duration) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	fl.delays = held
	close(fl.changed)
	fl.changed = make(chan struct{})
}

// BothDirections returns the two directions of the link between nodes a and b.
func BothDirections(a, b int) []LinkDirection { return []LinkDirection{{a, b}, {b, a}} }

// AllDirections returns every link direction to and from a node.
func (fl *FaultyLinks) AllDirections(node int) []LinkDirection {
	ways := []LinkDirection{{unknownNode, node}}
	for other := range fl.nodes {
		if other != node {
			ways = append(ways, BothDirections(node, other)...)
		}
	}
	return ways
}

// applyDelay blocks until data may be forwarded in the given direction. It returns true if there
// was no delay.
func (fl *FaultyLinks) applyDelay(way LinkDirection) bool {
	for free := true; ; free = false {
		fl.mu.Lock()
		d, changed, closed := fl.delays[way], fl.changed, fl.open == nil
		fl.mu.Unlock()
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

// serve proxies an accepted connection to the node with the given index.
func (fl *FaultyLinks) serve(c net.Conn, to int) {
	if !fl.track(c) {
		return
	}
	defer fl.closeAndUntrack(c)
	var output bytes.Buffer
	_ = c.SetReadDeadline(time.Now().Add(helloTimeout))
	way := LinkDirection{fl.identifyDialer(mesh.ReadHelloInfo(io.TeeReader(c, &output)), to), to}
	_ = c.SetReadDeadline(time.Time{})
	if !fl.applyDelay(way) {
		return // the dialer has probably timed out and will redial
	}
	n, err := net.Dial("tcp", fl.nodes[to])
	if err != nil || !fl.track(n) { // the node is down or the proxy is closed
		return
	}
	defer fl.closeAndUntrack(n)
	if _, err := n.Write(output.Bytes()); err != nil {
		return
	}
	done := make(chan struct{}, 2)
	for _, f := range []func(){func() { fl.forward(way, n, c) }, func() { fl.forward(LinkDirection{to, way.From}, c, n) }} {
		// The goroutine exits when either side disconnects, because serve then closes both
		// connections.
		fl.running.Go(func() { f(); done <- struct{}{} })
	}
	<-done
}

// identifyDialer returns the index of the node that opened a connection, or unknownNode.
//
// For a relayed connection, it returns the index of the relaying node. The hello gives only the
// relay's node number in the cluster, not its index. identifyDialer learns which index belongs to a
// node number from hellos that are addressed to that node. If it has not seen such a hello yet, it
// returns unknownNode.
func (fl *FaultyLinks) identifyDialer(i mesh.HelloInfo, to int) int {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	if i.Over != 0 {
		if over, ok := fl.numbers[i.Over]; ok {
			return over
		}
		return unknownNode
	}
	if i.To != 0 {
		fl.numbers[i.To] = to
	}
	return slices.IndexFunc(fl.listeners, func(l net.Listener) bool { return l.Addr().String() == i.Address })
}

// forward copies bytes in one direction until either side disconnects. It applies the current delay
// before returning, so that the disconnect is delayed like data.
func (fl *FaultyLinks) forward(way LinkDirection, to io.Writer, from io.Reader) {
	for b := make([]byte, 64<<10); ; {
		n, err := from.Read(b)
		fl.applyDelay(way)
		if err != nil {
			return
		}
		if _, err := to.Write(b[:n]); err != nil {
			fl.applyDelay(LinkDirection{way.To, way.From})
			return
		}
	}
}

func (fl *FaultyLinks) track(c net.Conn) bool {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	if fl.open == nil {
		_ = c.Close()
		return false
	}
	fl.open[c] = struct{}{}
	return true
}

func (fl *FaultyLinks) closeAndUntrack(c net.Conn) {
	fl.mu.Lock()
	defer fl.mu.Unlock()
	delete(fl.open, c)
	_ = c.Close()
}

func (fl *FaultyLinks) close() (err error) {
	for _, l := range fl.listeners {
		err = errors.Join(err, l.Close())
	}
	fl.mu.Lock()
	for c := range fl.open {
		_ = c.Close()
	}
	fl.open = nil
	fl.mu.Unlock()
	fl.Heal()
	fl.running.Wait()
	return err
}
