package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/iotest"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// heard is what a node was told, in order.
type heard struct {
	mu   sync.Mutex
	wake chan struct{}
	list []string
}

func newHeard() *heard { return &heard{wake: make(chan struct{}, 1)} }

func (h *heard) note(format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.list = append(h.list, fmt.Sprintf(format, args...))
	select {
	case h.wake <- struct{}{}:
	default:
	}
}

func (h *heard) Receive(node, group uint64, m *raftpb.Message) {
	h.note("message %d from %d for %d: %d entries, %d bytes of snapshot", m.GetIndex(), node, group, len(m.Entries), len(m.GetSnapshot().GetData()))
}
func (h *heard) ReportUnreachable(group, replica uint64) { h.note("unreachable %d %d", group, replica) }
func (h *heard) ReportSnapshot(group, replica uint64, ok bool) {
	h.note("snapshot %d %d %v", group, replica, ok)
}

// Export gives groups from 10 on contents beside their snapshots; that of 11 ends with an error.
func (h *heard) Export(group uint64) (io.ReadCloser, error) {
	if group < 10 {
		return nil, nil
	}
	all := io.LimitReader(rand.NewChaCha8([32]byte{}), 3*snapshotPiece+1)
	if group == 11 {
		all = io.MultiReader(all, iotest.ErrReader(errors.New("a bad block")))
	}
	return io.NopCloser(all), nil
}

func (h *heard) Import(group uint64, from io.Reader) error {
	b, err := io.ReadAll(from)
	want, _ := io.ReadAll(io.LimitReader(rand.NewChaCha8([32]byte{}), 3*snapshotPiece+1))
	h.note("contents of %d: whole %v", group, err == nil && bytes.Equal(b, want))
	return err
}

func (h *heard) NodeDown(node uint64)               { h.note("down %d", node) }
func (h *heard) NodeUp(node uint64)                 { h.note("up %d", node) }
func (h *heard) Message(node uint64, letter []byte) { h.note("letter %s from %d", letter, node) }
func (h *heard) Lost(node uint64)                   { h.note("lost %d", node) }
func (h *heard) Linked(node uint64)                 { h.note("linked %d", node) }

// await returns when it was told something, after what it was told before.
func (h *heard) await(t *testing.T, what string) {
	t.Helper()
	limit := time.After(time.Minute)
	for {
		h.mu.Lock()
		for i, s := range h.list {
			if s == what {
				h.list = h.list[i+1:]
				h.mu.Unlock()
				return
			}
		}
		list := strings.Join(h.list, "; ")
		h.mu.Unlock()
		select {
		case <-h.wake:
		case <-limit:
			t.Fatalf("not heard: %s; heard: %s", what, list)
		}
	}
}

// testNode is one node of a mesh.
type testNode struct {
	*heard
	port *PeerListener
	mesh *Mesh
	o    Options
	stop func() // may be called again
}

func startNode(t *testing.T, o Options, address string) *testNode {
	t.Helper()
	o.Log = slog.New(slog.NewTextHandler(t.Output(), nil))
	port, err := Listen(nil, address, o.TLS, o.Token, o.Log, Answer("Double", func(_ context.Context, n *int) (*int, error) { return new(2 * *n), nil }))
	if err != nil {
		t.Fatal(err)
	}
	o.Self.Address = port.Addr().String()
	n := &testNode{heard: newHeard(), port: port, mesh: New(o), o: o}
	n.stop = sync.OnceFunc(func() {
		n.mesh.Close()
		_ = port.Close()
	})
	t.Cleanup(n.stop)
	return n
}

func two(t *testing.T, change func(*Options)) (a, b *testNode) {
	t.Helper()
	make := func(number uint64) *testNode {
		o := Options{Cluster: "c", Self: Node{Number: number, Folder: fmt.Sprint("f", number)}}
		change(&o)
		return startNode(t, o, "127.0.0.1:0")
	}
	return make(1), make(2)
}

