package crash

import (
	"fmt"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/crash/check"
	"github.com/millrace-mq/millrace/test/support/device"
)

// producer publishes to a queue. A producer that uses QoS 2 or a dedup-id resends unanswered
// messages after a crash, and each must be stored once. Other producers abandon them, and they may
// or may not be stored.
type producer struct {
	qos     byte
	version mqtt.Version
	dedup   bool

	q      *trial
	d      *device.Device
	number uint64 // also the high half of this producer's message IDs
	sent   uint64
}

// resends reports whether the producer resends unanswered messages.
func (p *producer) resends() bool { return p.dedup || p.qos == 2 }

func (p *producer) begin(q *trial, number uint64) *producer {
	p.q, p.number = q, number
	p.d = device.New(fmt.Sprintf("%s-p%d", q.name, number))
	p.d.Version = p.version
	q.t.Cleanup(p.d.Drop)
	return p
}

// publish sends the next message and returns its number.
func (p *producer) publish() uint64 {
	p.sent++
	number, q := p.sent, p.q
	id := p.number<<32 | number
	key := fmt.Sprint("k", number%keysOfTrial)
	m := &mqtt.Publish{Topic: []byte("$queue/" + q.name + "/" + key), Payload: content(id), QoS: p.qos}
	if p.version == mqtt.V5 {
		m.Properties.AddUser("partition-key", key)
		if p.dedup {
			m.Properties.AddUser("dedup-id", fmt.Sprint(id))
		}
	}
	notified := false
	p.d.Send(m, func() {
		q.log.Sent(id, p.number, number)
		if n, ok := q.partition[key]; ok {
			q.settled[n].sends(id)
		}
	}, func(a *mqtt.Ack) {
		if a.Type == mqtt.PUBCOMP && notified {
			return
		}
		notified = true
		p.recordAck(id, key, a)
	})
	return id
}

// recordAck records an acknowledgement.
func (p *producer) recordAck(id uint64, key string, a *mqtt.Ack) {
	q := p.q
	if a.Code.IsError() {
		if !q.refuses {
			q.problem("message %d is refused: %v %v %s", id, a.Type, a.Code, a.Properties.ReasonString)
		}
		q.log.Refused(id)
		return
	}
	at, ok := placeOf(a.Properties)
	if !ok {
		if p.version == mqtt.V5 && p.qos == 1 {
			q.problem("message %d is acknowledged without its place", id)
		}
		at = check.MessagePosition{Partition: q.partition[key], Offset: check.UnknownOffset}
	} else if _, known := q.partition[key]; !known {
		q.partition[key] = at.Partition // no lock: learn runs before any concurrent use
	} else if at.Partition != q.partition[key] {
		q.problem("key %s is in partition %d and in %d", key, at.Partition, q.partition[key])
	}
	q.log.Acknowledged(id, at)
	q.deliveries.Published(id, at, key)
	q.settled[at.Partition].acknowledged(id)
	q.counts.acknowledged.Add(1)
}
