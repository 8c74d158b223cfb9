package broker

import (
	"errors"
	"strconv"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/netpoll"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/replog"
	"github.com/millrace-mq/millrace/internal/retained"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
)

// Acknowledgements that wait: for the disk (pendingAck), for queues, or for both (multiStoreAck).
// No loop waits for them: who decides what became of a message tells its publisher, by
// Worker.Acknowledge.

// AckTarget says whom to tell what became of a published message. The zero value: nobody.
type AckTarget struct {
	client *Client
	ticket session.AckTicket
	relay  *qos2OutboxRouting // in place of a client: the message is from an outbox
	joint  *multiStoreAck     // the message goes to several places
	resend *expectedResend    // of the connection that it came by; nil: it is not sent again
}

// expectedResend says of a connection that its client is going to send a message again, by the next
// one, and so all that it has sent behind that. Queues must not store those first.
type expectedResend struct {
	due atomic.Bool
	// A refusal for the moment ends the connection too: 3.1.1 has no other way to say it, and
	// connectors end it themselves. It is set before there is any AckTarget.
	onRefusal bool
}

// into is the same publisher, of a message that has come by a connection and goes into queues.
func (to AckTarget) into(c *Connection) AckTarget {
	if to.ticket != 0 {
		if to.resend = &c.rest().resend; c.version != mqtt.V5 && !to.resend.onRefusal {
			to.resend.onRefusal = true
		}
	}
	return to
}

// Failed notes a failure as soon as it is known, before the publisher is told. It may be called by
// any goroutine, as may Overtakes.
func (to AckTarget) Failed(r PublishResult) {
	passing := r.Answer.Code == mqtt.QuotaExceeded || r.Answer.Code == mqtt.ImplementationSpecificError
	if to.resend != nil && (r.Lost || passing && to.resend.onRefusal) {
		to.resend.due.Store(true)
	}
}

// Overtakes tells that the message is not to be stored: another one of its connection has failed,
// and both come again.
func (to AckTarget) Overtakes() bool { return to.resend != nil && to.resend.due.Load() }

// Among is the same publisher, told when each of n places has answered, unless they are among
// others that it waits for already.
func (to AckTarget) Among(n int) AckTarget {
	if n > 1 && to.joint == nil {
		to.joint = &multiStoreAck{left: n}
	}
	return to
}

// Absent tells that nobody waits for the answer: the message is a will, or was found in an outbox.
func (to AckTarget) Absent() bool { return to.relay != nil && to.relay.s == nil }

// multiStoreAck gathers the results for one PUBLISH that is stored in several places. It belongs to
// the loop of the publisher.
type multiStoreAck struct {
	left   int
	result PublishResult // the worst
}

// add notes one of the results, and gives true when it was the last.
func (j *multiStoreAck) add(r PublishResult) bool {
	j.left--
	j.result.Lost = j.result.Lost || r.Lost
	if j.result.Answer.Note == 0 || r.Answer.Code > j.result.Answer.Code {
		j.result.Answer = r.Answer
	}
	return j.left == 0
}

// PublishResult is what became of one message. The zero value: it was stored, and there is nothing
// to say of it.
type PublishResult struct {
	Answer session.PublishAck
	// Lost: the outcome is unknown. Nothing may be said of it, so the connection ends; the client
	// sends the message again.
	Lost bool
}

// A note of an answer (session.PublishAck) is, of a message that was stored, its partition plus one
// above 48 bits of offset; of a refusal, the place of its reason in refusals.
const offsetBits = 48

// StoredAt is the result of a message that a queue has stored.
func StoredAt(p *queues.Partition, offset uint64) PublishResult {
	return PublishResult{Answer: session.PublishAck{Note: uint64(p.Number+1)<<offsetBits | offset&(1<<offsetBits-1)}}
}