func (n *testNode) start(nodes ...*testNode) {
	list := []Node{n.o.Self}
	for _, other := range nodes {
		list = append(list, other.o.Self)
	}
	n.mesh.Start(n.port, list, n, n)
}

// What is sent arrives in order, and an end of the link is told to both sides, however short it
// was.
func TestLink(t *testing.T) {
	a, b := two(t, func(*Options) {})
	a.start(b)
	b.start(a)
	a.await(t, "up 2")
	b.await(t, "up 1")
	long := strings.Repeat("x", 3*readSize)
	for i := range 3 {
		if !a.mesh.Post(2, []byte(fmt.Sprint(i))) {
			t.Fatal("refused")
		}
	}
	short := []byte(long[:ShortPost])
	a.mesh.Post(2, short)
	clear(short)
	a.mesh.Post(2, []byte(long))
	a.mesh.Send(2, 7, &raftpb.Message{Index: new(uint64(5)), To: new(uint64(3)), Entries: []*raftpb.Entry{{Data: []byte(long)}}})
	for i := range 3 {
		b.await(t, fmt.Sprintf("letter %d from 1", i))
	}
	b.await(t, "letter "+long[:ShortPost]+" from 1")
	b.await(t, "letter "+long+" from 1")
	b.await(t, "message 5 from 1 for 7: 1 entries, 0 bytes of snapshot")
	a.mesh.peer(2).link.Load().end("a test")
	for n, other := range map[*testNode]int{a: 2, b: 1} {
		n.await(t, fmt.Sprint("down ", other))
		n.await(t, fmt.Sprint("lost ", other))
		n.await(t, fmt.Sprint("up ", other))
	}
	b.stop()
	a.await(t, "down 2")
	if a.mesh.Post(2, nil) {
		t.Error("a letter to a node that is down was taken")
	}
	a.mesh.Send(2, 7, &raftpb.Message{To: new(uint64(3))})
	a.await(t, "unreachable 7 3")
}

// Who hears anything of a node knows by then how far its log had come when that was sent.
func TestReachComesFirst(t *testing.T) {
	var end atomic.Int64
	a, b := two(t, func(o *Options) {
		o.HighWater = NewRollbackDetector(LogEnd{})
		o.HighWater.Reached = func() LogEnd { return LogEnd{Offset: end.Load()} }
	})
	a.start(b)
	b.start(a)
	a.await(t, "up 2")
	for i := range int64(50) {
		end.Store(i + 1)
		a.mesh.Post(2, []byte(fmt.Sprint(i)))
		b.await(t, fmt.Sprintf("letter %d from 1", i))
		if known := b.mesh.o.HighWater.of(1); known.Offset <= i {
			t.Fatalf("a letter of a node that had come to %d is there, and it is known to have come to %d", i+1, known.Offset)
		}
	}
}

// eager posts a letter whenever it hears that some may be lost.
type eager struct {
	*testNode
	taken chan bool
}

func (e eager) Lost(node uint64) { e.taken <- e.mesh.Post(node, nil) }

// A link that is replaced takes nothing any more when its end is told: nobody would hear that it is
// lost.
func TestReplacedLink(t *testing.T) {
	a, b := two(t, func(*Options) {})
	e := eager{a, make(chan bool, 16)}
	a.mesh.Start(a.port, []Node{a.o.Self, b.o.Self}, a, e)
	b.start(a)
	a.await(t, "up 2")
	b.await(t, "up 1")
	l, err := b.mesh.peer(1).connect(t.Context(), nil) // while the one before seems to be well
	if err != nil {
		t.Fatal(err)
	}
	defer l.end("a test")
	if <-e.taken {
		t.Error("a letter was taken that is lost")
	}
}

// busy is at its first letter until it is let go.
type busy struct {
	*testNode
	at, goOn chan struct{}
	later    atomic.Int32 // letters
}

