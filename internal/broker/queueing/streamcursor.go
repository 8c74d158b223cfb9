package queueing

import (
	"context"
	"errors"
	"slices"
	"strconv"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/queues"
)

// streamGroup is the name of a stream's cursor. No group that clients name has a slash.
func streamGroup(clientID, filter string) string {
	return queues.StreamPrefix + strconv.Itoa(len(clientID)) + "/" + clientID + "/" + filter
}

// ForgetCursors deletes the cursors of streams that belong to no session: those of sessions that
// ended with the process before, and of sessions that ended when the log did not hear of it. It is
// called once, after Use and broker.UseState and before clients come, and returns when the cursors
// are gone or ctx is done.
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
		q.ForgetCursors(func(name string) bool {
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
