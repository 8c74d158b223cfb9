package retained

import "github.com/millrace-mq/millrace/internal/message"

// Next is a walk with a visitor: it calls visit for the messages that Find finds and that have not
// expired. When visit returns false the walk stops before that message, and the next call begins
// with it.
func (c *Cursor) Next(now int64, limit int, visit func(*message.Message) bool) (done bool) {
	var found [stepsAtOnce]WalkResult
	var lent message.Message
	for limit > 0 && c.shard < shardCount {
		looked, n, end := c.collect(found[:min(limit, stepsAtOnce)])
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
			c.leave()
		}
	}
	return c.shard == shardCount
}
