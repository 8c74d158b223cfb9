package history

import (
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/topic"
)

// tokenBucket bounds bytes by time.
type tokenBucket struct {
	spent int64 // in thousandths of bytes: what was taken, less the rate each second
	at    int64 // when that was so
}

// affords takes so many bytes, unless more than burst are spent. rate is in bytes a second.
func (b *tokenBucket) affords(now int64, size, rate int, burst int64) bool {
	if now > b.at {
		b.spent, b.at = max(0, b.spent-min(now-b.at, 1<<30)*int64(rate)), now
	}
	if b.spent > 1000*burst {
		return false
	}
	b.spent += 1000 * int64(size)
	return true
}

// TopicByteBudget bounds what the messages of some topics take of the log. That forgets from its
// beginning only, so they are admitted at the rate at which they leave it. Its methods may be
// called by any goroutine.
type TopicByteBudget struct {
	filters [][]byte
	rate    int
	burst   int64

	mu     sync.Mutex
	bucket tokenBucket // guarded by mu
}

// NewTopicByteBudget lets topics that match have so many bytes together, before compression, within
// any span of a time of a second or more. An eighth of them may come at once.
func NewTopicByteBudget(filters []string, bytes int64, within time.Duration) *TopicByteBudget {
	// another eighth is for the message that passes the burst
	b := &TopicByteBudget{rate: int(min(bytes/4*3/int64(within/time.Second), 1<<30)), burst: bytes / 8}
	for _, f := range filters {
		b.filters = append(b.filters, []byte(f))
	}
	return b
}

// affords tells whether a message may be remembered, and counts it then.
func (b *TopicByteBudget) affords(now int64, name []byte, size int) bool {
	if !slices.ContainsFunc(b.filters, func(f []byte) bool { return topic.Match(f, name) }) {
		return true
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return int64(size) <= b.burst && b.bucket.affords(now, size, b.rate, b.burst)
}