func (b *busy) Message(uint64, []byte) {
	select {
	case <-b.at:
		b.later.Add(1)
	default:
		close(b.at)
		<-b.goOn
	}
}

// What came on a link that was replaced is not taken after the news that it was: it might undo what
// is said on the new one.
func TestLateLetter(t *testing.T) {
	a, b := two(t, func(*Options) {})
	n := &busy{testNode: a, at: make(chan struct{}), goOn: make(chan struct{})}
	a.mesh.Start(a.port, []Node{a.o.Self, b.o.Self}, a, n)
	b.start(a)
	a.await(t, "linked 2")
	b.await(t, "up 1")
	for heard := false; !heard; {
		b.mesh.Post(1, []byte("one"))
		b.mesh.Post(1, []byte("late"))
		select {
		case <-n.at:
			heard = true
		case <-time.After(time.Second): // the link was lost meanwhile
		}
	}
	old := a.mesh.peer(2).link.Load()
	l, err := b.mesh.peer(1).connect(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer l.end("a test")
	<-old.ended
	time.Sleep(20 * time.Millisecond) // for others to be told, if nobody waited
	close(n.goOn)
	a.await(t, "linked 2")
	time.Sleep(20 * time.Millisecond)
	if n.later.Load() > 0 {
		t.Error("a letter came from a link that had been replaced")
	}
}

// A snapshot has a connection of its own, and the sender hears how it ended.
func TestSnapshot(t *testing.T) {
	a, b := two(t, func(*Options) {})
	a.start(b)
	b.start(a)
	a.await(t, "up 2")
	b.await(t, "up 1")
	snap := &raftpb.Message{Type: raftpb.MsgSnap.Enum(), To: new(uint64(3)), Index: new(uint64(1)), Snapshot: &raftpb.Snapshot{Data: make([]byte, 1<<20)}}
	a.mesh.Send(2, 9, snap)
	b.await(t, "message 1 from 1 for 9: 0 entries, 1048576 bytes of snapshot")
	a.await(t, "snapshot 9 3 true")
	a.mesh.Send(2, 10, snap)
	b.await(t, "contents of 10: whole true")
	b.await(t, "message 1 from 1 for 10: 0 entries, 1048576 bytes of snapshot")
	a.await(t, "snapshot 10 3 true")
	a.mesh.Send(2, 11, snap)
	b.await(t, "contents of 11: whole false")
	a.await(t, "snapshot 11 3 false")
	b.stop()
	a.await(t, "down 2")
	a.mesh.Send(2, 9, snap)
	a.await(t, "snapshot 9 3 false")
}

// A connection that is silent without an end is one of a dead node.
func TestSilence(t *testing.T) {
	a, b := two(t, func(*Options) {})
	proxy, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var cut sync.RWMutex // held: nothing passes
	go relay(proxy, a.o.Self.Address, &cut)
	far := *a
	far.o.Self.Address = proxy.Addr().String()
	a.mesh.o.Where = proxy.Addr().String
	a.start(b)
	b.start(&far)
	a.await(t, "up 2")
	b.await(t, "up 1")
	cut.Lock()
	a.await(t, "down 2")
	b.await(t, "down 1")
	cut.Unlock()
	a.await(t, "up 2")
	b.await(t, "up 1")
	_ = proxy.Close()
}

// relay passes connections on until its listener is closed.
func relay(l net.Listener, to string, cut *sync.RWMutex) {
	pass := func(from, to net.Conn) {
		b := make([]byte, 1<<10)
		for {
			n, err := from.Read(b)
			cut.RLock() // waits for as long as the link is cut
			if err == nil {
				_, err = to.Write(b[:n])
			}
			cut.RUnlock()
			if err != nil {
				_ = to.Close()
				return
			}
		}
	}
	for {
		near, err := l.Accept()
		if err != nil {
			return
		}
		far, err := net.Dial("tcp", to)
		if err != nil {
			_ = near.Close()
			continue
		}
		go pass(near, far)
		go pass(far, near)
	}
}

// Who is not meant is refused, and hears why.
func TestRefusals(t *testing.T) {
	for want, change := range map[string]func(*Options){
		"of cluster other":        func(o *Options) { o.Cluster = "other" },
		"another cluster.token":   func(o *Options) { o.Token = "other" },
		"there is no node 3":      func(o *Options) { o.Self.Number = 3 },
		"had another data folder": func(o *Options) { o.Self.Folder = "other" },
	} {
		t.Run(want, func(t *testing.T) {
			a, b := two(t, func(*Options) {})
			a.start(b)
			o := b.o
			change(&o)
			o.Log = slog.New(slog.DiscardHandler)
			odd := New(o)
			p := newPeer(odd, &a.o.Self)
			odd.peers[1] = p
			if _, err := p.connect(t.Context(), nil); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%v", err)
			}
			odd.Close()
		})
	}
}

