package queueing

import (
	"cmp"
	"log/slog"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// User properties of a SUBSCRIBE.
const (
	propGroup  = "consumer-group"
	propStart  = "start"
	propStream = "stream-offset"
)

// defaultGroup is the consumer group of subscribers that do not specify one.
const defaultGroup = "default"

// maxGroupFilter limits the filter of a consumer group, in bytes. Every replica of every partition
// keeps it in memory, also after the client has left.
const maxGroupFilter = 512

// pendingSubscribe is a SUBSCRIBE with queue filters. Its SUBACK is delayed until the consumer
// groups have been created.
type pendingSubscribe struct {
	w          *worker // worker of the client's event loop
	connection *broker.Connection
	id         uint16
	codes      []mqtt.ReasonCode
	reason     string
	jobs       []*pendingQueueFilter
	members    []*pendingQueueFilter // the jobs of shared subscriptions; see joinBacklog
	added      int                   // number of jobs that add a subscription
	left       atomic.Int32
}

// pendingQueueFilter is one queue filter of a pendingSubscribe.
type pendingQueueFilter struct {
	index int // index in pendingSubscribe.codes
	sub   *session.Subscription
	f     queueFilter
	group partition.GroupSpec
	seek  bool // move an existing stream cursor to the requested position
	q     *queues.Queue
	err   error // set before finishJob is called

	isNewCursor bool
	receivedAt  int64 // node time of the SUBSCRIBE
}

// Subscribe implements broker.WorkerQueues.
func (w *worker) Subscribe(connection *broker.Connection, packet *mqtt.Subscribe, at []int, codes []mqtt.ReasonCode) {
	s := &pendingSubscribe{w: w, connection: connection, id: packet.PacketID, codes: codes}
	for _, i := range at {
		f := &packet.Subscriptions[i]
		j := &pendingQueueFilter{index: i, sub: connection.Client().NewSubscription(packet, f), receivedAt: w.Turn().Now()}
		var isQueue bool
		if j.f, isQueue = parseFilter(j.sub.Filter); !isQueue {
			s.members = append(s.members, j)
			continue
		}
		if j.f.stream {
			j.group.Name, j.isNewCursor = s.nameCursor(j.sub.Filter)
		}
		j.err = w.validateSubscription(connection, j, &packet.Properties)
		if j.err == nil {
			j.err = s.admit(j)
		}
		s.jobs = append(s.jobs, j)
	}
	s.begin()
}

// admit checks a valid filter against the packet's earlier ones and the tenant's limits, before its
// queue or group is created.
func (s *pendingSubscribe) admit(j *pendingQueueFilter) error {
	// One packet must not give the same consumer group two different filters.
	for _, o := range s.jobs {
		if o.err == nil && o.f.name == j.f.name && o.group.Name == j.group.Name && cmp.Or(o.f.levels, "#") != cmp.Or(j.f.levels, "#") {
			return partition.ErrFilter
		}
	}
	c := s.connection.Client()
	c.Lock()
	defer c.Unlock()
	if c.Session().Subscription(j.sub.Filter) != nil {
		return nil
	}
	if err := s.w.AdmitQueueSubscription(c, j.sub.Filter, s.added); err != nil {
		return err
	}
	s.added++
	return nil
}

// validateSubscription validates and authorizes a queue subscription, and fills in j.group.
func (w *worker) validateSubscription(connection *broker.Connection, j *pendingQueueFilter, props *mqtt.Properties) error {
	_, rest, _, _ := topic.ParseShared(j.sub.Filter)
	if err := topic.ValidateFilter([]byte(rest), w.Limits().MaxTopicLevels); err != nil {
		return invalid(w.Limits().DescribeTopicError(err))
	}
	if err := catalog.CheckName(j.f.name); err != nil {
		return invalid("invalid queue name: use 1 to 128 characters from A-Z a-z 0-9 . _ -")
	}
	name := strings.TrimPrefix(j.f.name, string(connection.Client().Session().Tenant())+":")
	// Reject a filter on a dead-letter queue, because dead letters that did not match it would be
	// dropped.
	if !j.f.stream && catalog.IsDeadLetterQueue(j.f.name) && j.f.levels != "" && j.f.levels != "#" {
		return invalid("a dead-letter queue cannot be consumed with a topic filter; to read only some of its messages, use $stream/" + name)
	}
	if len(j.f.levels) > maxGroupFilter {
		return invalid("the topic filter of a queue subscription is longer than " + strconv.Itoa(maxGroupFilter) + " bytes")
	}
	if j.f.stream && j.f.group != "" {
		return invalid("$stream/ cannot be used in a shared subscription; remove the $share prefix, or keep the prefix and use $queue/" + name)
	}
	g := &j.group
	g.Name, g.Filter, g.Stream = cmp.Or(g.Name, j.f.group), j.f.levels, j.f.stream
	g.IsCasual = j.sub.QoS == 0 && !g.Stream
	if err := j.readProperties(w.all.set, props); err != nil {
		return err
	}
	g.Name = cmp.Or(g.Name, defaultGroup)
	switch n := len(g.Name); {
	case !g.Stream && g.From.Kind != partition.Earliest && catalog.IsDeadLetterQueue(j.f.name):
		return &mqtt.Error{Code: mqtt.ImplementationSpecificError, Reason: "the user property start would drop the earlier dead letters; remove it, or use $stream/" + name}
	case !g.Stream && (g.Name == "." || g.Name == ".."):
		return invalid("invalid consumer group name '" + g.Name + "': a group cannot be named '.' or '..', because these have a special meaning in URL paths")
	case !g.Stream && n > queues.MaxGroupName:
		return invalid("consumer group name is longer than " + strconv.Itoa(queues.MaxGroupName) + " bytes")
	}
	return j.f.authorize(w.all, connection.Client(), g.Name)
}

func invalid(reason string) error { return &mqtt.Error{Code: mqtt.TopicFilterInvalid, Reason: reason} }

// readProperties applies the user properties of the SUBSCRIBE: the consumer group and the start
// position.
func (f *pendingQueueFilter) readProperties(all *queues.Set, p *mqtt.Properties) error {
	if !p.Has.Contains(mqtt.PropUser) {
		return nil
	}
	for key, value := range p.User.All() {
		k, text := string(key), string(value)
		var err error
		switch {
		case k == propGroup && !f.f.stream && f.f.group == "":
			if text == "" || strings.ContainsAny(text, "/+#") {
				err = badProperty(k, "a non-empty name without '/', '+' or '#'")
			}
			f.group.Name = text
		case k == propStart && !f.f.stream:
			f.group.From, err = parseStartPosition(all, k, text)
		case k == propStream && f.f.stream:
			f.group.From, err = parseStartPosition(all, k, text)
			f.seek = true
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func badProperty(key, want string) error {
	return &mqtt.Error{Code: mqtt.ImplementationSpecificError, Reason: "invalid user property " + key + ": expected " + want}
}

// parseStartPosition parses the start position of a consumer group or stream. key is the name of
// the user property, for the error message.
func parseStartPosition(all *queues.Set, key, text string) (partition.StartPosition, error) {
	if f, ok := all.ParseStartPosition(text); ok {
		return f, nil
	}
	return partition.StartPosition{}, badProperty(key, "earliest, latest, offset:N or time:T")
}

// begin creates any missing queues and consumer groups. Reading from the connection is paused until
// the SUBACK has been sent.
func (s *pendingSubscribe) begin() {
	s.connection.PauseReading(broker.StopAnswer)
	s.left.Store(int32(len(s.jobs)+len(s.members)) + 1)
	for _, j := range s.members {
		s.joinBacklog(j)
	}
	for _, j := range s.jobs {
		owner, _ := tenant.SplitQueue(j.f.name)
		by := s.connection.QueueCreator(owner, s.w.all.set.Policy().IsOpen)
		if j.f.stream && j.err == nil && !s.w.all.set.Known(j.f.name) {
			// Subscribing to a stream does not create the underlying queue. A new queue would have
			// nothing to read, and the name may be a typo.
			j.err = catalog.ErrNotFound
		}
		if j.err != nil {
			s.left.Add(-1)
			continue
		}
		s.w.all.set.FindOrCreate(j.f.name, by, func(q *queues.Queue, err error) {
			j.q, j.err = q, err
			if err != nil {
				s.finishJob()
				return
			}
			moves := j.seek && q.HasGroup(j.group.Name)
			q.EnsureGroup(&j.group, func(err error) {
				j.err = err
				if err != nil || !moves {
					s.finishJob()
					return
				}
				q.Seek(j.group.Name, j.group.From, func(err error) {
					j.err = err
					s.finishJob()
				})
			})
		})
	}
	if s.left.Add(-1) == 0 {
		s.finish()
	}
}

// finishJob records that one filter has been processed. After the last one, it posts a task that
// sends the SUBACK.
func (s *pendingSubscribe) finishJob() {
	if s.left.Add(-1) == 0 {
		s.connection.Post(s)
	}
}

func (s *pendingSubscribe) RunTask(*netpoll.Turn) { s.finish() }

// finish adds the subscriptions that succeeded and sends the SUBACK.
func (s *pendingSubscribe) finish() {
	w, connection := s.w, s.connection
	defer s.deleteUnusedCursors()
	if !connection.Live() {
		return
	}
	for _, j := range s.members {
		if err := s.finishMember(j); err != nil {
			connection.Fail(w.Worker, err)
			return
		} else if j.err != nil {
			s.jobs = append(s.jobs, j) // the loop below reports the refusal
		}
	}
	for _, j := range s.jobs {
		code, err := mqtt.UnspecifiedError, j.err
		if err == nil {
			if code, err = w.join(connection, j, s.id); err != nil {
				connection.Fail(w.Worker, err)
				return
			}
		} else {
			connection.RecordQueueCreateFailure(err)
			code, s.reason = broker.SubscribeRefusal(err)
			if code == mqtt.NotAuthorized && w.Limits().DisconnectOnDenial {
				connection.RefuseFilter(w.Worker, j.sub, err)
				connection.Fail(w.Worker, err)
				return
			}
			connection.Log(slog.LevelInfo, "subscribe refused", "filter", j.sub.Filter, "reason", code.String(), "detail", err)
			if connection.Version() != mqtt.V5 {
				code = mqtt.UnspecifiedError
			}
		}
		s.codes[j.index] = code
	}
	ack := mqtt.Suback{PacketID: s.id, Codes: s.codes}
	if s.reason != "" && connection.Version() == mqtt.V5 && connection.Client().Session().ProblemInformation() {
		ack.Properties.ReasonString = message.TextProperty(s.reason)
		ack.Properties.Has = ack.Properties.Has.With(mqtt.PropReasonString)
	}
	connection.Suback(w.Worker, &ack, func() { connection.ResumeReading(broker.StopAnswer) })
}

// join adds the subscription for j, whose consumer group exists. Delivery starts after the SUBACK
// with the given packet identifier.
func (w *worker) join(connection *broker.Connection, j *pendingQueueFilter, packetID uint16) (mqtt.ReasonCode, error) {
	c := connection.Client()
	cs := &consumer{all: w.all, client: c, sub: j.sub, queueFilter: j.f, awaitedSuback: packetID, presentSince: j.receivedAt}
	c.Lock()
	// Permissions may have changed while the group was being created.
	if err := j.f.authorize(w.all, c, j.group.Name); err != nil {
		c.Unlock()
		return connection.RefuseFilter(w.Worker, j.sub, err), nil
	}
	var replaced *consumer
	g, at, same := consumersOf(c), -1, false
	if g != nil {
		at = slices.IndexFunc(g.list, func(o *consumer) bool { return o.sub.Filter == j.sub.Filter })
	}
	if at >= 0 {
		replaced = g.list[at]
		same = replaced.member.Queue == j.q && replaced.member.Group == j.group.Name && !replaced.member.Queue.IsDeleted()
	}
	if same {
		cs = replaced
	} else {
		cs.setMember(j.q, j.group.Name, j.f.levels)
		cs.resize()
	}
	j.sub.More = &session.RareSubOptions{Source: cs}
	code, old, err := c.Session().Subscribe(j.sub)
	if err == nil && !code.IsError() && old == nil {
		w.CountQueueSubscription(j.sub)
	}
	if err != nil || code.IsError() {
		refusal := c.ExplainSubscribeRefusal(w.Worker, j.sub, code)
		c.Unlock()
		if err == nil {
			connection.RefuseFilter(w.Worker, j.sub, refusal)
		}
		if !same {
			cs.member.Detach(false)
		}
		return code, err
	}
	if old != nil {
		cs.sub = old
	}
	hasNewQoS := cs.findSince() != cs.member.Since()
	cs.member.SetSince(cs.findSince())
	switch {
	case same:
	case at >= 0:
		g.list[at] = cs
	default:
		cs.add()
	}
	c.RecordSubscribe(w.Worker, j.sub, j.group.Name)
	c.Unlock()
	w.Count(broker.Subscribes, 1)
	if same {
		if hasNewQoS {
			w.all.joinSoon(cs)
		}
		return code, nil
	}
	if replaced != nil {
		replaced.member.Detach(false)
	}
	w.all.attach(cs)
	return code, nil
}

// SubackSent implements broker.QueueConsumers.
func (c *clientConsumers) SubackSent(packetID uint16) {
	var started []*queues.Consumer
	c.client.Lock()
	for _, cs := range c.list {
		if cs.awaitedSuback == packetID {
			cs.awaitedSuback, started = 0, append(started, cs.member)
		}
	}
	c.client.Unlock()
	for _, member := range started {
		member.Resume()
	}
}
