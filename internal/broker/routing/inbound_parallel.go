package routing

import (
	"sync"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
)

// parallelDelivery divides the messages of one read among several goroutines, by publisher. See
// "Parallel delivery" in docs/design/cluster.md.
type parallelDelivery struct {
	maxReceivers, messagesEach int // see Broker.PeerParallelism

	// The link's goroutine owns these fields.
	batch     []inboundMessage // the first count entries are undelivered
	count     int
	receivers []*broker.PeerReceiver

	mu      sync.Mutex
	running bool
	results []heldResult
}

// heldResult is a frameDone that waits for the end of a batch.
type heldResult struct {
	link *mesh.Stream
	body []byte
}

// isIndependent reports whether the message has an order only among those of its publisher.
func (x *inboundMessage) isIndependent() bool {
	return x.m.Sender != 0 && !x.m.Retain && x.to.Origin.Seq == 0 && !broker.IsEventTopic(x.m.Topic)
}

// next returns the storage after the undelivered messages.
func (p *parallelDelivery) next() *inboundMessage {
	if p.count == len(p.batch) {
		p.batch = append(p.batch, inboundMessage{})
	}
	return &p.batch[p.count]
}

// deliverBatch delivers the messages that handlePublishFrame has collected, and waits for that.
func (s *inboundPeerStream) deliverBatch() {
	p := &s.parallel
	batch := p.batch[:p.count]
	p.count = 0
	parts := min(len(batch)/p.messagesEach, p.maxReceivers)
	if parts < 2 {
		for i := range batch {
			s.deliver(s.PeerReceiver, &batch[i])
		}
		return
	}
	for len(p.receivers) < parts {
		p.receivers = append(p.receivers, s.b.NewPeerReceiver(s.from.number))
	}
	p.setRunning(true)
	defer p.setRunning(false)
	var wg sync.WaitGroup
	for part, r := range p.receivers[:parts] {
		deliverPart := func() {
			for i := range batch {
				if batch[i].m.Sender%uint64(parts) == uint64(part) {
					s.deliver(r, &batch[i])
				}
			}
		}
		wg.Go(func() { r.Turn(deliverPart) })
	}
	wg.Wait()
}

func (p *parallelDelivery) setRunning(running bool) {
	p.mu.Lock()
	p.running = running
	results := p.results
	p.results = nil
	p.mu.Unlock()
	for _, r := range results {
		r.send()
	}
}

// sendResult sends a frameDone, from any goroutine. The frame also confirms all earlier messages,
// so it must wait while some of those may be undelivered.
func (p *parallelDelivery) sendResult(link *mesh.Stream, body []byte) {
	p.mu.Lock()
	held := p.running
	if held {
		p.results = append(p.results, heldResult{link, body})
	}
	p.mu.Unlock()
	if !held {
		heldResult{link, body}.send()
	}
}

func (r heldResult) send() {
	r.link.Add(frameDone, r.body)
	r.link.Flush()
}
