package queueing

import (
	"log/slog"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

// User properties of a SUBSCRIBE.
const (
	propGroup  = "consumer-group"
	propStart  = "start"
	propStream = "stream-offset"
)

// defaultGroup is the group of those who name none.
const defaultGroup = "default"

// pendingSubscribe is a SUBSCRIBE with filters of queues, whose SUBACK waits until groups are made.
type pendingSubscribe struct {
	w      *worker // of the client's loop
	l      *broker.Connection
	id     uint16
	codes  []mqtt.ReasonCode
	reason string
	jobs   []*pendingQueueFilter
	left   atomic.Int32
}

// pendingQueueFilter is one of the filters.
type pendingQueueFilter struct {
	place int // in codes
	sub   *session.Subscription
	f     queueFilter
	group partition.GroupSpec
	seek  bool // a stream that exists moves
	q     *queues.Queue
	err   error // set before the job ends
}

// Subscribe implements broker.WorkerQueues.
func (w *worker) Subscribe(l *broker.Connection, packet *mqtt.Subscribe, at []int, codes []mqtt.ReasonCode) {
	s := &pendingSubscribe{w: w, l: l, id: packet.PacketID, codes: codes}
	for _, i := range at {
		f := &packet.Subscriptions[i]
		j := &pendingQueueFilter{place: i, sub: l.Client().NewSubscription(packet, f)}
		j.f, _ = parseFilter(j.sub.Filter)
		j.err = w.check(l, j, &packet.Properties)
		s.jobs = append(s.jobs, j)
	}
	s.begin()
}

// check refuses what may not be subscribed to, and says what group is wanted.
func (w *worker) check(l *broker.Connection, j *pendingQueueFilter, props *mqtt.Properties) error {
	_, rest, _, _ := topic.ParseShared(j.sub.Filter)
	if err := topic.ValidateFilter([]byte(rest), w.Limits().MaxTopicLevels); err != nil {
		return invalid(err.Error())
	}
	if err := catalog.CheckName(j.f.name); err != nil {
		return invalid("a queue's name is 1 to 128 of A-Z a-z 0-9 . _ -")
	}
	// what it leaves out would be dropped
	if !j.f.stream && catalog.IsDeadLetterQueue(j.f.name) && j.f.levels != "" && j.f.levels != "#" {
		return invalid("dead letters are consumed without a filter: read some of them at $stream/" + j.f.name)
	}
	if j.f.stream && j.f.group != "" {
		return invalid("a stream is not shared: leave $share out, or share $queue/" + j.f.name)
	}
	g := &j.group
	g.Name, g.Filter, g.Stream = j.f.group, j.f.levels, j.f.stream
	if g.Stream {
		g.Name = streamGroup(l.Client().ID(), j.f.levels)
	}
	if err := j.properties(w.all.set, props); err != nil {
		return err
	}
	if g.Name == "" {
		g.Name = defaultGroup
	}
	switch n := len(g.Name); {
	case g.Stream && n > math.MaxUint16:
		return invalid("the filter of a stream and the client's identifier are too long together")
	case !g.Stream && (g.Name == "." || g.Name == ".."):
		return invalid("a consumer group cannot be called " + g.Name + ", which means other things in paths")
	case !g.Stream && n > queues.MaxGroupName:
		return invalid("the name of a consumer group has at most " + strconv.Itoa(queues.MaxGroupName) + " bytes")
	}
	return j.f.allowed(l.Client(), g.Name)
}

func invalid(reason string) error { return &mqtt.Error{Code: mqtt.TopicFilterInvalid, Reason: reason} }

// properties reads the user properties of the SUBSCRIBE.
func (j *pendingQueueFilter) properties(all *queues.Set, p *mqtt.Properties) error {
	if !p.Has.Contains(mqtt.PropUser) {
		return nil
	}
	for key, value := range p.User.All() {
		k, text := string(key), string(value)
		var err error
		switch {
		case k == propGroup && !j.f.stream && j.f.group == "":
			if text == "" || strings.ContainsAny(text, "/+#") {
				err = badProperty(k, "a name without / + #")
			}
			j.group.Name = text
		case k == propStart && !j.f.stream:
			j.group.From, err = parsePlace(all, k, text)
		case k == propStream && j.f.stream:
			j.group.From, err = parsePlace(all, k, text)
			j.seek = true
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func badProperty(key, want string) error {
	return &mqtt.Error{Code: mqtt.ImplementationSpecificError, Reason: "user property " + key + ": " + want + " is wanted"}
}

// parsePlace reads where a group or a stream begins.
func parsePlace(all *queues.Set, key, text string) (partition.StartPosition, error) {
	if f, ok := all.ParsePlace(text); ok {
		return f, nil
	}
	return partition.StartPosition{}, badProperty(key, "earliest, latest, offset:N or time:T")
}

// begin makes the queues and groups that are missing. The link is not read until the SUBACK has
// been sent.
func (s *pendingSubscribe) begin() {
	s.l.PauseReading(broker.StopAnswer)
	s.left.Store(int32(len(s.jobs)) + 1)
	by := s.l.Maker(s.w.all.o.Open)
	for _, j := range s.jobs {
		if j.f.stream && j.err == nil && !s.w.all.set.Known(j.f.name) {
			// there is nothing to read, and a name that was mistyped is to make no queue
			j.err = catalog.ErrNotFound
		}
		if j.err != nil {
			s.left.Add(-1)
			continue
		}
		s.w.all.set.Use(j.f.name, by, func(q *queues.Queue, err error) {
			if j.q, j.err = q, err; err != nil {
				s.ended()
				return
			}
			moves := j.seek && q.HasGroup(j.group.Name)
			q.Group(&j.group, func(err error) {
				if j.err = err; err != nil || !moves {
					s.ended()
					return
				}
				q.Seek(j.group.Name, j.group.From, func(err error) {
					j.err = err
					s.ended()
				})
			})
		})
	}
	if s.left.Add(-1) == 0 {
		s.finish()
	}
}

// ended tells that a job has.
func (s *pendingSubscribe) ended() {
	if s.left.Add(-1) == 0 {
		s.l.Post(s)
	}
}

func (s *pendingSubscribe) Mail(*netpoll.Turn) { s.finish() }

// finish answers.
func (s *pendingSubscribe) finish() {
	w, l := s.w, s.l
	if !l.Live() {
		return
	}
	for _, j := range s.jobs {
		code, err := mqtt.UnspecifiedError, j.err
		if err == nil {
			if code, err = w.join(l, j); err != nil {
				l.Fail(w.Worker, err)
				return
			}
		} else {
			l.NotMade(err)
			code, s.reason = broker.SubscribeRefusal(err)
			l.Log(slog.LevelInfo, "subscribe refused", "filter", j.sub.Filter, "reason", code.String(), "detail", err)
			if l.Version() != mqtt.V5 {
				code = mqtt.UnspecifiedError
			}
		}
		s.codes[j.place] = code
	}
	ack := mqtt.Suback{PacketID: s.id, Codes: s.codes}
	if s.reason != "" && l.Version() == mqtt.V5 && l.Client().Session().ProblemInformation() {
		ack.Properties.ReasonString = []byte(s.reason)
		ack.Properties.Has = ack.Properties.Has.With(mqtt.PropReasonString)
	}
	l.Suback(w.Worker, &ack, func() { l.ResumeReading(broker.StopAnswer) })
}

// join makes the subscription of a job whose group is there.
func (w *worker) join(l *broker.Connection, j *pendingQueueFilter) (mqtt.ReasonCode, error) {
	c := l.Client()
	cs := &consumer{all: w.all, client: c, sub: j.sub, queueFilter: j.f}
	c.Lock()
	if err := j.f.allowed(c, j.group.Name); err != nil { // it was made meanwhile, and rights change
		c.Unlock()
		return l.RefuseFilter(w.Worker, j.sub, err), nil
	}
	var replaced *consumer
	g, at, same := consumersOf(c), -1, false
	if g != nil {
		at = slices.IndexFunc(g.list, func(o *consumer) bool { return o.sub.Filter == j.sub.Filter })
	}
	if at >= 0 {
		replaced = g.list[at]
		same = replaced.member.Queue == j.q && replaced.member.Group == j.group.Name && !replaced.member.Queue.Gone()
	}
	if same {
		cs = replaced
	} else {
		cs.member = queues.NewConsumer(j.q, j.group.Name, cs)
		cs.resize()
	}
	j.sub.More = &session.RareSubOptions{Source: cs}
	code, old, err := c.Session().Subscribe(j.sub)
	if err != nil || code.IsError() {
		c.Unlock()
		if !same {
			cs.member.Detach(false)
		}
		return code, err
	}
	if old != nil {
		cs.sub = old
	}
	switch {
	case same:
	case at >= 0:
		g.list[at] = cs
	default:
		cs.add()
	}
	c.Subscribed(w.Worker, j.sub, j.group.Name)
	c.Unlock()
	w.Count(broker.Subscribes, 1)
	if same {
		return code, nil
	}
	if replaced != nil {
		replaced.member.Detach(false)
	}
	w.all.attach(cs)
	return code, nil
}