// Silent connections, and such that only begin a question, take little room and keep no node out.
func TestSilentConnections(t *testing.T) {
	a, b := two(t, func(*Options) {})
	for i := range 3 * maxNewcomers {
		c, err := net.Dial("tcp", a.o.Self.Address)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if i%2 == 0 {
			_, _ = io.WriteString(c, "PRI * HTTP/2.0\r\n") // it may be closed by now
		}
	}
	a.start(b)
	b.start(a)
	a.await(t, "up 2")
	if n, err := Ask[int](t.Context(), &RPCClient{}, a.o.Self.Address, "Double", new(21)); err != nil || *n != 42 {
		t.Error(err)
	}
	a.port.mu.Lock()
	defer a.port.mu.Unlock()
	if n := len(a.port.open); n > 2*maxNewcomers { // some that were closed are not forgotten yet
		t.Errorf("%d connections are open", n)
	}
}

// With certificates only those talk who have one of the cluster.
func TestCertificates(t *testing.T) {
	dir, other := t.TempDir(), t.TempDir()
	files := func(dir string) *TLSFiles {
		if err := MakeCertificates(dir, time.Now()); err != nil {
			t.Fatal(err)
		}
		return &TLSFiles{Cert: dir + "/" + FileCert, Key: dir + "/" + FileKey, CA: dir + "/" + FileCA}
	}
	first := files(dir)
	conf, err := first.TLS()
	if err != nil {
		t.Fatal(err)
	}
	files(dir) // a new certificate of the same authority, while nodes run
	a, b := two(t, func(o *Options) { o.TLS, o.Token = conf, "secret" })
	a.start(b)
	b.start(a)
	a.await(t, "up 2")
	ask := func(c *RPCClient) (int, error) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		n, err := Ask[int](ctx, c, a.o.Self.Address, "Double", new(21))
		if err != nil {
			return 0, err
		}
		return *n, nil
	}
	if n, err := ask(&RPCClient{Token: "secret", TLS: conf}); n != 42 || err != nil {
		t.Errorf("%d, %v", n, err)
	}
	if _, err := ask(&RPCClient{TLS: conf}); err == nil || !strings.Contains(err.Error(), "cluster.token") {
		t.Errorf("without a token: %v", err)
	}
	strange, err := files(other).TLS()
	if err != nil {
		t.Fatal(err)
	}
	bare := conf.Clone()
	bare.GetClientCertificate = nil
	for who, c := range map[string]*RPCClient{"of another authority": {Token: "secret", TLS: strange}, "without a certificate": {Token: "secret", TLS: bare}, "without TLS": {Token: "secret"}} {
		if _, err := ask(c); err == nil {
			t.Errorf("somebody %s was answered", who)
		}
	}
	mixed := *first
	mixed.CA = other + "/" + FileCA
	if _, err := mixed.TLS(); err == nil {
		t.Error("a certificate that nobody would accept was taken")
	}
}
