package queues

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// A consumer's node that has a replica has just received a new message in a log entry. The leader
// then sends it only a reference. See "Consumers on other nodes" in docs/design/queues.md.

const (
	// minReferredSize is the size of a message in bytes from which a reference saves enough.
	minReferredSize = 128
	// payloadMillis is how long the messages for a consumer are sent whole after it has joined, or
	// its node has lacked one.
	payloadMillis = 1000
)

// receivedBatches holds the batches that the leader has sent to this node in one term.
type receivedBatches struct {
	tailCache
	term, last uint64 // last is the index of the newest entry
}

// Received implements replicas.PartitionMachine.
func (p *Partition) Received(e replog.Entry) {
	p.mu.Lock()
	defer p.mu.Unlock()
	r := &p.mu.received
	if p.mu.used == 0 || e.Term < r.term || e.Term == r.term && e.Index <= r.last {
		return
	}
	if e.Term > r.term {
		r.clear(p.set.caches)
	}
	r.term, r.last = e.Term, e.Index
	for n, c := range e.Commands {
		if partition.IsBatch(c.Data) {
			r.add(p.set.caches, e.Index, n, c.Data)
		}
	}
}

// mayRefer reports whether the consumer's node probably has the message of d in memory. The caller
// must hold p.mu.
func (c *remoteConsumer) mayRefer(p *Partition, d *partition.Delivery) bool {
	if !c.readsReferences || d.Message.Size() < minReferredSize || d.Time < c.payloadsUntil || !p.mu.tail.reaches(d.Reference.Index) {
		return false
	}
	log, ok := p.log.(*replicas.ClusterLog)
	return ok && log.HasSent(c.node, d.Reference.Index)
}

// appendReference is like appendDelivery for a msgReference. It appends these uvarints: the time,
// the delivery count, the isolation, and the fields of the partition.Reference.
func appendReference(b []byte, d *partition.Delivery) []byte {
	for _, n := range [...]uint64{uint64(d.Time), uint64(d.Count), uint64(d.Isolation), d.Reference.Index, uint64(d.Reference.Command), uint64(d.Reference.At)} {
		b = binary.AppendUvarint(b, n)
	}
	return b
}

// resolveReference decodes the output of appendReference, and copies the message into a. The caller
// must hold p.mu.
func (p *Partition) resolveReference(a *messageFromLeader, r *wire.Decoder) {
	a.kind, a.Time, a.Count, a.Isolation = msgMessage, int64(r.Uvarint()), uint32(r.Uvarint()), partition.Isolation(r.Uvarint())
	at, m := partition.Reference{Index: r.Uvarint(), Command: uint32(r.Uvarint()), At: int(r.Uvarint())}, &a.Message
	if cache := &p.mu.received; cache.term != a.term || !at.Decode(cache.find(at.Index, int(at.Command)), m) {
		a.isMissing, *m = true, partition.Message{}
		return
	}
	b := append(append(append(a.allocate(m.Size()), m.Topic...), m.Props...), m.Payload...)
	m.Topic, b = b[:len(m.Topic):len(m.Topic)], b[len(m.Topic):]
	m.Props, m.Payload = b[:len(m.Props):len(m.Props)], b[len(m.Props):]
	m.NotBefore = 0 // as in readDelivery; this node's clock may be behind
}
