package mesh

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

	"github.com/millrace-mq/millrace/internal/store/feature"
)

// eventRecorder records the callbacks that a node receives, in order.
type eventRecorder struct {
	mu   sync.Mutex
	wake chan struct{}
	list []string
}

func newHeard() *eventRecorder { return &eventRecorder{wake: make(chan struct{}, 1)} }

func (r *eventRecorder) note(format string, args ...any) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.list = append(r.list, fmt.Sprintf(format, args...))
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

func (r *eventRecorder) Receive(node, group uint64, m *raftpb.Message) {
	r.note("message %d from %d for %d: %d entries, %d bytes of snapshot", m.GetIndex(), node, group, len(m.Entries), len(m.GetSnapshot().GetData()))
}
func (r *eventRecorder) ReportUnreachable(group, replica uint64) {
	r.note("unreachable %d %d", group, replica)
}
func (r *eventRecorder) ReportSnapshot(group, replica uint64, ok bool) {
	r.note("snapshot %d %d %v", group, replica, ok)
}

// Export returns bulk snapshot data for groups 10 and up. The data of group 11 ends with an error.
func (r *eventRecorder) Export(group uint64) (io.ReadCloser, error) {
	if group < 10 {
		return nil, nil
	}
	all := io.LimitReader(rand.NewChaCha8([32]byte{}), 3*snapshotChunkSize+1)
	if group == 11 {
		all = io.MultiReader(all, iotest.ErrReader(errors.New("a bad block")))
	}
	return io.NopCloser(all), nil
}

func (r *eventRecorder) Import(group uint64, from io.Reader) error {
	b, err := io.ReadAll(from)
	want, _ := io.ReadAll(io.LimitReader(rand.NewChaCha8([32]byte{}), 3*snapshotChunkSize+1))
	r.note("contents of %d: whole %v", group, err == nil && bytes.Equal(b, want))
	return err
}

func (r *eventRecorder) NodeDown(node uint64) { r.note("down %d", node) }
func (r *eventRecorder) NodeUp(node uint64)   { r.note("up %d", node) }
func (r *eventRecorder) HandleMessage(node uint64, letter []byte) {
	r.note("letter %s from %d", letter, node)
}
func (r *eventRecorder) Lost(node uint64)   { r.note("lost %d", node) }
func (r *eventRecorder) Linked(node uint64) { r.note("linked %d", node) }

// await waits until the given event is recorded after the previously awaited one.
func (r *eventRecorder) await(t *testing.T, what string) {
	t.Helper()
	limit := time.After(time.Minute)
	for {
		r.mu.Lock()
		for i, s := range r.list {
			if s == what {
				r.list = r.list[i+1:]
				r.mu.Unlock()
				return
			}
		}
		list := strings.Join(r.list, "; ")
		r.mu.Unlock()
		select {
		case <-r.wake:
		case <-limit:
			t.Fatalf("not heard: %s; heard: %s", what, list)
		}
	}
}

// testNode is one node of a mesh.
type testNode struct {
	*eventRecorder
	port *PeerListener
	mesh *Mesh
	o    Options
	stop func() // safe to call more than once
}

