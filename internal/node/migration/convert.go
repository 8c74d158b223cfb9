package migration

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/mosquittodb"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// converter translates the items of a file for one Task, and reports those that it leaves out.
type converter struct {
	*Importer
	Task
	report *ImportReport
	now    int64 // node time
	// messages lets all sessions share one copy of a message.
	messages map[*mosquittodb.StoredMessage]convertedMessage
	logins   map[login]access.Prediction
	mounted  []tenant.ID // the tenants that may have been mount points
}

type convertedMessage struct {
	*message.Message
	err error
}

// nodeTime converts Unix seconds.
func (c *converter) nodeTime(seconds int64) int64 { return c.Clock.FromDate(time.Unix(seconds, 0)) }

func (c *converter) hasExpired(seconds int64) bool {
	return seconds != 0 && c.nodeTime(seconds) <= c.now
}

// convertMessage returns a borrowed message with global names.
func (c *converter) convertMessage(old *mosquittodb.StoredMessage) (*message.Message, error) {
	name, err := c.unmount(string(old.Topic))
	if err != nil {
		return nil, err
	}
	var props mqtt.Properties
	if err := props.DecodeForward(old.Properties); err != nil {
		return nil, fmt.Errorf("invalid properties: %w", err)
	}
	if props.Has.Contains(mqtt.PropResponseTopic) {
		props.ResponseTopic = c.Tenant.AppendTopic(nil, props.ResponseTopic)
	}
	m := &message.Message{
		Topic: c.Tenant.AppendTopic(nil, []byte(name)), Payload: old.Payload, QoS: old.QoS, Retain: old.Retain,
		Sender: session.SenderOf(c.Tenant.Qualify(old.ClientID)),
	}
	m.Author = c.Broker.Access.MarkAuthor("", m.Sender)
	if len(props.ResponseTopic) > topic.MaxLength {
		return nil, errors.New("the Response Topic is too long for the tenant")
	}
	m.Props = message.VerifyPath(props.AppendForward(nil), old.Topic, m.Topic, m.Payload)
	if old.Expires != 0 {
		m.Expires = c.nodeTime(old.Expires)
	}
	return m, nil
}

// authorOf returns the identity by which ACL rules apply to a retained message, as they did under
// Mosquitto's check_retain_source.
func (c *converter) authorOf(m *mosquittodb.StoredMessage) string {
	if c.TrustPublishers || c.Users == nil || m.ClientID == "" {
		return ""
	}
	l := c.publisherOf(m)
	who := &access.ClientIdentity{ClientID: l.clientID, User: l.user, Tenant: c.Tenant, Method: c.logins[l].Method}
	if l.user != "" && !who.IsAuthenticated() {
		who.Method = access.ByPassword // like a user that has been removed
	}
	return who.Author(false)
}

// listRetained returns the retained messages to import, and their total size in bytes.
func (c *converter) listRetained(db *mosquittodb.Database) (list []*message.Message, size int64) {
	counts := &c.report.Retained
	for _, old := range db.Orphans {
		if !c.hasExpired(old.Expires) {
			counts.Invalid++
			c.report.addProblem("retained message %.200q: the file has the message but does not list it as retained; the file may be truncated, so copy it again; if the message has been deleted, use --skip-invalid", old.Topic)
		}
	}
	for _, old := range db.Retained {
		if c.hasExpired(old.Expires) || len(old.Payload) == 0 {
			counts.Expired++
			continue
		}
		m, err := c.convertMessage(old)
		if err == nil && !c.hasMountPoint() {
			err = c.checkTenant("publisher", c.publisherOf(old))
		}
		if err == nil {
			m.Retain, m.Author = true, c.Broker.Access.MarkAuthor(c.authorOf(old), m.Sender)
			err = c.Broker.Importer.CheckImportedMessage(c.Tenant, m, true)
		}
		if errors.Is(err, broker.ErrPublisherDenied) {
			err = fmt.Errorf("%w (client %.100q, user %.100q); change the rules, or use --trust-publishers", err, old.ClientID, old.User)
		}
		if err != nil {
			counts.Invalid++
			c.report.addProblem("retained message %.200q: %v", old.Topic, err)
		} else if existing := c.Broker.Retained.Store().Get(m.Topic, c.now); existing != nil {
			existing.Release()
			counts.Existing++
		} else {
			list, size = append(list, m), size+int64(m.Size())
		}
	}
	return list, size
}

// convertedSession is a session that is ready for the broker.
type convertedSession struct {
	*session.Snapshot
	isShortened bool
}

func (s convertedSession) measure() (items, size int) {
	for _, m := range slices.Concat(s.Inflight, s.Waiting) {
		size += m.Message.Size()
	}
	return 1 + len(s.Subscriptions) + len(s.Inflight) + len(s.Waiting), size
}

