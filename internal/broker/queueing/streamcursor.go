package queueing

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/queues"
)

// nameCursor returns the name of the consumer group that serves as the cursor of a stream
// subscription. A new subscription gets a new name, so it cannot inherit or lose the cursor of an
// earlier session. The name contains a slash, so it cannot collide with a group named by a client.
func (s *pendingSubscribe) nameCursor(filter string) (name string, isNew bool) {
	for _, o := range s.jobs {
		if o.err == nil && o.sub.Filter == filter {
			return o.group.Name, false
		}
	}
	c := s.connection.Client()
	c.Lock()
	defer c.Unlock()
	if g := consumersOf(c); g != nil {
		for _, cs := range g.list {
			if cs.sub.Filter == filter {
				return cs.member.Group, false
			}
		}
	}
	return fmt.Sprintf("%s%.*s/%016x", queues.StreamPrefix, maxCursorClientID, c.ID(), rand.Uint64()), true
}

// maxCursorClientID is the number of characters of the client ID that a cursor's name shows.
const maxCursorClientID = 200

// deleteUnusedCursors deletes the cursors that were created for subscriptions that have failed.
func (s *pendingSubscribe) deleteUnusedCursors() {
	for _, j := range s.jobs {
		if j.isNewCursor && j.q != nil {
			j.q.DeleteUnusedCursor(j.group.Name)
		}
	}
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
