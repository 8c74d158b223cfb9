package routing

import (
	"iter"
	"log/slog"
	"testing"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster"
	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/netpoll"
)

// streamTaker takes the streams of a mesh, which has no logs.
type streamTaker struct {
	cluster.RaftGroups
	streams chan *cluster.Stream
}

func (s streamTaker) Linked(_ uint64, to *cluster.Stream)  { s.streams <- to }
func (streamTaker) Frames(uint64, iter.Seq2[byte, []byte]) {}
func (streamTaker) Lost(uint64)                            {}
func (streamTaker) NodeUp(uint64)                          {}
func (streamTaker) NodeDown(uint64)                        {}

// someStream gives a stream between two meshes.
func someStream(t *testing.T, log *slog.Logger) *cluster.Stream {
	var nodes []cluster.Node
	var ports []*cluster.PeerListener
	for i, folder := range []string{"a", "b"} {
		port, err := cluster.Listen(nil, "127.0.0.1:0", nil, "", log)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = port.Close() })
		ports = append(ports, port)
		nodes = append(nodes, cluster.Node{Number: uint64(i + 1), Address: port.Addr().String(), Folder: folder})
	}
	taker := streamTaker{streams: make(chan *cluster.Stream, 16)}
	for i, self := range nodes {
		mesh := cluster.New(cluster.Options{Cluster: "c", Self: self, Log: log})
		mesh.HandleStreams("publish", taker)
		mesh.Start(ports[i], nodes, taker, noLetters{})
		t.Cleanup(mesh.Close)
	}
	return <-taker.streams
}

type noLetters struct{}

func (noLetters) Message(uint64, []byte) {}
func (noLetters) Lost(uint64)            {}
func (noLetters) Linked(uint64)          {}

// A message that is dropped for a node was for somebody there, also if that is a durable session.
// Else the rest of its burst would be taken for nobody's too, and be lost without being counted.
func TestWhatIsDroppedForANodeHasMatched(t *testing.T) {
	log := slog.New(slog.DiscardHandler)
	poller, err := netpoll.New(netpoll.Options{Loops: 1, Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = poller.Stop(t.Context()) }()
	b := broker.New(broker.Options{Log: log}, poller)
	n, o := New(b, log), &peerNode{number: 2}
	n.all.Store(&[]*peerNode{o})
	b.Serve(1<<3, false)
	n.shards[3].change("a", 1)
	o.out.serves.Store(1 << 3)
	o.out.stream, o.out.closed = someStream(t, log), true
	o.out.stream.Add(framePublish, make([]byte, maxUnsent))

	b.PublishWill("somebody", &message.Message{Topic: []byte("a")})
	if dropped, unmatched := b.Count(broker.DroppedNode), b.Count(broker.PublishUnmatched); dropped != 1 || unmatched != 0 {
		t.Errorf("%d dropped and %d for nobody, want 1 and 0", dropped, unmatched)
	}
}
