package queueing

import (
	"context"
	"errors"
	"slices"
	"strconv"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/queues"
)

// streamGroup returns the name of the consumer group that serves as a client's stream cursor. The
// name contains a slash, so it cannot collide with a group named by a client.
func streamGroup(clientID, filter string) string {
	return queues.StreamPrefix + strconv.Itoa(len(clientID)) + "/" + clientID + "/" + filter
}

// ForgetCursors deletes the stream cursors that belong to no session. A cursor is left over if its
// session ended with the previous process, or if its deletion was not recorded in the queue's log.
// ForgetCursors must be called once, after the queues and sessions are loaded and before clients
// connect. It blocks until the cursors are deleted or ctx is done.
func (q *Queues) ForgetCursors(ctx context.Context) error {
	owned := map[*queues.Queue][]string{}
	q.b.EachClient(func(c *broker.Client) {
		c.Lock()
		defer c.Unlock()
		if g := consumersOf(c); g != nil {
			for _, cs := range g.list {
				if cs.stream {
					owned[cs.member.Queue] = append(owned[cs.member.Queue], cs.member.Group)
				}
			}
		}
	})
	all := q.set.Queues()
	answers := make(chan error, len(all))
	for _, q := range all {
		names := owned[q]
		slices.Sort(names)
		q.DeleteCursors(func(name string) bool {
			_, found := slices.BinarySearch(names, name)
			return found
		}, func(err error) { answers <- err })
	}
	var errs []error
	for range all {
		select {
		case err := <-answers:
			errs = append(errs, err)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
	return errors.Join(errs...)
}
