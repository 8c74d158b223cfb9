package netpoll

import (
	"context"
	"log/slog"
	"net"
)

// RefusalCause is the reason why a connection was closed before it reached ListenConfig.Open.
type RefusalCause uint8

// Refusal causes. A peer that disconnects on its own is not counted as refused.
const (
	OverLimit RefusalCause = iota // refused by ListenConfig.MaxConnections or Admit
	// The process is out of file descriptors or memory; see logExhaustion.
	OutOfFiles
	BadProxy // missing or invalid PROXY protocol header
	// The TLS handshake failed, for example on a version mismatch or an untrusted certificate.
	BadHandshake
	BadUpgrade    // invalid or disallowed WebSocket upgrade request
	TimedOut      // ListenConfig.ConnectTimeout expired, or the connection was evicted
	Overloaded    // the queue of TLS handshakes reached its memory limit
	refusalsCount // number of causes
)

// RefusalCounts holds the number of refused connections, indexed by RefusalCause.
type RefusalCounts [refusalsCount]uint64

var refusalTexts = [refusalsCount]string{
	OverLimit: "connection refused: connection limit reached",
	BadProxy:  "connection refused: invalid PROXY protocol header", BadHandshake: "connection refused: TLS handshake failed", BadUpgrade: "connection refused: WebSocket upgrade failed",
	TimedOut:   "connection refused: handshake timed out",
	Overloaded: "connection refused: too many TLS handshakes are queued",
}

// refuse counts a refused connection and logs the cause. Both peer and err may be nil.
func (l *Listener) refuse(why RefusalCause, peer net.Addr, err error) {
	l.refused[why].Add(1)
	if report := l.poller.onFailedHandshake.Load(); report != nil && why == BadHandshake && err != nil {
		(*report)(peer, err)
	}
	level := slog.LevelInfo
	if why == OverLimit || why == Overloaded { // a server limit, so warn the operator
		level = slog.LevelWarn
	}
	log := l.poller.options.Logger
	if !log.Enabled(context.Background(), level) {
		return
	}
	args := []any{"listener", l.cfg.Name}
	if peer != nil {
		args = append(args, "peer", peer)
	}
	if err != nil {
		args = append(args, "error", err)
	}
	log.Log(context.Background(), level, refusalTexts[why], args...)
}

// OnFailedHandshake sets a function that receives each BadHandshake, on any goroutine. It must not
// block. The address may be nil.
func (p *Poller) OnFailedHandshake(report func(peer net.Addr, err error)) {
	p.onFailedHandshake.Store(&report)
}

// Refused returns the number of connections refused so far, by cause.
func (l *Listener) Refused() (n RefusalCounts) {
	for why := range l.refused {
		n[why] = l.refused[why].Load()
	}
	return n
}

// Total returns the number of refused connections over all causes.
func (c RefusalCounts) Total() (sum uint64) {
	for _, of := range c {
		sum += of
	}
	return sum
}
