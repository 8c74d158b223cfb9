package queues

import (
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// A transient message is a QoS 0 message of a group whose strategy ties messages to members. The
// leader of the group's backlog chooses its member, but does not store it. It thus neither waits
// for the stored messages nor displaces them.

const (
	// maxTransientBytes limits the transient messages that wait for a partition's next Pump.
	maxTransientBytes = 4 << 20
	// transientHoldTime is how long transient messages wait for a member, in milliseconds. A member
	// that has just received its SUBACK or CONNACK may not have reached the leader yet.
	transientHoldTime = 100
)

// transientMessages are those that the leader has not passed on yet, oldest first.
type transientMessages struct {
	list  []partition.Delivery
	bytes int64
}

// DispatchTransient passes m to one member of the backlog without storing it, or reports it as
// dropped. m need not stay valid. The caller must not hold a client's mutex.
func (p *Partition) DispatchTransient(m *partition.Message, now int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	d := partition.Delivery{Time: now, Message: *m}
	if leader := p.mu.remote.leader; leader == 0 {
		p.addTransient(&d)
	} else if !p.peers().Post(leader, appendDelivery(p.header(msgDispatch, uint64(m.Key)), &d)) {
		p.dropTransient(drop.SlowConsumer)
	}
}

// handleDispatch handles a msgDispatch.
func (p *Partition) handleDispatch(key partition.KeyHash, r *wire.Decoder) {
	var d partition.Delivery
	if readDelivery(r, &d); r.Bad {
		return
	}
	d.Message.Key, d.Time = key, p.set.clock.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.addTransient(&d)
}

// addTransient copies d for the next Pump. The caller must hold p.mu, as for the functions below.
func (p *Partition) addTransient(d *partition.Delivery) {
	t, m := &p.mu.transient, &d.Message
	if t.bytes >= maxTransientBytes {
		reason := drop.SlowConsumer
		if p.chooseMember(m.Key) == nil {
			reason = drop.Offline
		}
		p.dropTransient(reason)
		return
	}
	*m = m.Clone()
	t.list, t.bytes = append(t.list, *d), t.bytes+m.StoredSize()
	p.Wake()
}

// pumpTransient passes the transient messages to their members.
func (p *Partition) pumpTransient(now int64, out DeliverySink) {
	t := &p.mu.transient
	for ; len(t.list) > 0; t.list = t.list[1:] {
		d := &t.list[0]
		c := p.chooseMember(d.Message.Key)
		if due := d.Time + transientHoldTime; c == nil && now < due {
			p.wakeAt(due)
			return
		}
		t.bytes -= d.Message.StoredSize()
		if c == nil {
			p.dropTransient(drop.Offline)
		} else if r, isRemote := c.Owner.(*remoteConsumer); !isRemote {
			out.DeliverTransient(c, &d.Message)
		} else if !p.peers().Post(r.node, appendDelivery(p.header(msgTransient, r.number), d)) {
			p.dropTransient(drop.SlowConsumer)
		}
	}
	t.list = nil
}

// chooseMember returns nil unless this node is the leader, and a member is connected.
func (p *Partition) chooseMember(key partition.KeyHash) *Consumer {
	if d := p.mu.dispatcher; d != nil {
		if slot, ok := d.Choose(catalog.BacklogGroup, key); ok {
			return p.mu.slots[slot].consumer
		}
	}
	return nil
}

func (p *Partition) dropTransient(reason drop.Reason) {
	p.set.o.Drops.Report(describeBacklogLoss(drop.Event{Reason: reason, Count: 1}, p.queue.Name))
}
