package routing

import (
	"iter"
	"log/slog"
	"testing"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// streamCollector is a mesh handler that passes each new stream to a channel.
type streamCollector struct {
	mesh.RaftGroups
	streams chan *mesh.Stream
}

func (s streamCollector) Linked(_ uint64, to *mesh.Stream)     { s.streams <- to }
func (streamCollector) Frames(uint64, iter.Seq2[byte, []byte]) {}
func (streamCollector) Lost(uint64)                            {}
func (streamCollector) NodeUp(uint64)                          {}
func (streamCollector) NodeDown(uint64)                        {}

// newTestStream returns a stream between two new meshes.
func newTestStream(t *testing.T, log *slog.Logger) *mesh.Stream {
	var nodes []mesh.Node
	var ports []*mesh.PeerListener
	for i, folder := range []string{"a", "b"} {
		port, err := mesh.Listen(nil, "127.0.0.1:0", nil, "", log)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = port.Close() })
		ports = append(ports, port)
		nodes = append(nodes, mesh.Node{Number: uint64(i + 1), Address: port.Addr().String(), Folder: folder})
	}
	taker := streamCollector{streams: make(chan *mesh.Stream, 16)}
	for i, self := range nodes {
		mesh := mesh.New(mesh.Options{Cluster: "c", Self: self, Log: log})
		mesh.HandleStreams("publish", taker)
		mesh.Start(ports[i], nodes, taker, nopMessageHandler{})
		t.Cleanup(mesh.Close)
	}
	return <-taker.streams
}

type nopMessageHandler struct{}

func (nopMessageHandler) HandleMessage(uint64, []byte) {}
func (nopMessageHandler) Lost(uint64)                  {}
func (nopMessageHandler) Linked(uint64)                {}

// A message that is dropped for a slow peer still counts as matched, even if its only recipient is
// a durable session. Otherwise the rest of its burst would be treated as having no subscribers, and
// would be lost without being counted.
func TestMessageDroppedForPeerCountsAsMatched(t *testing.T) {
	log := slog.New(slog.DiscardHandler)
	poller, err := netpoll.New(netpoll.Options{Loops: 1, Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = poller.Stop(t.Context()) }()
	b := broker.New(broker.Options{Log: log}, poller)
	n, o := New(b, log), &peerNode{number: 2}
	n.all.Store(&[]*peerNode{o})
	b.Shards.SetServing(1<<3, false)
	n.shards[3].change("a", 1)
	o.out.serves.Store(1 << 3)
	o.out.stream, o.out.congested = newTestStream(t, log), true
	o.out.stream.Add(framePublish, make([]byte, maxUnsent))

	b.Wills.Publish(broker.GuardedWill{ClientID: "somebody", Message: &message.Message{Topic: []byte("a")}, Connection: 1})
	if dropped, unmatched := b.Drops().Count(drop.SlowNode), b.Count(broker.PublishUnmatched); dropped != 1 || unmatched != 0 {
		t.Errorf("%d dropped and %d for nobody, want 1 and 0", dropped, unmatched)
	}
}
