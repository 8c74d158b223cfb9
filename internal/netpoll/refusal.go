package netpoll

import (
	"context"
	"log/slog"
	"net"
)

// RefusalCause is why a connection was closed before Listener's Open was asked about it.
type RefusalCause uint8

// The reasons. A peer that gives up by itself is none.
const (
	OverLimit RefusalCause = iota // ListenConfig.MaxConnections, or Admit
	// the process has no descriptors or memory left; logged by exhausted
	OutOfFiles
	BadProxy // no valid header of the PROXY protocol
	// TLS: no common version, a certificate that one side does not trust
	BadHandshake
	BadUpgrade    // no request for a WebSocket that is served here
	TooLate       // ListenConfig.ConnectTimeout
	refusalsCount // the number of them
)

// RefusalCounts are numbers of connections, by RefusalCause.
type RefusalCounts [refusalsCount]uint64

var refusalTexts = [refusalsCount]string{
	OverLimit: "connection refused: limit of connections",
	BadProxy:  "connection refused: PROXY header", BadHandshake: "connection refused: TLS handshake", BadUpgrade: "connection refused: WebSocket request",
	TooLate: "connection refused: handshake not over in time",
}

// refuse counts a connection that is not served, and logs why. peer and err may be nil.
func (ln *Listener) refuse(why RefusalCause, peer net.Addr, err error) {
	ln.refused[why].Add(1)
	level := slog.LevelInfo
	if why == OverLimit { // it is not the peer's fault
		level = slog.LevelWarn
	}
	log := ln.poller.options.Logger
	if !log.Enabled(context.Background(), level) {
		return
	}
	args := []any{"listener", ln.cfg.Name}
	if peer != nil {
		args = append(args, "peer", peer)
	}
	if err != nil {
		args = append(args, "error", err)
	}
	log.Log(context.Background(), level, refusalTexts[why], args...)
}

// Refused returns how many connections were closed before they could be served.
func (ln *Listener) Refused() (n RefusalCounts) {
	for why := range ln.refused {
		n[why] = ln.refused[why].Load()
	}
	return n
}

// Total is the number for whatever reason.
func (n RefusalCounts) Total() (sum uint64) {
	for _, of := range n {
		sum += of
	}
	return sum
}