// publishRefusals are the errors for which a PUBLISH is refused, with what the client is told. The
// first stands for none.
var publishRefusals = [...]struct {
	err    error
	code   mqtt.ReasonCode
	reason string
}{
	{},
	{catalog.ErrNotFound, mqtt.TopicNameInvalid, "no such queue"},
	{catalog.ErrName, mqtt.TopicNameInvalid, "a queue's name is 1 to 128 of A-Z a-z 0-9 . _ -"},
	{catalog.ErrTooMany, mqtt.QuotaExceeded, "too many queues"},
	{partition.ErrFull, mqtt.QuotaExceeded, "the queue is full"},
	{partition.ErrTooLarge, mqtt.QuotaExceeded, "the message is larger than the queue's max_message_size"},
	{ErrNotUTF8, mqtt.PayloadFormatInvalid, "the payload is not UTF-8, which it is declared to be"},
	{ErrDelay, mqtt.ImplementationSpecificError, "delay is not a duration such as 5s or 2h"},
	{replog.ErrFull, mqtt.QuotaExceeded, "the disk is full"},
	{replog.ErrBusy, mqtt.QuotaExceeded, "too much is being stored at once"},
	{replog.ErrTooFewInSync, mqtt.ImplementationSpecificError, "too few replicas in sync"},
	{replog.ErrNotLeader, mqtt.ImplementationSpecificError, "the partition has no leader here"},
	{replog.ErrStopped, mqtt.ImplementationSpecificError, "the queue is being stopped"},
	{retained.ErrFull, mqtt.QuotaExceeded, "no room for another retained message"},
	{sessionstore.ErrFull, mqtt.QuotaExceeded, "the disk is full"},
	{replog.ErrTooLarge, mqtt.QuotaExceeded, "the message is larger than can be stored"},
	{sessionstore.ErrRefused, mqtt.ImplementationSpecificError, "the message could not be stored"},
	{catalog.ErrTooManyMade, mqtt.QuotaExceeded, "the user has made as many queues as its quota has"},
	{sessionstore.ErrTooLarge, mqtt.QuotaExceeded, "the message is larger than can be stored"},
	{errTooFast, mqtt.QuotaExceeded, "the client publishes more than its quota has, and its pings would not be answered"},
}

var (
	ErrNotUTF8 = errors.New("broker: the payload is declared to be UTF-8 and is not")
	ErrDelay   = errors.New("broker: delay is no duration")
)

// RefusedWith is the result of an error that says that nothing was stored.
func RefusedWith(err error) PublishResult {
	if e, ok := errors.AsType[*mqtt.Error](err); ok {
		return PublishResult{Answer: session.PublishAck{Code: e.Code}}
	}
	for i := 1; i < len(publishRefusals); i++ {
		if r := &publishRefusals[i]; errors.Is(err, r.err) {
			return PublishResult{Answer: session.PublishAck{Code: r.code, Note: uint64(i)}}
		}
	}
	return PublishResult{Answer: session.PublishAck{Code: mqtt.UnspecifiedError}}
}

// reasonOf gives the reason string of a refusal.
func reasonOf(v session.PublishAck) string {
	if v.Code.IsError() && v.Note < uint64(len(publishRefusals)) {
		return publishRefusals[v.Note].reason
	}
	return ""
}

// pendingAck waits until everything that a message led to is on disk, and then tells the publisher,
// or does something else. It is a sessionstore.CommitWaiter; its mail goes to the loop that took
// the message.
type pendingAck struct {
	b      *Broker
	loop   *netpoll.Loop // nil when only then is to be done
	to     AckTarget
	answer session.PublishAck
	// then is called instead of telling anybody, by a goroutine of the log or of a loop; it must
	// not block.
	then func(err error)

	left atomic.Int32 // what is not decided, and one until the message has been routed
	err  atomic.Pointer[error]
}

func newPendingAck(b *Broker, loop *netpoll.Loop) *pendingAck {
	a := &pendingAck{b: b, loop: loop}
	a.left.Store(1)
	return a
}

// Expect implements sessionstore.CommitWaiter.
func (a *pendingAck) Expect() { a.left.Add(1) }

// Done implements sessionstore.CommitWaiter.
func (a *pendingAck) Done(_ uint64, err error) bool {
	if err != nil {
		kept := err // on the heap, where err would be otherwise whatever it is
		a.err.CompareAndSwap(nil, &kept)
	}
	if a.left.Add(-1) > 0 {
		return false
	}
	if a.then != nil {
		a.then(a.reason())
	} else {
		a.loop.Post(a)
	}
	return false
}

