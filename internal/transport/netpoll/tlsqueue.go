package netpoll

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
)

// The Go scheduler has no priorities, so an event loop would have to wait behind every runnable
// handshake goroutine. To prevent that, a handshake runs only while it holds a CPU slot from the
// semaphore Poller.CPUSlots. It releases the slot whenever it waits for the client, so slow clients
// cannot block other handshakes.

// CPUSlots returns the semaphore that keeps one CPU free for the loops. TLS handshakes use it, and
// so should other expensive work for connecting clients.
func (p *Poller) CPUSlots() *fairshare.Semaphore { return p.cpuSlots }

// Handshakes returns the numbers of completed full and resumed TLS handshakes.
func (p *Poller) Handshakes() (full, resumed uint64) {
	return p.fullHandshakes.Load(), p.resumedHandshakes.Load()
}

// AbandonedHandshakes returns the number of connections that closed while their TLS handshake was
// queued. No CPU time was spent on those handshakes.
func (p *Poller) AbandonedHandshakes() uint64 { return p.abandonedHandshakes.Load() }

// queuedConnBytes is the memory, in bytes, that a connection uses while its handshake is queued,
// not counting its buffered input.
const queuedConnBytes = 1000

// enqueueHandshake starts the handshake as soon as a slot is free. Until then, the connection has
// no goroutine and no state in crypto/tls. The caller must not hold mu.
func (tl *tlsLayer) enqueueHandshake(h *tlsHandshakeState, buffered int) {
	h.waiter = tl.c.loop.poller.cpuSlots.Enqueue(h.from, fairshare.Starting, queuedConnBytes+buffered, func(slot fairshare.Slot, err error) {
		// The caller of this callback may hold another connection's lock. Continue on a new
		// goroutine, so that this connection is not locked at the same time. That goroutine exits
		// no later than when the loop releases the connection.
		if err != nil {
			go tl.finishHandshake(h, err) // exits at once
		} else {
			go tl.handshake(h, slot) // exits when the handshake ends
		}
	})
}

// endWait records that the handshake is no longer queued. The caller must hold tlsLayer.mu.
func (h *tlsHandshakeState) endWait() {
	h.queued, h.queuedSince = h.queued+time.Since(h.queuedSince), time.Time{}
}

// awaitHandshakeInput blocks until a complete record is buffered and the handshake holds a slot. It
// returns net.ErrClosed if the connection has closed. The caller must hold mu, which is released
// during the wait.
func (s *tlsSocket) awaitHandshakeInput() error {
	h := s.handshakeState
	for !s.ready() {
		if h.ended {
			return net.ErrClosed
		}
		h.slot.Release()
		s.c.Resume()
		h.inputReady.Wait()
	}
	if h.slot.Held() {
		return nil
	}
	// If the server has not responded to the ClientHello yet, stop waiting for a slot when the
	// connection closes. In later phases, keep waiting even after a close, because the buffered
	// input may be a TLS alert that explains why the client disconnected.
	ctx := h.open
	if h.phase == fairshare.Continuing {
		ctx = context.Background()
	}
	h.queuedSince = time.Now()
	s.mu.Unlock()
	slot, err := s.c.loop.poller.cpuSlots.Acquire(ctx, h.from, h.phase)
	s.mu.Lock()
	h.slot = slot
	h.endWait()
	if errors.Is(err, context.Canceled) {
		return net.ErrClosed
	}
	return err
}

// extendDeadline postpones the connect timeout by the time that handshake h has been queued, and
// reports whether the client has time left. It must be called on the connection's loop.
func (tl *tlsLayer) extendDeadline(h *tlsHandshakeState) bool {
	tl.mu.Lock()
	queued := h.queued
	if !h.queuedSince.IsZero() {
		queued += time.Since(h.queuedSince)
	}
	tl.mu.Unlock()
	wheel := &tl.c.loop.wheel
	due := h.deadline + uint32((min(queued, fairshare.MaxQueueTime).Milliseconds()+tickMillis-1)/tickMillis)
	if h.deadline == 0 || wheel.isDue(due) {
		return false
	}
	wheel.move(tl.c, due)
	return true
}

// Alarm handles the connect timeout. It closes the connection, unless the timeout has expired only
// because of the time that the handshake waited for a CPU slot.
func (h *tlsHandshakeHandler) Alarm(t *Turn) {
	if !h.c.ext.tls.extendDeadline(h.state) {
		h.setupStepHandler.Alarm(t)
	}
}
