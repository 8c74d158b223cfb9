package broker

import (
	"crypto/rand"
	"errors"
	"strings"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// This file contains the authorization checks for all client operations. Rights are always asked
// about local names (see package tenant).

var errDenied = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "a publish or subscription was denied (access.authorization.on_denial is disconnect)"}

// disconnectsOnDenial is false for the connection of an API key, which unrelated requests share.
func (c *Connection) disconnectsOnDenial() bool {
	return c.b.limits.Load().DisconnectOnDenial && c.listener != access.KeyListener && !c.b.isOwnClient(c.client.id())
}

// IgnorableWillError is an error from Rights.Publish for a will message. If Lenient returns true,
// the client is accepted without its will instead of being refused.
type IgnorableWillError interface {
	error
	Lenient() bool
}

// authorizePublish returns an error if the topic is reserved for the server ([MQTT-4.7.2-1]) or the
// client's rights do not allow the message.
func (c *Connection) authorizePublish(p *mqtt.Publish) error {
	if isServerTopic(p.Topic) && !c.mayUseServerTopic(p) || isReservedForTenants(p.Topic) {
		return &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the topic is reserved for the server"}
	}
	if c.client.IsOutsideTenants() && (addressesTenant(p.Topic, &p.Properties) || c.b.isQueueOfTenantMessages(p.Topic)) {
		return access.ErrOutsideTenants
	}
	if g := c.client.readRare().rights; g != nil {
		return g.Publish(p.Topic, p.QoS, p.Retain)
	}
	return nil
}

// isServerTopic reports whether a topic name is in one of the broker's own namespaces.
func isServerTopic(name []byte) bool { return message.Reserved(name) || IsEventTopic(name) }

// mayUseServerTopic reports whether a message has one of the server topics that clients publish to.
func (c *Connection) mayUseServerTopic(p *mqtt.Publish) bool {
	return c.b.isQueueTopic(p.Topic) && !imitatesCapturedEvent(p.Topic) || c.isOwnBridgeState(p)
}

// CheckTopic returns an error if no client can publish to the global topic name, other than to a
// queue: the name is invalid, or only the broker may publish to it. It is safe for concurrent use.
func (b *Broker) CheckTopic(name []byte) error {
	limits := b.limits.Load()
	if err := topic.ValidateName(name, limits.MaxTopicLevels); err != nil {
		return errors.New(limits.DescribeTopicError(err))
	}
	if isServerTopic(name) || isReservedForTenants(name) {
		return errors.New("the topic is reserved for the server")
	}
	return nil
}

// author returns the encoded identity to store with the client's messages, so that the messages can
// be reauthorized later. It returns "" for an unauthenticated client without restrictions. An
// authenticated client gets an identity even without restrictions, because ACL rules may restrict
// that client later. Either result may get a purge mark; see AccessControl.MarkAuthor.
//
// connection is the client's connection, or nil. The caller must run on that connection's event
// loop or hold c.mu.
func (c *Client) author(b *Broker, connection *Connection) string {
	x := c.readRare()
	isAuthenticated := x.packed != "" || x.full != nil && x.full.IsAuthenticated()
	if b.Access.authorCheck == nil || x.rights == nil && !isAuthenticated {
		return b.Access.MarkAuthor("", c.sess.Sender())
	}
	purges := b.Access.currentPurges()
	if purges == nil && x.packed != "" {
		return x.packed.Author()
	}
	if known := x.cachedAuthor.Load(); known.isCurrent(purges) {
		return known.text
	}
	who := c.identity()
	if who == nil && connection != nil {
		who = connection.newIdentity(c.id(), "")
	}
	if who == nil { // the client is offline, so its address, which ACL rules may need, is unknown
		return b.Access.MarkAuthor("", c.sess.Sender())
	}
	author := purges.markAuthor(b, b.Access.authorCheck.Author(who, false), c.sess.Sender())
	x.cachedAuthor.Store(&author)
	return author.text
}

// setWillAuthor stores the client's identity with its will message, if it has one. connection is
// the client's connection. The caller must hold c.mu.
func (c *Client) setWillAuthor(w *Worker, connection *Connection) {
	if c.sess.Will() != nil && c.sess.SetWillAuthor(c.findWillAuthor(w.b, connection)) {
		c.markHeader(w)
	}
}