func startNode(t *testing.T, o Options, address string) *testNode {
	t.Helper()
	o.Log = slog.New(slog.NewTextHandler(t.Output(), nil))
	port, err := Listen(nil, address, o.TLS, o.Token, o.Log, NewRPCMethod("Double", func(_ context.Context, n *int) (*int, error) { return new(2 * *n), nil }))
	if err != nil {
		t.Fatal(err)
	}
	o.Self.Address = port.Addr().String()
	n := &testNode{eventRecorder: newHeard(), port: port, mesh: New(o), o: o}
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

// Messages arrive in order, and both sides are notified of a link failure, however brief.
func TestLinkDeliversInOrderAndReportsLoss(t *testing.T) {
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

// Before a node receives a message, it has received the end of the sender's log as of the time of
// sending.
func TestLogEndPrecedesMessages(t *testing.T) {
	var end atomic.Int64
	a, b := two(t, func(o *Options) {
		o.RollbackDetector = NewRollbackDetector(LogEnd{})
		o.RollbackDetector.SyncedEnd = func() LogEnd { return LogEnd{Offset: end.Load()} }
	})
	a.start(b)
	b.start(a)
	a.await(t, "up 2")
	for i := range int64(50) {
		end.Store(i + 1)
		a.mesh.Post(2, []byte(fmt.Sprint(i)))
		b.await(t, fmt.Sprintf("letter %d from 1", i))
		if known := b.mesh.o.RollbackDetector.peerEnd(1); known.Offset <= i {
			t.Fatalf("a letter of a node that had come to %d is there, and it is known to have come to %d", i+1, known.Offset)
		}
	}
}

// postOnLost is a handler that posts a message whenever Lost is called.
type postOnLost struct {
	*testNode
	taken chan bool
}

func (l postOnLost) Lost(node uint64) { l.taken <- l.mesh.Post(node, nil) }

// A replaced link accepts no messages once its loss has been reported, because they would be lost
// without notice.
func TestReplacedLinkRejectsMessages(t *testing.T) {
	a, b := two(t, func(*Options) {})
	e := postOnLost{a, make(chan bool, 16)}
	a.mesh.Start(a.port, []Node{a.o.Self, b.o.Self}, a, e)
	b.start(a)
	a.await(t, "up 2")
	b.await(t, "up 1")
	// A second link, while the first still appears healthy.
	l, err := b.mesh.peer(1).connect(t.Context(), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer l.end("a test")
	if <-e.taken {
		t.Error("a letter was taken that is lost")
	}
}

// blockingHandler blocks in its first message until it is released.
type blockingHandler struct {
	*testNode
	at, goOn chan struct{}
	later    atomic.Int32 // number of messages handled after the first
}

func (b *blockingHandler) HandleMessage(uint64, []byte) {
	select {
	case <-b.at:
		b.later.Add(1)
	default:
		close(b.at)
		<-b.goOn
	}
}

// A message from a replaced link is not handled after the loss has been reported, because it could
// undo a message from the new link.
func TestNoMessageIsHandledAfterLinkLoss(t *testing.T) {
	a, b := two(t, func(*Options) {})
	n := &blockingHandler{testNode: a, at: make(chan struct{}), goOn: make(chan struct{})}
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
	time.Sleep(20 * time.Millisecond) // allow time for a premature report of the link loss
	close(n.goOn)
	a.await(t, "linked 2")
	time.Sleep(20 * time.Millisecond)
	if n.later.Load() > 0 {
		t.Error("a letter came from a link that had been replaced")
	}
}

// A snapshot uses a dedicated connection, and its result is reported to the sender.
func TestSnapshotResultIsReportedToSender(t *testing.T) {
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

// A peer whose connection stays open but silent is considered dead.
func TestSilentPeerIsReportedDown(t *testing.T) {
	a, b := two(t, func(*Options) {})
	proxy, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	var cut sync.RWMutex // while it is locked, the proxy forwards no data
	go relay(proxy, a.o.Self.Address, &cut)
	far := *a
	far.o.Self.Address = proxy.Addr().String()
	a.mesh.o.AdvertisedAddress = proxy.Addr().String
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

// relay proxies connections until its listener is closed.
func relay(l net.Listener, to string, cut *sync.RWMutex) {
	pass := func(from, to net.Conn) {
		b := make([]byte, 1<<10)
		for {
			n, err := from.Read(b)
			cut.RLock() // blocks while the test holds the lock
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

// A node with the wrong cluster, token, number or data directory is refused and receives the
// reason.
func TestInvalidPeerIsRefusedWithReason(t *testing.T) {
	for want, change := range map[string]func(*Options){
		"different clusters: other and":        func(o *Options) { o.Cluster = "other" },
		"different values for cluster.token":   func(o *Options) { o.Token = "other" },
		"node 3 is not a known cluster member": func(o *Options) { o.Self.Number = 3 },
		"has a different data directory":       func(o *Options) { o.Self.Folder = "other" },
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

func TestProtocolRangeInHello(t *testing.T) {
	a, b := two(t, func(*Options) {})
	a.start(b)
	b.start(a)
	for protocols, want := range map[ProtocolRange]string{
		{7, 8}:                                   "development build",
		{newestProtocol + 1, newestProtocol + 2}: "upgrade the older node",
		{newestProtocol, newestProtocol + 1}:     "",
	} {
		h := b.mesh.hello(1)
		h.ProtocolRange = protocols
		if _, why := a.mesh.validateHello(h); !strings.Contains(why, want) || want == "" && why != "" {
			t.Errorf("versions %v: the refusal is %q, want %q", protocols, why, want)
		}
	}
}

func TestFeatureLevelInHello(t *testing.T) {
	a, b := two(t, func(*Options) {})
	a.start(b)
	if level := a.mesh.PeerLevel(2); level != feature.Base {
		t.Errorf("a node that never connected supports level %d", level)
	}
	b.start(a)
	a.await(t, "up 2")
	b.await(t, "up 1")
	if a.mesh.PeerLevel(2) != feature.Supported() || b.mesh.PeerLevel(1) != feature.Supported() {
		t.Errorf("the levels are %d and %d", a.mesh.PeerLevel(2), b.mesh.PeerLevel(1))
	}
	a.mesh.RequireLevel(feature.Supported)
	older := b.mesh.hello(1)
	older.Supports--
	if _, why := a.mesh.validateHello(older); !strings.Contains(why, "upgrade that node") {
		t.Errorf("an older node is told %q", why)
	}
}

// Idle connections and incomplete gRPC requests are limited in number and do not lock out real
// nodes.
func TestIdleConnectionsDoNotLockOutPeers(t *testing.T) {
	a, b := two(t, func(*Options) {})
	for i := range 3 * maxUnauthenticated {
		c, err := net.Dial("tcp", a.o.Self.Address)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if i%2 == 0 {
			// The listener may already have closed the connection.
			_, _ = io.WriteString(c, "PRI * HTTP/2.0\r\n")
		}
	}
	a.start(b)
	b.start(a)
	a.await(t, "up 2")
	if n, err := Call[int](t.Context(), &RPCClient{}, a.o.Self.Address, "Double", new(21)); err != nil || *n != 42 {
		t.Error(err)
	}
	a.port.mu.Lock()
	defer a.port.mu.Unlock()
	// Allow for closed connections that the listener has not yet removed from its map.
	if n := len(a.port.open); n > 2*maxUnauthenticated {
		t.Errorf("%d connections are open", n)
	}
}

// With TLS, only peers with a certificate from the cluster's CA are accepted.
func TestTLSRequiresClusterCertificate(t *testing.T) {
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
	files(dir) // replace the certificate with a new one from the same CA
	a, b := two(t, func(o *Options) { o.TLS, o.Token = conf, "secret" })
	a.start(b)
	b.start(a)
	a.await(t, "up 2")
	ask := func(c *RPCClient) (int, error) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		n, err := Call[int](ctx, c, a.o.Self.Address, "Double", new(21))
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
