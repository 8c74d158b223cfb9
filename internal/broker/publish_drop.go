package broker

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/session"
)

// dropCounters says what each reason to drop a message is counted as. The others are no losses and
// have 0: a message was not meant for the client, or somebody else keeps it.
var dropCounters = [session.Reasons]Counter{
	session.NotReady:  DroppedSlow,
	session.QueueFull: DroppedQueueFull,
	session.Expired:   DroppedExpired,
	session.TooLarge:  DroppedTooLarge,
}

// dropLogTimes is when the log last told of dropped messages, by session.DropReason, in time awake.
type dropLogTimes [session.Reasons]atomic.Int64

// dropNotePause is the least time between two lines of the log about the same reason, in
// milliseconds. The metrics have the numbers.
const dropNotePause = 10_000

// dropped counts n messages that a client does not get, and has the log name it now and then. m is
// the last of them, or the one that took their place; nil if it had waited, and is gone. The caller
// holds c.mu.
func (w *Worker) dropped(c *Client, m *message.Message, why session.DropReason, n int) {
	counter := dropCounters[why]
	if counter == 0 {
		return
	}
	w.Count(counter, n)
	if why == session.Expired {
		return // as its sender wished
	}
	var topic []byte
	if m != nil {
		topic = m.Topic
	}
	w.lost(c, topic, why, n)
	noted := &w.b.dropNotes[why]
	if now, last := w.turn.Awake(), noted.Load(); now-last >= dropNotePause && noted.CompareAndSwap(last, now) {
		w.b.o.Log.Warn("messages are dropped", "client", c.id(), "reason", why.String(), "topic", string(topic))
	}
}
