package connector

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/mqtt"
)

// RefusedQueue returns the name of the queue in which the named connector keeps inbound messages
// that the local broker rejected, so that an operator can inspect them.
func RefusedQueue(name string) string { return QueueOf(name) + ".refused" }

// StoreRefused implements driver.Runner. It stores the message in the RefusedQueue, or reports it
// as dropped if it is too large for any queue.
func (c *connector) StoreRefused(ctx context.Context, of *queues.Partition, m *partition.Message, why error) error {
	ctx, cancel := context.WithTimeout(ctx, c.Settings.Timeout)
	defer cancel()
	name := RefusedQueue(c.Name)
	q := c.Queues.Find([]byte(name))
	if q == nil {
		var err error
		s := of.Queue().Settings().ForDeadLetters()
		s.Overflow = of.Queue().Settings().Overflow
		if q, err = c.Queues.Create(ctx, name, s); err != nil {
			return fmt.Errorf("queue %s: %w", name, err)
		}
	}
	if c.receivesForTenants() {
		if err := c.Queues.MarkTenantData(ctx, q); err != nil {
			return fmt.Errorf("queue %s: %w", name, err)
		}
	}
	m.Props = append(mqtt.UserProperties(nil).Append(queues.PropReason, queues.SanitizeReason(why.Error())), m.Props...)
	switch _, _, err := q.Publish(ctx, m); {
	case errors.Is(err, partition.ErrTooLarge):
		c.ReportDrop(drop.TooLarge, m.Topic, fmt.Sprintf("the inbound message could not be published (%v) and is too large to store in the queue %s", why, name))
		return nil
	case err != nil:
		return fmt.Errorf("queue %s: %w", name, err)
	}
	c.DeadLettered.Add(1)
	c.Log.Warn("connector dead-lettered a message", "connector", c.Name, "topic", string(m.Topic), "queue", name, "error", why)
	return nil
}
