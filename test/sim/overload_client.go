package sim

import (
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/test/support/wire"
)

// loadClient is a device or a consumer of an overloadRun. It has a persistent session and a will,
// and never reconnects.
type loadClient struct {
	r                   *overloadRun
	name, topic, filter string // a device has no filter
	socket              *scriptedSocket
	isWorker            atomic.Bool
	isExempt            atomic.Bool // from quietWait

	mu         sync.Mutex
	packetID   uint16
	unanswered int
	probedAt   time.Time         // when the unanswered message of probe was sent
	jobs       map[uint16]uint16 // the deliveries whose results are unanswered, by the result's ID
}

func (c *loadClient) connect(m *Machine) {
	p := wire.Connect{Version: wire.V5, ClientID: c.name, Props: []wire.Prop{wire.Num(wire.SessionExpiry, 3600)}}
	p.Will = &wire.Will{Topic: "will/" + c.name, Payload: "gone", QoS: 1}
	s, _, err := c.r.open(m, "", p)
	if err == nil && c.filter != "" {
		s.send(wire.Subscribe(wire.V5, 1, []wire.Sub{{Filter: c.filter, Options: 1}}))
		_, err = s.read()
	}
	if err != nil {
		c.r.reportViolation(ruleConnect, c.name, "%s cannot connect to %s: %v", c.name, m.Name, err)
		return
	}
	c.socket, c.jobs = s, map[uint16]uint16{}
	c.r.readers.Go(c.read)
}

func (c *loadClient) close() {
	if c.socket != nil {
		_ = c.socket.Close() // cannot fail
	}
}

// send publishes one message, and returns its packet identifier. The caller must hold c.mu.
func (c *loadClient) send(size int) uint16 {
	c.packetID, c.unanswered = c.packetID%65535+1, c.unanswered+1
	c.socket.send(wire.Publish{Topic: c.topic, Payload: strings.Repeat("x", size), QoS: 1, ID: c.packetID}.Bytes(wire.V5))
	return c.packetID
}

// publish sends up to count messages of a device, as far as its window allows.
func (c *loadClient) publish(count, size int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for range min(count, c.r.Window-c.unanswered) {
		c.r.sent.Add(1)
		c.send(size)
	}
}

// probe sends the next message of the quiet device, or checks the wait for its last one.
func (c *loadClient) probe() {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch waited := time.Since(c.probedAt); {
	case c.unanswered > 0 && waited >= quietWait && !c.isExempt.Load():
		c.r.reportViolation(ruleWait, c.name, "a device that sends little waits %v for its PUBACK", waited)
	case c.unanswered == 0 && c.r.sent.Load() > c.r.delivered.Load():
		c.probedAt = time.Now()
		c.r.sent.Add(1)
		c.send(c.r.Size)
	}
}

// read handles the packets from the broker until the socket closes.
func (c *loadClient) read() {
	for {
		switch p, err := c.socket.read(); {
		case err != nil || p.Type == wire.DISCONNECT:
			if !c.r.isOver.Load() {
				c.r.reportViolation(ruleStay, c.name, "%s loses its connection: %v %v", c.name, p, err)
			}
			return
		case p.Type == wire.PUBLISH:
			c.handleMessage(p.ID)
		case p.Code >= 0x80:
			c.r.reportViolation(ruleGoodput, c.name, "%s gets %v", c.name, p)
		default:
			c.handlePuback(p.ID)
		}
	}
}

func (c *loadClient) handleMessage(id uint16) {
	const resultSize = 64
	if c.isWorker.Load() {
		time.Sleep(time.Duration(c.r.workTime.Load()))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isWorker.Load() && c.r.HasResults {
		c.jobs[c.send(resultSize)] = id
	} else {
		c.acknowledge(id)
	}
}

func (c *loadClient) handlePuback(id uint16) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.unanswered--
	if job, isResult := c.jobs[id]; isResult {
		delete(c.jobs, id)
		c.acknowledge(job)
	} else {
		c.r.acknowledged.Add(1)
	}
}

func (c *loadClient) acknowledge(id uint16) {
	if c.isWorker.Load() {
		c.r.delivered.Add(1)
	}
	c.socket.send(wire.Ack(wire.PUBACK, id))
}