// countSession counts a session and its contents as imported or as existing.
func (c *converter) countSession(s convertedSession, isImported bool) {
	r, subscriptions, messages := c.report, len(s.Subscriptions), len(s.Inflight)+len(s.Waiting)
	if !isImported {
		r.Sessions.Existing++
		r.Subscriptions.Existing += subscriptions
		r.Messages.Existing += messages
		return
	}
	r.Sessions.Imported++
	r.Subscriptions.Imported += subscriptions
	r.Messages.Imported += messages
	if s.User == "" {
		r.Unowned++
	}
	if s.isShortened {
		r.Shortened++
	}
}

func (c *converter) handlesSession(s *mosquittodb.StoredSession) bool {
	return c.Shards>>sessionstore.ShardOf(c.Tenant.Qualify(s.ClientID))&1 != 0
}

// hasBridgeBacklog reports whether a session seems to hold the unsent messages of a bridge.
// Mosquitto 2.0.11 saves such a session with the expiry interval 0, and still resumes it. Its
// client ID begins with "local." by default.
func hasBridgeBacklog(s *mosquittodb.StoredSession) bool {
	return len(s.Outbound) > 0 && (s.Expiry == 0 || strings.HasPrefix(s.ClientID, "local."))
}

// rejectSession counts a session and all its contents as invalid.
func (r *ImportReport) rejectSession(s *mosquittodb.StoredSession, reason error) {
	r.Sessions.Invalid++
	r.Subscriptions.Invalid += len(s.Filters)
	r.Messages.Invalid += len(s.Outbound)
	r.addProblem("session %.200q: %v", s.ClientID, reason)
}

// listSessions returns the sessions to import, of the task's shards.
func (c *converter) listSessions(db *mosquittodb.Database) (list []convertedSession) {
	r := c.report
	for _, old := range db.Sessions {
		id := c.Tenant.Qualify(old.ClientID)
		switch {
		case !c.handlesSession(old):
		case hasBridgeBacklog(old):
			r.rejectSession(old, fmt.Errorf("it seems to be a bridge with %d unsent messages, which a connector cannot take over; run Mosquitto until the bridge has sent them, or use --skip-invalid to import the rest", len(old.Outbound)))
		case old.Expiry == 0 || c.hasExpired(old.Expires):
			r.Sessions.Expired++
			r.Subscriptions.Expired += len(old.Filters)
			r.Messages.Expired += len(old.Outbound)
		case c.Broker.Importer.HasSession(id):
			r.Sessions.Existing++
			r.Subscriptions.Existing += len(old.Filters)
			r.Messages.Existing += len(old.Outbound)
		default:
			err := cmp.Or(c.checkMountPoint(old), c.checkOwner(old), c.checkSessionTenant(old))
			if err != nil {
				r.rejectSession(old, err)
				continue
			}
			n := c.convertSession(old)
			n.User = c.ownerOf(old).user
			err = c.Broker.Importer.CheckImportedSession(n)
			if err == nil {
				list = append(list, convertedSession{n, n.Expiry < old.Expiry})
				continue
			}
			r.Sessions.Invalid++
			r.Subscriptions.Invalid += len(n.Subscriptions)
			r.Messages.Invalid += len(n.Inflight) + len(n.Waiting)
			r.addProblem("session %.200q: %v", old.ClientID, err)
		}
	}
	return list
}

// isAnonymous reports whether the client of a session will connect without a verified username.
func (c *converter) isAnonymous(s *mosquittodb.StoredSession) bool {
	return s.User == "" || c.Users != nil && !c.Users.HasLoginMethods() || slices.ContainsFunc(c.Anonymous, func(id string) bool {
		prefix, isPattern := strings.CutSuffix(id, "*")
		return id == s.ClientID || isPattern && strings.HasPrefix(s.ClientID, prefix)
	})
}

// checkOwner returns an error if the session's client would not be the user that can resume it.
func (c *converter) checkOwner(old *mosquittodb.StoredSession) error {
	if strings.HasPrefix(old.ClientID, tenant.Prefix) {
		return errors.New("client identifiers that begin with " + tenant.Prefix + " are reserved")
	}
	if c.isAnonymous(old) {
		return nil
	}
	if old.MayBeAnonymous && !c.KeepUsernames {
		return fmt.Errorf("it may be anonymous, because Mosquitto 2.0.11 repeats the user %.100q for anonymous clients; list the anonymous ones with --anonymous, and confirm the rest with --keep-usernames", old.User)
	}
	if c.Users != nil && c.logins[c.ownerOf(old)].Method == access.Anonymous {
		return fmt.Errorf("its user %.100q does not exist; create the user, or list the client ID with --anonymous if it connects without one", old.User)
	}
	return nil
}