func (c *Client) findWillAuthor(b *Broker, connection *Connection) string {
	switch who := c.readRare().full; {
	// A packed identity has no certificate, so its will needs no special author.
	case b.Access.authorCheck == nil, c.readRare().packed != "":
	case who != nil && (who.Chains != nil || c.sess.Will().Delay > 0):
		return b.Access.MarkAuthor(b.Access.authorCheck.Author(who, true), c.sess.Sender())
	case connection != nil && c.sess.Will().Delay > 0: // its address may be banned meanwhile
		return b.Access.MarkAuthor(b.Access.authorCheck.Author(connection.newIdentity(c.id(), ""), true), c.sess.Sender())
	}
	return c.author(b, connection)
}

// IsStillAuthorized reports whether the publisher of a stored message (retained or will) is still
// allowed to publish it. If not, the message must not be delivered. See also IsWithdrawn.
func (ac *AccessControl) IsStillAuthorized(m *message.Message) bool {
	return ac.authorMayPublish(m.Author, m.Topic, m.QoS, m.Retain) && !ac.isPurged(m)
}

func (ac *AccessControl) authorMayPublish(author string, topic []byte, qos byte, retain bool) bool {
	author, _, _ = message.SplitAuthor(author)
	return author == "" || ac.authorCheck == nil || ac.authorCheck.StillMay(author, topic, qos, retain)
}

// checkSubscription authorizes s. filter is the filter of s without the $share/<group>/ prefix.
func checkSubscription(granted Rights, s *subscription, filter string) (whole bool, err error) {
	if from, shared := sharedSource(s); shared {
		if r, ok := granted.(SharedRights); ok {
			return r.SubscribeShared(owner(s).tenant().LocalGroup(from.group), filter, s.QoS)
		}
	}
	return granted.Subscribe(filter, s.QoS)
}

// authorizeSubscription authorizes s and returns whether the client may receive all, some or none
// of the matching messages. filter is the filter of s without the $share/<group>/ prefix. The
// caller must hold c.mu.
func (ac *AccessControl) authorizeSubscription(c *Client, s *subscription, filter string) (session.FilterPermission, error) {
	reach, err := c.findReach(s, filter)
	if reach != session.ReachAll && s.Shared() {
		ac.hasRestrictedSubs.Store(true)
	}
	return reach, err
}

// findReach implements AccessControl.authorizeSubscription.
func (c *Client) findReach(s *subscription, filter string) (session.FilterPermission, error) {
	reach := session.ReachAll
	if c.isEndMarker(s.Filter) { // a marker reveals nothing
		return reach, nil
	}
	if c.IsOutsideTenants() {
		reach = reachOutsideTenants(filter)
	}
	if reach == session.ReachNone {
		return reach, access.ErrOutsideTenants
	}
	granted := c.readRare().rights
	if granted == nil {
		return reach, nil
	}
	whole, err := checkSubscription(granted, s, c.tenant().LocalFilter(filter))
	switch {
	case err != nil:
		return session.ReachNone, err
	case !whole:
		return session.ReachSome, nil
	}
	return reach, nil
}

// unnamedLevel is a topic level that no ACL rule names, so that only a wildcard matches it.
var unnamedLevel = rand.Text()

// exampleTopics turns a topic filter into an example topic, by replacing its wildcards with
// unnamedLevel. An ACL rule matches that topic only if the rule has wildcards there too.
var exampleTopics = strings.NewReplacer("+", unnamedLevel, "#", strings.Repeat(unnamedLevel+"/", 7)+unnamedLevel)

var errBacklogTooWide = &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "this subscription would store all messages of its filter for the group, but no ACL rule allows the whole filter; subscribe to a narrower filter, or widen the rule"}

// authorizeBacklog returns an error if the shared subscription s would create a backlog, and the
// client may read only a part of filter. The backlog would store all messages that match the
// filter. If one rule allows the whole filter, other rules may still deny parts of it. The caller
// must hold c.mu.
func (b *Broker) authorizeBacklog(c *Client, s *subscription, filter string) error {
	if b.queues == nil || !c.NeedsBacklog(s) || c.MayReceive(s, []byte(exampleTopics.Replace(filter))) || b.queues.HasBacklog(s.Filter) {
		return nil
	}
	return errBacklogTooWide
}

