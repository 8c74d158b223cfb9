package queues

import (
	"fmt"

	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/mqtt"
)

// Settlement is the outcome with which a consumer ends the delivery of a message.
type Settlement uint8

// Settlement values.
const (
	Done     Settlement = iota // the message is acknowledged
	Retry                      // the message is redelivered after the backoff
	Rejected                   // the message is dead-lettered
	// Released means that the consumer left before processing the message. The delivery does not
	// count as an attempt.
	Released
	// Failed means that the consumer was lost while processing the message. The message is
	// redelivered immediately.
	Failed
	Denied // the consumer may not receive the message; see partition.Dispatcher.Deny
)

// Settle ends the delivery identified by t. A stale token is ignored. No further messages are
// delivered until Pump is called.
func (p *Partition) Settle(t partition.LeaseToken, s Settlement, now int64) {
	p.SettleWithCode(t, s, mqtt.Success, now)
}

// SettleWithCode is like Settle. A dead letter records the consumer's reason code.
func (p *Partition) SettleWithCode(t partition.LeaseToken, s Settlement, code mqtt.ReasonCode, now int64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	t, ok := p.unstampToken(t)
	if !ok {
		return
	}
	if p.mu.dispatcher == nil {
		p.remoteSettle(t, s, code)
		return
	}
	p.settleLocal(t, s, code, now)
}

// GroupCheckpoint is a new checkpoint for a consumer group.
type GroupCheckpoint struct {
	partition.Checkpoint
	GroupID uint64
	Tenure  uint64 // see Partition.Tenure; the checkpoint is ignored in any other leadership period
}

// SettleAll applies the same settlement to several messages that were delivered to a
// DeliveryHandler, and wakes the partition. The last parameter is an optional callback, which runs
// on any goroutine once the settlements are committed. The callback is not called if this node
// loses leadership first.
// c, which may be nil, is committed together with the settlements.
func (p *Partition) SettleAll(list []partition.LeaseToken, s Settlement, now int64, c *GroupCheckpoint, done func()) {
	p.mu.Lock()
	if c != nil && p.mu.dispatcher != nil && c.Tenure == p.Tenure() {
		p.mu.dispatcher.SetCheckpoint(c.GroupID, c.Checkpoint)
	}
	if done != nil {
		p.mu.waiting = append(p.mu.waiting, done)
	}
	for _, t := range list {
		if t, ok := p.unstampToken(t); ok && p.mu.dispatcher != nil {
			p.settleLocal(t, s, mqtt.Success, now)
		}
	}
	p.mu.Unlock()
	p.Wake()
}

// settleLocal ends a delivery while this replica is the leader. The caller must hold p.mu.
func (p *Partition) settleLocal(t partition.LeaseToken, s Settlement, code mqtt.ReasonCode, now int64) {
	d := p.mu.dispatcher
	switch s {
	case Done:
		d.Ack(t)
	case Retry:
		d.Nack(t, now)
	case Rejected:
		d.Reject(t)
	case Released:
		d.Release(t)
	case Failed:
		d.Fail(t)
	case Denied:
		d.Deny(t)
	}
	if code.IsError() {
		d.SetFailureCause(t, fmt.Sprintf("0x%02X", byte(code)))
	}
}
