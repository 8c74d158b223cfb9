package cluster

import (
	"context"
	"math"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
)

// This file has the clients of TestSoak that strain the cluster: a dead consumer, and bursts.

// auditTopics lead to the dead consumer's queue and backlog.
var auditTopics = [...]string{"$queue/audit", "audits"}

const (
	burstTopic = "bursts"
	// Together, these keep far more messages in flight than the nodes can take at once.
	burstPublishers, burstWindow = 100, 40
)

// runDeadConsumer subscribes, and stays away until publishing ends. It must then get all audits.
// They are small, so the disk use grows only if they keep the log around them from being freed.
func (l *soakLoad) runDeadConsumer(r *rand.Rand, subscribed func()) {
	defer subscribed()
	for hasSubscribed := false; ; {
		c := l.connect(l.receiving, r, "backend", withSessionExpiry(client.Options{ClientID: "archiver"}, math.MaxUint32))
		if c == nil {
			return
		}
		if hasSubscribed {
			l.audits.receive(l.receiving, c, "")
		} else {
			hasSubscribed = c.SubscribeTo(l.receiving, 1, "$share/archive/"+auditTopics[0], "$share/archive/"+auditTopics[1]) == nil
		}
		if c.Close(); hasSubscribed {
			subscribed()
			<-l.publishing.Done()
		}
	}
}

// runIngester is a persistent member of the group that processes the bursts.
func (l *soakLoad) runIngester(r *rand.Rand, id string, subscribed func()) {
	defer subscribed()
	for {
		c := l.connect(l.receiving, r, "backend", withSessionExpiry(client.Options{ClientID: id}, 3600))
		if c == nil {
			return
		}
		if c.SubscribeTo(l.receiving, 1, "$share/ingest/"+burstTopic) == nil {
			subscribed()
			l.bursts.receive(l.receiving, c, "")
		}
		c.Close()
	}
}

// flood publishes as fast as the nodes acknowledge. They may neither reject a message nor close a
// connection, and must answer each message in time.
func (l *soakLoad) flood(duration time.Duration) {
	ctx, cancel := context.WithTimeout(l.publishing, duration)
	defer cancel()
	var publishing sync.WaitGroup
	for i := range uint64(burstPublishers) {
		c := l.connect(ctx, rand.New(rand.NewPCG(i, i)), "backend", client.Options{CleanStart: true})
		if c == nil {
			break
		}
		defer c.Close()
		for range burstWindow {
			publishing.Go(func() {
				for ctx.Err() == nil {
					if err := l.bursts.publish(l.publishing, c, burstTopic, shortNote); err != nil {
						l.nodes.t.Errorf("a message of a burst failed: %v", err)
						cancel()
					}
				}
			})
		}
	}
	publishing.Wait()
}
