package logging

import (
	"context"
	"log/slog"
	"time"

	"golang.org/x/time/rate"
)

// Rate limits for repeated messages.
const (
	// Burst is the number of records with the same message and level that are written before the
	// limit of one per second applies.
	Burst       = 100
	reportEvery = 10 * time.Second // maximum delay before suppressed records are reported
	// maxMessages is the number of distinct messages that get their own rate limit. Any further
	// messages share one limit.
	maxMessages = 1000
)

// repeatLimiter rate-limits each distinct log message.
type repeatLimiter struct {
	seen  map[repeatKey]*repeatLimit
	timer bool // whether a call to reportRepeated is scheduled
}

// repeatKey identifies records with the same level and message, regardless of their attributes.
type repeatKey struct {
	level   slog.Level
	message string
	class   string // see WithRateClass
}

// Unlimited is the rate class whose records are never suppressed as repetitions.
const Unlimited = "unlimited"

type rateClassKey struct{}

// WithRateClass returns a context for records that share their rate limit only with records of the
// same message and class.
func WithRateClass(ctx context.Context, class string) context.Context {
	return context.WithValue(ctx, rateClassKey{}, class)
}

// repeatLimit is the rate limit of one repeatKey.
type repeatLimit struct {
	tokens  *rate.Limiter
	dropped uint64 // records suppressed since the last report
}

// allow reports whether a record is within its rate limit. Suppressed records are reported in the
// log within reportEvery.
func (l *Log) allow(ctx context.Context, level slog.Level, message string) bool {
	class, _ := ctx.Value(rateClassKey{}).(string)
	if class == Unlimited {
		return true
	}
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()
	m := &l.limiter
	key := repeatKey{level, truncate(message, MaxValue), class}
	b := m.seen[key]
	if b == nil && len(m.seen) >= maxMessages {
		key.message, key.class = "(others)", ""
		b = m.seen[key]
	}
	if b == nil {
		if m.seen == nil {
			m.seen = make(map[repeatKey]*repeatLimit)
		}
		b = &repeatLimit{tokens: rate.NewLimiter(1, Burst)}
		m.seen[key] = b
	}
	if b.tokens.AllowN(now, 1) {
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

// reportRepeated logs the number of suppressed records for each message, and deletes the buckets of
// messages that are no longer frequent.
func (l *Log) reportRepeated() {
	var reports []slog.Record
	now := time.Now()
	l.mu.Lock()
	l.limiter.timer = false
	for key, b := range l.limiter.seen {
		if b.dropped > 0 {
			r := slog.NewRecord(now, key.level, "log lines suppressed: the same message was repeated too often", 0)
			r.AddAttrs(slog.String("message", key.message), slog.Uint64("lines", b.dropped))
			reports = append(reports, r)
			b.dropped = 0
		}
		if b.tokens.TokensAt(now) == Burst {
			delete(l.limiter.seen, key)
		}
	}
	l.mu.Unlock()
	for _, r := range reports {
		l.enqueue(queuedRecord{func() error { return l.next.Handle(context.Background(), r) }, 512})
	}
}
