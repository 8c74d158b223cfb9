package history

import (
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/topic"
)

// tokenBucket is a byte rate limiter.
type tokenBucket struct {
	spent int64 // tokens in use, in thousandths of a byte; decreases at the refill rate
	at    int64 // time at which spent was last updated, in milliseconds
}

// allow reports whether the bucket admits a message of the given size in bytes. If so, it adds the
// size to the bytes spent. The bytes spent decrease over time at the given rate, in bytes per
// second. A message is refused if the bytes already spent exceed the given burst size.
func (b *tokenBucket) allow(now int64, size, rate int, burst int64) bool {
	if now > b.at {
		b.spent, b.at = max(0, b.spent-min(now-b.at, 1<<30)*int64(rate)), now
	}
	if b.spent > 1000*burst {
		return false
	}
	b.spent += 1000 * int64(size)
	return true
}

// TopicByteBudget limits the log space used by messages on a set of topics. The log can delete only
// its oldest blocks, so the budget is enforced as a rate limit: new messages are recorded no faster
// than old ones expire. Its methods are safe for concurrent use.
type TopicByteBudget struct {
	filters [][]byte
	rate    int
	burst   int64

	mu     sync.Mutex
	bucket tokenBucket // guarded by mu
}

// NewTopicByteBudget returns a budget for all topics that match filters. In any period of the given
// duration, it admits at most the given number of bytes, measured before compression. The duration
// must be at least one second. One eighth of the budget is available as a burst.
func NewTopicByteBudget(filters []string, bytes int64, within time.Duration) *TopicByteBudget {
	// The steady rate gets 3/4 of the budget, and the burst gets 1/8. The last 1/8 is a reserve,
	// because the bucket admits one message that takes it over the burst limit.
	b := &TopicByteBudget{rate: int(min(bytes/4*3/int64(within/time.Second), 1<<30)), burst: bytes / 8}
	for _, f := range filters {
		b.filters = append(b.filters, []byte(f))
	}
	return b
}

// allow reports whether a message may be recorded. If so, and its topic matches, the message is
// charged to the budget.
func (b *TopicByteBudget) allow(now int64, name []byte, size int) bool {
	if !slices.ContainsFunc(b.filters, func(f []byte) bool { return topic.Match(f, name) }) {
		return true
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return int64(size) <= b.burst && b.bucket.allow(now, size, b.rate, b.burst)
}