func (a *pendingAck) reason() error {
	if p := a.err.Load(); p != nil {
		return *p
	}
	return nil
}

// Mail tells the publisher.
func (a *pendingAck) Mail(t *netpoll.Turn) { a.send(a.b.worker(t)) }

func (a *pendingAck) send(w *Worker) {
	r := PublishResult{Answer: a.answer}
	if err := a.reason(); errors.Is(err, sessionstore.ErrLost) {
		r = PublishResult{Lost: true}
	} else if err != nil {
		r = RefusedWith(err)
	}
	w.Acknowledge(a.to, r)
}

// waiter is who waits until what is stored of the message is on disk; nil when nobody does.
func (p *Publication) waiter() sessionstore.CommitWaiter {
	if !p.waits {
		return nil
	}
	if p.pending == nil {
		p.pending = newPendingAck(p.w.b, p.w.turn.Loop())
	}
	return p.pending
}

// unsaved gives who waits for the disk, nil when everything is on disk already, or nothing came of
// the message.
func (p *Publication) unsaved() *pendingAck {
	if a := p.pending; a != nil && (p.posted || a.left.Load() != 1 || a.reason() != nil) {
		return a
	}
	return nil
}

// ackWhenSaved answers a PUBLISH when a is on disk; false when there is nothing to wait for.
func (c *Connection) ackWhenSaved(p *Publication, a *pendingAck, to AckTarget, answer session.PublishAck) bool {
	if a == nil {
		return false
	}
	a.to = to
	if !p.posted { // else whoever routes the message says
		a.answer = answer
	}
	p.w.throttleStored(c)
	if a.left.Add(-1) == 0 { // it is on disk meanwhile
		a.send(p.w)
	}
	return true
}

// Acknowledge tells the publisher of a message what became of it. The caller holds no client's
// mutex.
func (w *Worker) Acknowledge(to AckTarget, r PublishResult) {
	w.AcknowledgeAll([]AckTarget{to}, func(int) PublishResult { return r }, "")
}

// AcknowledgeAll tells the publishers of messages that were stored together, by the queue of a
// name.
func (w *Worker) AcknowledgeAll(to []AckTarget, result func(i int) PublishResult, queue string) {
	var held *Client // whose mutex is held, since messages of one publisher stand together
	release := func() {
		if held != nil {
			held.mu.Unlock()
			held = nil
		}
	}
	for i := range to {
		p, r := &to[i], result(i)
		if j := p.joint; j != nil {
			if !j.add(r) {
				continue
			}
			r = j.result
		}
		if p.relay != nil {
			release()
			p.relay.conclude(w, r)
		}
		if p.client == nil {
			continue
		}
		if held != p.client {
			release()
			held = p.client
			held.mu.Lock()
		}
		if r.Answer.Code.IsError() && held.link != nil && queue != "" {
			who := refusalKey{held.id(), "publish refused", r.Answer.Code}
			w.b.refusals.note(held.link.conn.RemoteAddr(), who, "$queue/"+queue, reasonOf(r.Answer), false, nodeAndAwakeTime{w.turn.Now(), w.turn.Awake()})
		}
		if err := w.answerPublisher(held, p.ticket, r); err != nil {
			l := held.link
			release()
			if e, ok := errors.AsType[*mqtt.Error](err); ok && queue != "" {
				err = &mqtt.Error{Code: e.Code, Reason: "queue " + queue + ": " + e.Reason}
			}
			w.failConnection(l, err)
		}
	}
	release()
}

