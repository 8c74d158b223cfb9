package broker

import (
	"context"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// A queued message was authorized when it was published, so it outlives its publisher's user and
// permissions. Only a purge withdraws it. See "Stored messages" in docs/design/access.md.

// IsWithdrawn reports whether a message in a session or a backlog must not be delivered to anyone.
// It is safe for concurrent use.
func (ac *AccessControl) IsWithdrawn(m *message.Message) bool {
	return ac.isPurged(m) || ac.awaitsSweep != nil && ac.awaitsSweep() && ac.IsRevoked(m)
}

// IsRevoked reports whether the publisher of m could not publish it now.
func (ac *AccessControl) IsRevoked(m *message.Message) bool {
	return !ac.authorMayPublish(m.Author, m.Topic, m.QoS, m.Retain)
}

// UseSweepState makes IsWithdrawn apply the rule of feature.Base for as long as isPending returns
// true. By that rule, a revocation withdraws queued messages, which stay stored until their
// delivery is due. isPending must not block. UseSweepState must be called before Start.
func (ac *AccessControl) UseSweepState(isPending func() bool) { ac.awaitsSweep = isPending }

// SweepRevoked drops the queued messages for which IsRevoked is true from the sessions of the given
// shards, as far as this node has loaded them. It returns the shards for which that is committed.
// Both are bit masks. It must not be called on an event loop.
func (ac *AccessControl) SweepRevoked(ctx context.Context, shards uint64) (swept uint64, err error) {
	b := ac.b
	var opened [sessionstore.Shards]*sessionstore.Shard
	if b.sessions != nil {
		for i := range opened {
			opened[i] = b.sessions.Shard(i)
		}
	}
	swept = shards & b.Shards.LoadedShards()
	swept &^= ac.dropQueued(swept, ac.IsRevoked)
	if err := b.Shards.waitForCommits(ctx); err != nil {
		return 0, err
	}
	for i, s := range opened {
		if b.sessions != nil && (s == nil || s.Closed()) { // its deletions may be lost
			swept &^= 1 << i
		}
	}
	return swept, nil
}

// dropQueued drops the matching messages from the loaded sessions of the given shards. It returns
// the shards in which a long session is still loading, and drops those messages as they load. It
// must not be called on an event loop.
func (ac *AccessControl) dropQueued(shards uint64, matches func(*message.Message) bool) (loading uint64) {
	b := ac.b
	b.clients.eachIn(shards, func(c *Client) {
		if c.load() == 0 {
			return
		}
		b.poller.Turn(func(t *netpoll.Turn) {
			c.mu.Lock()
			defer c.mu.Unlock()
			if !c.hasFlag(dead) && c.sess.DropUnauthorized(func(m *message.Message) bool { return !matches(m) }) > 0 {
				b.worker(t).MarkDirty()
			}
			if !c.sess.Unloaded().IsEmpty() {
				loading |= 1 << sessionstore.ShardOf(c.id())
			}
		})
	})
	return loading
}

// MatchUsers returns a function that reports whether a queued message is from one of the users, and
// is not withdrawn. That function is not safe for concurrent use.
func (ac *AccessControl) MatchUsers(users map[string]bool) func(*message.Message) bool {
	known := map[string]bool{} // by author, because decoding is slow
	return func(m *message.Message) bool {
		isOfUser, ok := known[m.Author]
		if !ok {
			if len(known) >= maxPurgeAuthors {
				clear(known)
			}
			identity, _, _ := message.SplitAuthor(m.Author)
			_, user, _ := access.DescribeAuthor(identity)
			isOfUser = users[user]
			known[m.Author] = isOfUser
		}
		return isOfUser && !ac.IsWithdrawn(m)
	}
}

// CountQueued returns the number of messages from the given users that wait in the sessions of this
// node. isComplete is false if ctx has ended or a session is still loading. It must not be called
// on an event loop.
func (ac *AccessControl) CountQueued(ctx context.Context, users map[string]bool) (count int, isComplete bool) {
	isComplete = ac.b.Shards.AwaitLoaded(ctx) == nil
	matches := ac.MatchUsers(users)
	ac.b.clients.each(func(c *Client) {
		switch {
		case c.load() == 0:
		case ctx.Err() != nil:
			isComplete = false
		default:
			c.mu.Lock()
			defer c.mu.Unlock()
			count += c.sess.CountWaiting(matches)
			isComplete = isComplete && c.sess.Unloaded().IsEmpty()
		}
	})
	return count, isComplete
}
