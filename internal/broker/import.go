package broker

import (
	"context"
	"errors"
	"fmt"
	"math"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// This file adds the retained messages and sessions of another broker; see package migration. All
// names are global, and all times are node times. The methods block, and must not be called from an
// event loop.

// Importer adds the sessions and retained messages of another broker.
// It is safe for concurrent use.
type Importer struct {
	b *Broker
}

// CheckImport returns an error if the node cannot store an import that adds the given number of
// retained messages, with the given total size in bytes.
func (im *Importer) CheckImport(messages, bytes int64) error {
	b := im.b
	switch l := b.limits.Load().Retained; {
	case b.sessions == nil:
		return errors.New("the node does not store sessions; set sessions.durable to true")
	case b.sessions.Full():
		return sessionstore.ErrFull
	case messages > 0 && l.MaxMessages > 0 && int64(b.Retained.store.Len())+messages > l.MaxMessages:
		return fmt.Errorf("the retained messages do not fit; raise limits.max_retained_messages to at least %d", int64(b.Retained.store.Len())+messages)
	case messages > 0 && l.MaxBytes > 0 && b.Retained.store.Bytes()+bytes > l.MaxBytes:
		return fmt.Errorf("the retained messages do not fit; raise limits.max_retained_bytes to at least %d", b.Retained.store.Bytes()+bytes)
	}
	return nil
}

// CheckImportedMessage returns an error if no client of the tenant could have published m.
func (im *Importer) CheckImportedMessage(t tenant.ID, m *message.Message, asRetained bool) error {
	l, local := im.b.limits.Load(), t.LocalTopic(m.Topic)
	response, _ := message.FindResponseTopic(m.Props)
	switch err := topic.ValidateName(local, l.MaxTopicLevels); {
	case err != nil:
		return errors.New(l.DescribeTopicError(err))
	case isServerTopic(local) || beginsWithTenantRoot(local):
		return errors.New("the topic is reserved for the server")
	case t == "" && beginsWithTenantRoot(response):
		return errors.New("the Response Topic is reserved for tenants")
	case asRetained && !l.Session.RetainAvailable:
		return errors.New("retained messages are disabled; set mqtt.retain_available to true")
	case !im.b.sessions.Fits(m.Size()):
		return fmt.Errorf("the message of %d bytes is too large to store", m.Size())
	case !im.b.Access.IsStillAuthorized(m):
		return ErrPublisherDenied
	}
	return message.ValidateTopic(m.Topic)
}

func beginsWithTenantRoot(name []byte) bool {
	_, underRoot := tenant.ParseTopic(name)
	return underRoot
}

// ErrPublisherDenied means that the author of an imported message may not publish it.
var ErrPublisherDenied = errors.New("its publisher is banned, or the ACL rules do not allow it to publish to this topic")

// CheckImportedFilter returns an error unless a filter of the tenant is an ordinary, valid one.
func (im *Importer) CheckImportedFilter(t tenant.ID, filter string) error {
	l, local := im.b.limits.Load(), []byte(t.LocalFilter(filter))
	switch err := topic.ValidateFilter(local, l.MaxTopicLevels); {
	case err != nil:
		return errors.New(l.DescribeTopicError(err))
	case len(filter) > topic.MaxLength || !mqtt.ValidText(local):
		return errors.New("the filter is too long or has invalid characters")
	case message.Reserved(local) && !topic.Match([]byte("$SYS/#"), local), beginsWithTenantRoot(local):
		return errors.New("the filter has a special meaning in Millrace; let the client subscribe again")
	}
	return nil
}

// CheckImportedSession returns an error if n exceeds a limit of its client. Like a SUBSCRIBE and a
// CONNECT, it lowers the QoS of the subscriptions and the session's expiry to their limits.
func (im *Importer) CheckImportedSession(n *session.Snapshot) error {
	b := im.b
	t, id := tenant.Split(n.ClientID)
	if limit := b.limits.Load().MaxClientID; limit > 0 && len(id) > limit {
		return errors.New(nameSetting("the client identifier is too long", "limits.max_client_id", limit))
	}
	if b.isOwnClient(id) || !mqtt.ValidText([]byte(id)) {
		return errors.New("the client identifier is reserved or has invalid characters")
	}
	l := b.Access.limitsOf(&ClientIdentity{ClientID: id, User: n.User, Tenant: t}, n.ClientID)
	trial := &Client{sess: session.New(l, n.ClientID)}
	for _, s := range n.Subscriptions {
		s.QoS = min(s.QoS, l.MaximumQoS)
		code, old, err := trial.sess.Subscribe(new(*s))
		switch {
		case err != nil:
		case old != nil:
			err = errors.New("the file has the filter twice")
		case code.IsError():
			err = trial.ExplainSubscribeRefusal(&Worker{b: b}, s, code)
		}
		if err != nil {
			return fmt.Errorf("subscription %.100q: %s", s.Filter, denialDetail(err))
		}
	}
	size := 0
	for i := range n.Waiting {
		size += n.Waiting[i].Message.Size()
	}
	maxMessages, maxBytes := l.QueueLimits(b.sessions != nil)
	switch { // beyond these limits, the next message would evict imported ones
	case len(n.Waiting) > maxMessages:
		return fmt.Errorf("it has %d queued messages; raise limits.max_queued_messages or the client's quota, which is %d", len(n.Waiting), l.MaxQueued)
	case size > maxBytes:
		return fmt.Errorf("it has %d bytes of queued messages; raise limits.max_queued_bytes or the client's quota, which is %d", size, l.MaxQueuedBytes)
	case l.MaxSessionExpiry == 0:
		return errors.New("persistent sessions are disabled; raise limits.max_session_expiry")
	}
	n.Expiry = min(n.Expiry, l.MaxSessionExpiry)
	if n.Expiry != session.Never {
		n.EndsAt = min(n.EndsAt, b.clock.Now()+int64(n.Expiry)*1000)
	}
	return nil
}

// HasSession reports whether this node has a session or a connection with the client identifier.
func (im *Importer) HasSession(id string) bool { return im.b.Shards.findClient(id) != nil }

// ImportRetained publishes the messages whose topics have no retained message, and returns their
// number. It returns when they are on disk, like a PUBACK. Queues do not capture them.
func (im *Importer) ImportRetained(ctx context.Context, list []*message.Message) (added int, err error) {
	err = im.runAndAwaitWrites(ctx, func(w *Worker, writes *pendingAck) error {
		for _, m := range list {
			if old := im.b.Retained.store.Get(m.Topic, w.turn.Now()); old != nil {
				old.Release()
				continue
			}
			w.setTimestamp(m)
			p := w.Begin(m)
			p.waits, p.pending = true, writes
			if m.QoS == 0 {
				p.sender = senderGone // so that the write is not coalesced
			}
			receivers, err := p.publish()
			if err != nil {
				return err
			}
			w.recordMessage("", "", m, receivers)
			added++
		}
		return nil
	})
	if err == nil {
		err = im.b.Shards.waitForCommits(ctx)
	}
	return added, err
}

// runAndAwaitWrites calls f in a turn, and waits for the writes for which f has registered the
// waiter.
func (im *Importer) runAndAwaitWrites(ctx context.Context, f func(*Worker, *pendingAck) error) (err error) {
	result, writes := make(chan error, 1), newPendingAck(im.b, nil)
	writes.done = func(err error) { result <- err }
	im.b.poller.Turn(func(t *netpoll.Turn) {
		w := im.b.worker(t)
		err = f(w, writes)
		w.MarkDirty()
	})
	writes.Done(0, err)
	select {
	case err = <-result:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// stagedSession is an imported session that is written to its shard but not served yet.
type stagedSession struct {
	*session.Snapshot
	shard *sessionstore.Shard
	sid   uint64
	added bool
}

// ImportSessions adds sessions that have passed CheckImportedSession, and reports for each whether
// it was added. It skips a session whose client identifier is in use. It returns when the sessions
// are on disk and the other nodes know their subscriptions. The error is sessionstore.ErrLost if
// this node does not serve a session's shard. The snapshots must not be imported again.
//
// A session may need several log entries, and yet is imported completely or not at all. It is first
// written without an expiry interval, so that whichever node loads it would delete it. A second
// write gives it the interval.
func (im *Importer) ImportSessions(ctx context.Context, list []*session.Snapshot) (added []bool, err error) {
	b := im.b
	staged := make([]stagedSession, len(list))
	for i, n := range list {
		index := sessionstore.ShardOf(n.ClientID)
		staged[i] = (stagedSession{Snapshot: n, shard: b.sessions.Shard(index)})
		if staged[i].shard == nil || !b.Shards.ServesShard(index) {
			return nil, sessionstore.ErrLost
		}
	}
	if b.sessions.Full() {
		return nil, sessionstore.ErrFull
	}
	failure := im.runAndAwaitWrites(ctx, func(_ *Worker, writes *pendingAck) error {
		for i := range staged {
			staged[i].write(b, sessionstore.CommitWaiters{First: writes})
		}
		return nil
	})
	err = im.runAndAwaitWrites(ctx, func(w *Worker, writes *pendingAck) error {
		for i := range staged {
			s := &staged[i]
			s.added = failure == nil && im.serveImported(w, s, writes)
			if !s.added {
				s.shard.DeleteSession(sessionstore.CommitWaiters{}, s.sid, undeliveredNumbers(s.Snapshot))
			}
			s.releaseMessages()
		}
		writes.Expect()
		if w.peers == nil || !w.peers.WhenKnown(func() { writes.Done(0, nil) }) {
			writes.Done(0, nil)
		}
		return failure
	})
	for _, s := range staged {
		added = append(added, s.added)
		if s.added && s.shard.Shared() && s.shard.Closed() {
			if c := b.clients.find(s.ClientID); c != nil {
				b.Shards.removeIfInShard(c, s.shard)
			}
		}
	}
	return added, err
}

// write appends the session to its shard, without an expiry interval. It replaces the snapshot's
// messages with references, which releaseMessages gives up.
func (s *stagedSession) write(b *Broker, w sessionstore.CommitWaiters) {
	s.sid = s.shard.NewSession()
	s.shard.Head(w, s.sid, &session.Snapshot{ClientID: s.ClientID, User: s.User, Version: s.Version, EndsAt: math.MaxInt64})
	for _, sub := range s.Subscriptions {
		s.shard.Subscribe(w, s.sid, sub.Filter, &sub.SubOptions, "")
	}
	last := uint64(0)
	for _, part := range [][]session.SnapshotMessage{s.Inflight, s.Waiting} {
		for i := range part {
			o := &part[i]
			var blob *sessionstore.MessageBlob
			if isWorthCaching(o.Message) {
				o.Message, blob = b.blobs.share(o.Message, b.sessions, b.clock.Now())
			} else {
				o.Message = o.Message.Keep()
			}
			o.Number, _ = s.shard.Keep(w, s.sid, last, o, nil, blob)
			blob.Release()
			last = o.Number
			if o.Released {
				s.shard.Received(w, s.sid, o.Number, o.PacketID)
				o.Message.Release()
				o.Message = nil
			}
		}
	}
	for _, id := range s.Received {
		s.shard.StorePacketID(w, s.sid, id)
	}
}

func (s *stagedSession) releaseMessages() {
	for _, part := range [][]session.SnapshotMessage{s.Inflight, s.Waiting} {
		for i := range part {
			if m := part[i].Message; m != nil {
				m.Release()
			}
		}
	}
}

// serveImported registers a staged session and stores its expiry interval. It returns false if the
// client identifier is in use.
func (im *Importer) serveImported(w *Worker, s *stagedSession, writes *pendingAck) bool {
	b := w.b
	w.b.Shards.loadClient(w, s.ClientID)
	r := &shardRestorer{sessionRestorer: b.Shards.newRestorer(), shard: s.shard}
	b.Access.importRights(s.Snapshot)
	c := r.newClient(s.sid, s.Snapshot)
	c.durable.loadNumber = 0 // no postponed message waits for this session
	if _, existed := b.clients.findOrCreate(s.ClientID, func() *Client { c.mu.Lock(); return c }); existed {
		c.sess.End()
		return false
	}
	c.durable.gen = c.durable.storeHeader(writes)
	r.activate(c, s.Snapshot)
	c.mu.Unlock()
	b.scheduleExpiry(c)
	return true
}