// MayConsume returns an error if the client may not subscribe to a queue or a stream. filter does
// not include the $share/<group>/ prefix. The caller must hold the client's mutex.
func (c *Client) MayConsume(filter, group string) error {
	if tenant.IsGlobal(filter) && c.IsOutsideTenants() {
		return access.ErrOutsideTenants
	}
	if granted := c.readRare().rights; granted != nil {
		return granted.Consume(c.tenant().LocalFilter(filter), group)
	}
	return nil
}

// mayReceive reports whether the client may receive a message on topic. It is used for
// subscriptions that are not authorized for all of their matching messages. reach is the
// subscription's permission. The caller must hold c.mu.
func (c *Client) mayReceive(reach session.FilterPermission, topic []byte) bool {
	granted := c.readRare().rights
	return reach == session.ReachSome && !c.isHidden(topic) && (granted == nil || granted.Receive(c.tenant().LocalTopic(topic)))
}

// authorizeReplay returns an error if the client may not replay the message history for filter. The
// caller must hold c.mu.
func (c *Client) authorizeReplay(filter string) error {
	switch granted := c.readRare().rights.(type) {
	case nil:
		return nil
	case HistoryRights:
		if err := granted.Rewind(c.tenant().LocalFilter(filter)); err != nil {
			return &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "reading the message history requires its own permission (allow: history): " + denialDetail(err)}
		}
		return nil
	}
	return &mqtt.Error{Code: mqtt.NotAuthorized, Reason: "the client's permissions do not include the message history"}
}

// mayReceiveReplayed reports whether the client may receive a replayed message. The client needs
// permission for both live messages and the message history on the topic. The caller must hold
// c.mu.
func (c *Client) mayReceiveReplayed(s *subscription, topic []byte) bool {
	granted := c.readRare().rights
	past, ok := granted.(HistoryRights)
	return (granted == nil || ok && past.ReceivePast(c.tenant().LocalTopic(topic))) && (s.Reach == session.ReachAll || c.mayReceive(s.Reach, topic))
}

// memberMayReceive reports whether s, a member of a shared subscription group, is authorized to
// receive the message.
func (p *Publication) memberMayReceive(s *subscription) bool {
	if !p.w.b.Access.hasRestrictedSubs.Load() {
		return true
	}
	c := owner(s)
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.MayReceive(s, p.m.Topic)
}

// MayReceive reports whether the client may receive a message on the global topic name through its
// subscription s. The caller must hold the client's mutex.
func (c *Client) MayReceive(s *session.Subscription, name []byte) bool {
	return s.Reach == session.ReachAll || c.mayReceive(s.Reach, name)
}

// filterDueWill returns the given will message, which is due for publication, if the client is
// still authorized to publish it. Otherwise filterDueWill reports the will as dropped and returns
// nil. The caller must hold c.mu.
func (ac *AccessControl) filterDueWill(c *Client, will *session.Will) *session.Will {
	if will != nil && (!ac.mayPublishWill(c, will) || ac.isWillRevoked(c.id(), will.Author)) {
		ac.b.Wills.reportDeniedWill(c.id(), will.Topic)
		return nil
	}
	return will
}

// mayPublishWill reports whether the client is still authorized to publish its will. It checks the
// client's rights, but those do not survive a restart. It therefore also checks the will's author,
// which is the client's identity as stored with the will. The caller must hold c.mu.
func (ac *AccessControl) mayPublishWill(c *Client, will *session.Will) bool {
	granted := c.readRare().rights
	return (granted == nil || granted.Publish(c.tenant().LocalTopic(will.Topic), will.QoS, will.Retain) == nil) &&
		ac.authorMayPublish(will.Author, will.Topic, will.QoS, will.Retain)
}

// isWillRevoked reports whether the client of a due will message has been banned or could no longer
// log in. The client may have disconnected before that change.
func (ac *AccessControl) isWillRevoked(clientID, author string) bool {
	author, _, _ = message.SplitAuthor(author)
	if bans := ac.bans.Load(); bans != nil {
		_, user, address := access.DescribeAuthor(author)
		if err := bans.check(ac.b, ac.b.clock.Now(), clientID, user, address); err != nil && !keepsWill(codeAndReason(err)) {
			return true
		}
	}
	return author != "" && ac.authorCheck != nil && !ac.authorCheck.ReviewAuthor(author)
}

