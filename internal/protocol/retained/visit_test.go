package retained

import "github.com/millrace-mq/millrace/internal/protocol/message"

// Next continues the walk and calls visit for each unexpired message that Find returns. If visit
// returns false, the walk stops, and the next call starts with that message.
func (c *Cursor) Next(now int64, limit int, visit func(*message.Message) bool) (done bool) {
	var found [recordsPerLock]WalkResult
	var lent message.Message
	for limit > 0 && c.shard < shardCount {
		looked, n, end := c.collect(found[:min(limit, recordsPerLock)])
		limit -= looked
		for i := range found[:n] {
			r := found[i].record
			if r.expired(now) {
				continue
			}
			r.lend(&lent)
			more := visit(&lent)
			lent.Return()
			if !more {
				c.from = append(c.from[:0], r.topic()...)
				return false
			}
		}
		if end {
			c.nextShard()
		}
	}
	return c.shard == shardCount
}