// convertSession returns a session without its owner and its invalid contents.
func (c *converter) convertSession(old *mosquittodb.StoredSession) *session.Snapshot {
	// The version only decides whether Retain As Published applies, which implies MQTT 5.0.
	n := &session.Snapshot{ClientID: c.Tenant.Qualify(old.ClientID), Version: mqtt.V5, Expiry: old.Expiry, EndsAt: math.MaxInt64}
	if old.Expires != 0 {
		n.EndsAt = c.nodeTime(old.Expires)
	}
	for _, f := range old.Filters {
		filter, _ := c.unmount(f.Filter) // checkMountPoint has accepted it
		s := &session.Subscription{Filter: c.Tenant.Filter(filter)}
		s.QoS = f.QoS
		s.NoLocal = f.NoLocal
		s.RetainAsPublished = f.RetainAsPublished
		s.ID = f.ID
		if err := c.Broker.Importer.CheckImportedFilter(c.Tenant, s.Filter); err != nil {
			c.report.Subscriptions.Invalid++
			c.report.addProblem("session %.200q: subscription %.200q: %v", old.ClientID, f.Filter, err)
			continue
		}
		n.Subscriptions = append(n.Subscriptions, s)
	}
	for _, d := range old.Outbound {
		switch o, err := c.convertDelivery(d); {
		case err != nil:
			c.report.Messages.Invalid++
			c.report.addProblem("session %.200q: message on %.200q: %v", old.ClientID, d.Message.Topic, err)
		case o.Message == nil:
			c.report.Messages.Expired++
		case d.Stage == mosquittodb.Queued:
			n.Waiting = append(n.Waiting, o)
		default:
			n.Inflight = append(n.Inflight, o)
		}
	}
	assignPacketIDs(n)
	for _, d := range old.Inbound {
		n.Received = append(n.Received, d.PacketID)
	}
	slices.Sort(n.Received)
	n.Received = slices.Compact(n.Received)
	return n
}

// convertDelivery returns a message of a session. Its Message is nil if it is obsolete.
func (c *converter) convertDelivery(d mosquittodb.SessionMessage) (o session.SnapshotMessage, err error) {
	o = session.SnapshotMessage{QoS: d.QoS, Retain: d.Retain, ID: d.SubscriptionID, Released: d.Stage == mosquittodb.Released}
	if d.Stage != mosquittodb.Queued {
		o.PacketID = d.PacketID
	}
	switch {
	case o.Released: // only PUBREL remains, so the content does not matter
		o.Message = &message.Message{Topic: []byte("released"), QoS: 2}
		return o, nil
	case bytes.HasPrefix(d.Message.Topic, []byte(message.SysPrefix)), d.Stage == mosquittodb.Queued && c.hasExpired(d.Message.Expires):
		return o, nil
	case d.QoS == 0:
		return o, errors.New("QoS 0 messages are not queued for offline clients")
	}
	m, known := c.messages[d.Message]
	if !known {
		m.Message, m.err = c.convertMessage(d.Message)
		if m.err == nil {
			m.err = c.Broker.Importer.CheckImportedMessage(c.Tenant, m.Message, false)
		}
		if m.err == nil && !c.hasMountPoint() {
			m.err = c.checkNotForeign("publisher", c.publisherOf(d.Message))
		}
		c.messages[d.Message] = m
	}
	o.Message = m.Message
	return o, m.err
}

// maxKeptPacketID is the highest packet identifier that an in-flight QoS 1 message keeps. A
// session needs 48 bytes for each identifier up to its highest, and Mosquitto counts up to 65,535.
const maxKeptPacketID = 1024

// assignPacketIDs gives low identifiers to the in-flight QoS 1 messages, for which a client keeps
// no state. A message whose identifier is taken, or that finds none, returns to the queue.
func assignPacketIDs(n *session.Snapshot) {
	taken := map[uint16]bool{0: true}
	claim := func(o *session.SnapshotMessage) {
		if taken[o.PacketID] || o.QoS == 1 && o.PacketID > maxKeptPacketID {
			o.PacketID = 0
		}
		taken[o.PacketID] = true
	}
	for _, qos := range []byte{2, 1} {
		for i := range n.Inflight {
			if n.Inflight[i].QoS == qos {
				claim(&n.Inflight[i])
			}
		}
	}
	var inflight, queued []session.SnapshotMessage
	next := uint16(1)
	for _, o := range n.Inflight {
		for o.PacketID == 0 && o.QoS == 1 && next != 0 {
			if !taken[next] {
				o.PacketID = next
			}
			next++
		}
		if o.PacketID != 0 {
			inflight = append(inflight, o)
		} else if !o.Released {
			queued = append(queued, o)
		}
	}
	n.Inflight, n.Waiting = inflight, append(queued, n.Waiting...)
}
