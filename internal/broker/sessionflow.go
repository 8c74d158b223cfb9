package broker

import (
	"maps"

	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// A session's queue grows either because its client is slow, or because the broker is. In the
// second case, all nodes shrink their session windows. See docs/design/overload.md.

// sessionFlows follows the sessions of one event loop that have a long queue.
type sessionFlows struct {
	byClient map[*Client]*sessionFlow
	sweepAt  int64 // node time
}

type sessionFlow struct {
	queues.FlowJudge
	sampledAt int64 // node time
}

// staleFlowMillis is the time without an acknowledgement after which a flow starts anew.
const staleFlowMillis = 1000

// sampleFlow is called when the connection has sent what its client's acknowledgements allow.
func (c *Connection) sampleFlow(w *Worker) {
	client, all, now := c.client, &w.intake.flows, w.turn.Now()
	if len(all.byClient) > 0 && now >= all.sweepAt {
		all.sweepAt = now + staleFlowMillis
		maps.DeleteFunc(all.byClient, func(_ *Client, f *sessionFlow) bool { return now >= f.sampledAt+staleFlowMillis })
	}
	if client.load() < queues.MinJudgedBacklog {
		return
	}
	f := all.byClient[client]
	if f != nil && now < f.sampledAt+queues.FlowSampleMillis {
		return
	}
	client.mu.Lock()
	inflight, queued := client.sess.Outgoing()
	sample := partition.GroupFlow{Undelivered: uint64(queued), Leased: inflight, Leases: uint64(client.sess.Settled())}
	client.mu.Unlock()
	switch {
	case queued < queues.MinJudgedBacklog:
		delete(all.byClient, client)
		return
	case f == nil:
		if f = (&sessionFlow{FlowJudge: queues.NewFlowJudge(sample)}); all.byClient == nil {
			all.byClient = map[*Client]*sessionFlow{}
		}
		all.byClient[client] = f
	case f.Update(sample, milliseconds(now-f.sampledAt), w.b.Overload.DeliveryLag()):
		w.b.Overload.announceSessionsBehind(now)
	}
	f.sampledAt = now
}

func (o *Overload) announceSessionsBehind(now int64) {
	last := o.announcedAt.Load()
	if now < last+queues.FlowSampleMillis || !o.announcedAt.CompareAndSwap(last, now) {
		return
	}
	if o.NoteSessionsBehind(); o.b.peers != nil && o.b.Allows(feature.Keep) {
		o.b.peers.ReportSessionsBehind()
	}
}

// NoteSessionsBehind records that a node is the bottleneck of a session's deliveries.
func (o *Overload) NoteSessionsBehind() { o.sessionsBehindAt.Store(o.b.Now()) }

func (o *Overload) areSessionsBehind(now int64) bool {
	return now < o.sessionsBehindAt.Load()+queues.BehindMillis
}
