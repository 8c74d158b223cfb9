package logging

import (
	"context"
	"log/slog"
	"time"
)

// How often a message may come.
const (
	// records of one message and level, before there is one each second
	Burst       = 100
	reportEvery = 10 * time.Second // how soon the log says what it left out
	maxMessages = 1000             // that are told apart; the others count as one
)

// repeatLimiter counts how often each message comes.
type repeatLimiter struct {
	seen  map[repeatKey]*tokenBucket
	timer bool // reportRepeated is going to be called
}

// repeatKey identifies records that say the same thing, though about different clients, queues and
// so on.
type repeatKey struct {
	level   slog.Level
	message string
}

// tokenBucket is a token bucket: it holds Burst tokens, and gains one each second.
type tokenBucket struct {
	tokens  float64
	last    time.Time
	dropped uint64 // since the log said so
}

func (b *tokenBucket) fill(now time.Time) {
	b.tokens = min(Burst, b.tokens+now.Sub(b.last).Seconds())
	b.last = now
}

// pass tells whether a record may be written. If not, the log says so within reportEvery.
func (l *Log) pass(level slog.Level, message string) bool {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	m := &l.limiter
	key := repeatKey{level, cut(message, MaxValue)}
	b := m.seen[key]
	if b == nil && len(m.seen) >= maxMessages {
		key.message = "(others)"
		b = m.seen[key]
	}
	if b == nil {
		if m.seen == nil {
			m.seen = make(map[repeatKey]*tokenBucket)
		}
		b = &tokenBucket{tokens: Burst, last: now}
		m.seen[key] = b
	}
	b.fill(now)
	if b.tokens >= 1 {
		b.tokens--
		return true
	}
	b.dropped++
	l.dropped.Repeated++
	if !m.timer {
		m.timer = true
		time.AfterFunc(reportEvery, l.reportRepeated)
	}
	return false
}

// reportRepeated says in the log which messages came more often than they were written, and forgets
// those that no longer come often.
func (l *Log) reportRepeated() {
	var reports []slog.Record
	now := time.Now()
	l.mu.Lock()
	l.limiter.timer = false
	for key, b := range l.limiter.seen {
		if b.dropped > 0 {
			r := slog.NewRecord(now, key.level, "log lines left out: the same message came too often", 0)
			r.AddAttrs(slog.String("message", key.message), slog.Uint64("lines", b.dropped))
			reports = append(reports, r)
			b.dropped = 0
		}
		if b.fill(now); b.tokens == Burst {
			delete(l.limiter.seen, key)
		}
	}
	l.mu.Unlock()
	for _, r := range reports {
		l.put(queuedRecord{func() error { return l.next.Handle(context.Background(), r) }, 512})
	}
}