// answerPublisher acknowledges a PUBLISH. The caller holds the client's mutex. An error ends the
// client's connection.
func (w *Worker) answerPublisher(c *Client, t session.AckTicket, r PublishResult) error {
	if r.Answer.Code.IsError() {
		w.Count(PublishRefused, 1)
	}
	if t == 0 {
		return nil
	}
	if r.Lost {
		if c.link == nil {
			return nil
		}
		return &mqtt.Error{Code: mqtt.ImplementationSpecificError, Reason: "it is unknown whether a message was stored"}
	}
	w.endSpan(c, t, r.Answer)
	// not the link that it came by: a duplicate of it may have come by another
	w.emitTo, w.emitFor = c.link, c
	err := c.sess.Acknowledge(t, r.Answer, w.emit)
	w.acknowledged(c)
	// the log is where it can be read
	if e, ok := errors.AsType[*mqtt.Error](err); ok && reasonOf(r.Answer) != "" {
		return &mqtt.Error{Code: e.Code, Reason: reasonOf(r.Answer) + "; " + e.Reason}
	}
	return err
}

// failConnection ends a connection because of what became of a message.
func (w *Worker) failConnection(l *Connection, err error) {
	switch {
	case l == nil:
	case l.conn.Loop() == w.turn.Loop():
		_ = l.Fail(w, err) // the connection ends
	default:
		l.failSoon(err)
	}
}

// failSoon has the connection's own loop end it.
func (c *Connection) failSoon(err error) {
	c.do(func(t *netpoll.Turn) {
		if c.state == linkLive {
			_ = c.Fail(c.b.worker(t), err) // the connection ends
		}
	})
}

// answerPublish sends a PUBACK or PUBREC to w.emitFor, whose mutex the caller holds, with what its
// note says where the client wants to know (3.1.2.11.7).
func (c *Connection) answerPublish(w *Worker, kind mqtt.Type, id uint16, v session.PublishAck) {
	s := &w.emitFor.sess
	if w.traced() {
		w.noteAnswer(c, id, v)
	}
	if v.Note == 0 || c.version != mqtt.V5 || !s.ProblemInformation() {
		c.sendAck(w, kind, id, v.Code)
		return
	}
	a := &w.noted
	a.Type, a.PacketID, a.Code = kind, id, v.Code
	a.Properties.Reset()
	if v.Code.IsError() {
		a.Properties.ReasonString = []byte(reasonOf(v))
		a.Properties.Has = a.Properties.Has.With(mqtt.PropReasonString)
	} else {
		u := AppendNumber(w.user[:0], "partition", v.Note>>offsetBits-1)
		u = AppendNumber(u, "offset", v.Note&(1<<offsetBits-1))
		w.user = u
		a.Properties.User = mqtt.UserProperties(u)
		a.Properties.Has = a.Properties.Has.With(mqtt.PropUser)
	}
	b := w.turn.End(a.Append(w.turn.Begin(smallPacket), c.version))
	if !s.Fits(b.Len()) {
		c.sendAck(w, kind, id, v.Code)
		return
	}
	c.put(w, b)
	w.Count(PacketsSent, 1)
}

// AppendNumber appends an encoded user property whose value is a number.
func AppendNumber(dst []byte, key string, n uint64) []byte {
	var text [20]byte
	return AppendUser(dst, key, strconv.AppendUint(text[:0], n, 10))
}

// AppendUser appends an encoded user property. Both must be short.
func AppendUser(dst []byte, key string, value []byte) []byte {
	dst = append(dst, byte(mqtt.PropUser), byte(len(key)>>8), byte(len(key)))
	dst = append(dst, key...)
	dst = append(dst, byte(len(value)>>8), byte(len(value)))
	return append(dst, value...)
}

// SubscribeRefusal is what a client is told of a subscription to a queue that is refused. Where
// PUBLISH has a code of its own, SUBACK has only that the filter is not allowed.
func SubscribeRefusal(err error) (mqtt.ReasonCode, string) {
	if code, reason := consequence(err); code != mqtt.UnspecifiedError {
		return code, reason
	}
	switch err {
	case partition.ErrFilter:
		return mqtt.TopicFilterInvalid, "the group has another filter"
	case partition.ErrTooManyGroups:
		return mqtt.QuotaExceeded, "the queue has too many groups"
	}
	answer := RefusedWith(err).Answer
	if answer.Code == mqtt.TopicNameInvalid {
		return mqtt.TopicFilterInvalid, reasonOf(answer)
	}
	return answer.Code, reasonOf(answer)
}
