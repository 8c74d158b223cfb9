package queuebench

import (
	"encoding/binary"
	"fmt"
	"sync/atomic"
	"time"
)

// stampSize is the size of the header at the start of each payload: publisher number, sequence
// number and send time, as in millrace bench.
const stampSize = 16

// dueSlots is the size of publisher.due, the ring buffer that holds the send time of each message.
// It must exceed the largest in-flight window, because confirmations can arrive out of order.
const dueSlots = 1 << 16

// flushEvery is the maximum number of messages that a publisher buffers before it flushes.
const flushEvery = 64

// publisher sends messages, keeping as many in flight as the scenario's window allows.
type publisher struct {
	run    *run
	number int
	link   Publisher
	sent   uint64
	due    []atomic.Int64
	window chan struct{}
	buf    []byte
}

func newPublisher(r *run, n int) (*publisher, error) {
	p := &publisher{
		run: r, number: n, due: make([]atomic.Int64, dueSlots), window: make(chan struct{}, max(1, r.s.Window)),
		buf: make([]byte, max(stampSize, r.s.Payload)),
	}
	for i := range p.buf {
		p.buf[i] = byte(i*7 + i>>8) // compressible, but no benchmarked broker compresses
	}
	var err error
	p.link, err = r.broker.Publisher(p.confirmed)
	return p, err
}

// confirmed is the callback that the client library calls when the broker confirms or rejects
// message n.
func (p *publisher) confirmed(n uint64, err error) {
	r := p.run
	if err != nil {
		r.fail(fmt.Errorf("message %d was rejected: %w", n, err))
	}
	if r.measured.Load() {
		took := int64(time.Since(r.start)) - p.due[n%dueSlots].Load()
		r.mu.Lock()
		// RecordValue fails only for latencies above a minute. Such a latency cannot occur, because
		// a run that makes no progress is aborted sooner.
		_ = r.acks.RecordValue(took)
		r.mu.Unlock()
	}
	r.acked.Add(1)
	<-p.window
}

// send publishes count messages. It returns early if stop is closed.
func (p *publisher) send(count uint64, stop <-chan struct{}) error {
	held := 0
	for ; count > 0; count-- {
		select {
		case p.window <- struct{}{}:
		default:
			if err := p.link.Flush(); err != nil {
				return err
			}
			held = 0
			select {
			case p.window <- struct{}{}:
			case <-stop:
				return nil
			case <-time.After(p.run.stall):
				return fmt.Errorf("publisher %d: no confirmation received within %v", p.number, p.run.stall)
			}
		}
		select {
		case <-stop:
			<-p.window
			return p.link.Flush()
		default:
		}
		if err := p.publishOne(); err != nil {
			return err
		}
		held++
		if held == flushEvery {
			held = 0
			if err := p.link.Flush(); err != nil {
				return err
			}
		}
	}
	return p.link.Flush()
}

func (p *publisher) publishOne() error {
	now := int64(time.Since(p.run.start))
	p.due[p.sent%dueSlots].Store(now)
	binary.BigEndian.PutUint32(p.buf, uint32(p.number))
	binary.BigEndian.PutUint32(p.buf[4:], uint32(p.sent))
	binary.BigEndian.PutUint64(p.buf[8:], uint64(now))
	queue := (p.number + int(p.sent)) % p.run.queues()
	p.sent++
	p.run.sent.Add(1)
	return p.link.Publish(queue, p.buf)
}