// applyRights replaces the client's rights and reauthorizes its subscriptions. It drops queued
// messages that the client may no longer receive.
//
// If the client may no longer consume from a queue, the result contains entries that remove the
// client's consumer from that queue. The caller must hold c.mu, and must pass the result to
// reassignReturned after releasing the mutex.
func (ac *AccessControl) applyRights(w *Worker, c *Client, r Rights) (left []session.ReturnedMessage) {
	previous := c.readRare().rights
	hasRights := previous != nil || r != nil
	if hasRights {
		if !access.SameClient(previous, r) {
			c.markHeader(w)
		}
		c.ensureRare().rights, c.ensureRare().sources = r, sourcesOf(r)
		c.ensureRare().cachedAuthor.Store(nil)
	}
	for s := range c.sess.All() {
		if !hasRights && s.Filter[0] != '$' { // it does not depend on the client's tenant either
			continue
		}
		if lessor := leaseSourceOf(s); lessor != nil {
			left = append(left, lessor.Review()...)
			continue
		}
		filter := authorizedFilter(s)
		had := s.Reach
		var denial error
		s.Reach, denial = ac.authorizeSubscription(c, s, filter)
		if s.Reach != had {
			w.b.router.Touch(filter)
		}
		if s.Reach != had && denial != nil && areDefault(r) {
			w.b.o.Log.Warn(`a subscription receives no more messages; see "Built-in groups" in CHANGELOG.md`,
				"client", c.id(), "user", c.user(), "filter", s.Filter, "reason", denialDetail(denial))
		}
		if member := c.memberOf(s); member != nil {
			left = append(left, member.Review()...)
		}
		if sources := c.readRare().sources; sources != nil && s.Reach == session.ReachNone {
			sources.MarkRestricted()
		}
		if owed := c.readRare().replay; owed != nil {
			owed.updatePermission(s)
		}
	}
	ac.dropUnauthorized(w, c, previous, r)
	c.noteChangedAnswers(w)
	return left
}

// areDefault reports whether the default rules decide for a client with the rights r.
func areDefault(r Rights) bool {
	own, ok := r.(*access.Rights)
	return ok && own.AreDefault()
}

// dropUnauthorized drops each queued message that the rights r do not allow the client to receive.
// It also drops each one that is withdrawn. The default rules can take effect without a decision of
// the operator, so they drop only what they had allowed with the client's previous rights, which
// may be nil. The caller must hold c.mu.
func (ac *AccessControl) dropUnauthorized(w *Worker, c *Client, previous, r Rights) {
	if r == nil && ac.authorCheck == nil && ac.bans.Load() == nil {
		return
	}
	var filters deniedFilters
	isDefault := areDefault(r)
	if !isDefault {
		filters = c.findDeniedFilters()
	}
	isKept := func(name []byte) bool {
		return r == nil || KeepsQueued(r, name) || isDefault && (previous == nil || !KeepsQueued(previous, name))
	}
	if c.sess.ReviewQueue(func(m *message.Message) bool {
		if c.isHidden(originalTopic(m.Topic)) || filters.excludes(m.Topic) {
			return false
		}
		name := c.tenant().LocalTopic(originalTopic(m.Topic))
		return (isKept(name) || message.IsEndMarker(string(name))) && !ac.IsWithdrawn(m)
	}) > 0 {
		w.MarkDirty()
	}
}

// KeepsQueued reports whether r allows the delivery of a message that is already in the session.
func KeepsQueued(r Rights, topic []byte) bool {
	if r, ok := r.(interface{ KeepsQueued([]byte) bool }); ok {
		return r.KeepsQueued(topic)
	}
	return r.Receive(topic)
}

// denialDetail returns the text to log for an authorization error. The text can be more detailed
// than the reason sent to the client.
func denialDetail(err error) string {
	if e, ok := err.(*mqtt.Error); ok {
		return e.Reason
	}
	return err.Error()
}
