package broker

import (
	"errors"
	"hash/fnv"
	"strconv"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/broker/proxy"

	"github.com/millrace-mq/millrace/internal/broker/insight"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/retained"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// This file implements deferred acknowledgements. A PUBLISH may have to be stored before it is
// acknowledged: in the session store (see pendingAck), in queues, or in both (see multiStoreAck).
// Event loops never block on these writes. The code that learns the outcome of a message reports it
// to the publisher with Worker.Acknowledge.

// AckTarget identifies who must be notified of the outcome of a publish. The zero value notifies
// nobody.
type AckTarget struct {
	client *Client
	ticket session.AckTicket
	relay  *reliableRouting // set instead of client if the broker repeats the message
	joint  *multiStoreAck   // set if the message is stored in several destinations
	// resend records whether a message from the publisher's connection has failed. It is nil if no
	// client would resend this message.
	resend *expectedResend
	readAt instant // when the PUBLISH was read
	// admitted is set when the message has passed Publication.admit and can no longer be rejected.
	admitted       bool
	repeated       bool // see Connection.isRepeated
	unacknowledged bool // QoS 0: the resend field only records whether the connection moved
}

// Admitted reports whether the message can no longer be rejected, so that a queue must store it
// even if the queue has become full.
func (t AckTarget) Admitted() bool { return t.admitted }

// Rejectable returns a copy of the target that is no longer marked as admitted, so that the message
// can be rejected after all. Use it when an admitted message has reached no destination.
func (t AckTarget) Rejectable() AckTarget {
	t.admitted = false
	return t
}

// expectedResend records whether a message from a connection has failed. If so, the client will
// reconnect and resend the failed message and all later messages. Queues must
// not store the later messages ahead of the resent one.
type expectedResend struct {
	// movedAt is 0 until the connection moves from this node to the session's next owner. After the
	// move, movedAt is the session.AckTicket of the first message that this node did not
	// acknowledge.
	movedAt atomic.Uint64
	// from is 0 until a message fails. It is then the lowest session.AckTicket that must not be
	// stored.
	from atomic.Uint64
	// unstored counts the QoS 0 messages that are on their way to a queue.
	unstored atomic.Int32
	// onRefusal is set if a temporary rejection also closes the connection. That applies to MQTT
	// 3.1.1, which has no negative acknowledgement, and to connectors, which reconnect on their
	// own. onRefusal is written before any AckTarget refers to this expectedResend.
	onRefusal bool
}

// withConnection returns a copy of the target that is linked to the resend state of connection c.
// It is used for messages that go into queues.
func (t AckTarget) withConnection(c *Connection) AckTarget {
	if t.ticket != 0 {
		t.resend = &c.ensureRare().resend
		if c.version != mqtt.V5 && !t.resend.onRefusal {
			t.resend.onRefusal = true
		}
	} else if t.client != nil && c.tracking != untracked {
		t.resend, t.unacknowledged = &c.ensureRare().resend, true
		t.resend.unstored.Add(1)
	}
	return t
}

// endStoring records that a queue has stored or rejected the message; see expectedResend.unstored.
// It must be called once for each result of withConnection that reaches a queue.
func (t AckTarget) endStoring() {
	if t.unacknowledged {
		t.resend.unstored.Add(-1)
	}
}

// Failed records that the message has failed, so that Overtakes returns true for later messages
// from the same connection. It is called before the publisher is notified of the failure. Failed
// and Overtakes may be called from any goroutine.
func (t AckTarget) Failed(r PublishResult) { t.failFrom(1, r) }

// failFrom is like Failed, but affects only the messages from the given ticket on.
func (t AckTarget) failFrom(first session.AckTicket, r PublishResult) {
	r = t.outcome(r)
	if t.resend == nil || t.unacknowledged || !r.Unknown && (!isTemporary(r.Answer.Code) || !t.resend.onRefusal) {
		return
	}
	for {
		if old := t.resend.from.Load(); old != 0 && old <= uint64(first) || t.resend.from.CompareAndSwap(old, uint64(first)) {
			return
		}
	}
}

// isTemporary reports whether a message that was rejected with code may be accepted later.
func isTemporary(code mqtt.ReasonCode) bool {
	return code == mqtt.QuotaExceeded || code == mqtt.ImplementationSpecificError
}

// Overtakes reports whether storing the message would break ordering, because another message from
// its connection has failed. Such a message must not be stored; the client will resend both
// messages.
//
// Overtakes also returns true for a QoS 0 message once its connection has been reattached to the
// session's next owner, because that owner may already have stored later messages.
func (t AckTarget) Overtakes() bool {
	if t.unacknowledged {
		return t.resend.movedAt.Load() != 0
	}
	if t.resend == nil {
		return false
	}
	from := t.resend.from.Load()
	// An outbox message has no ticket.
	return from != 0 && (t.ticket == 0 || uint64(t.ticket) >= from)
}

// WithDestinations returns a copy of the target that acknowledges the publisher only after n
// destinations have reported a result. If the target already waits for several destinations, it is
// returned unchanged.
func (t AckTarget) WithDestinations(n int) AckTarget {
	if n > 1 && t.joint == nil {
		t.joint = &multiStoreAck{left: n}
	}
	return t
}

// IsRetried reports whether the message must be proposed until it is stored.
func (t AckTarget) IsRetried() bool {
	return t.relay != nil && (t.relay.shard != nil || t.relay.attempt == orderedAttempt)
}

// HasNoPublisher reports whether the target is a will, an event or a message recovered from a
// stored outbox.
func (t AckTarget) HasNoPublisher() bool { return t.relay != nil && t.relay.s == nil }

// WillNumber returns the number that identifies a will that is in no outbox, and otherwise 0.
func (t AckTarget) WillNumber() uint64 {
	if t.relay == nil || !t.relay.origin.IsWill() {
		return 0
	}
	return t.relay.origin.Seq
}

// multiStoreAck combines the results for a PUBLISH that is stored in several destinations. Only the
// publisher's event loop may use it.
type multiStoreAck struct {
	left   int
	result PublishResult // worst result so far
}

// add merges the result of one destination and reports whether it was the last.
func (a *multiStoreAck) add(r PublishResult) bool {
	a.left--
	a.result.Unknown = a.result.Unknown || r.Unknown
	if a.result.Answer.Note == 0 || r.Answer.Code > a.result.Answer.Code {
		a.result.Answer = r.Answer
	}
	return a.left == 0
}

// PublishResult is the outcome of publishing one message. The zero value means success with no
// further details.
type PublishResult struct {
	Answer session.PublishAck
	// Unknown reports that the message may or may not have been stored. In that case the connection
	// closes without an acknowledgement, and the client resends the message. The Answer field holds
	// the cause of the failure, if one is known.
	Unknown bool
}

// offsetBits is the width of the offset in session.PublishAck.Note. For a stored message, Note
// holds the partition number plus one in the high bits and the offset in the low 48 bits. For a
// rejected message, Note is an index into publishRefusals.
const offsetBits = 48

// StoredAt returns the result for a message stored in partition p at the given offset.
func StoredAt(p *queues.Partition, offset uint64) PublishResult {
	return PublishResult{Answer: session.PublishAck{Note: uint64(p.Number+1)<<offsetBits | offset&(1<<offsetBits-1)}}
}

// publishRefusals maps the errors that reject a PUBLISH to the reason code and reason string sent
// to the client. Entry 0 means no reason.
var publishRefusals = [...]struct {
	err    error
	code   mqtt.ReasonCode
	reason string
}{
	{},
	{catalog.ErrNotFound, mqtt.TopicNameInvalid, "no such queue"},
	{catalog.ErrName, mqtt.TopicNameInvalid, "a queue name must be 1 to 128 characters from A-Z a-z 0-9 . _ -"},
	{catalog.ErrTooMany, mqtt.QuotaExceeded, "too many queues"},
	{partition.ErrFull, mqtt.QuotaExceeded, "the queue is full"},
	{partition.ErrTooLarge, mqtt.QuotaExceeded, message.TooLargeForQueue},
	{ErrNotUTF8, mqtt.PayloadFormatInvalid, "the payload is declared as UTF-8 but is not valid UTF-8"},
	{queues.ErrDelay, mqtt.ImplementationSpecificError, "the user property 'delay' " + queues.ErrDelay.Error()},
	{replog.ErrFull, mqtt.QuotaExceeded, "the disk is full"},
	{replog.ErrBusy, mqtt.QuotaExceeded, "too many writes are pending; retry later"},
	{replog.ErrTooFewInSync, mqtt.ImplementationSpecificError, "too few replicas in sync"},
	{replog.ErrNotLeader, mqtt.ImplementationSpecificError, "the partition leader is not available from this node"},
	{replog.ErrStopped, mqtt.ImplementationSpecificError, "the queue is being stopped"},
	{retained.ErrFull, mqtt.QuotaExceeded, "the retained message store is full"},
	{ErrMemoryFull, mqtt.QuotaExceeded, ErrMemoryFull.Reason},
	{sessionstore.ErrFull, mqtt.QuotaExceeded, "the disk is full"},
	{replog.ErrTooLarge, mqtt.QuotaExceeded, message.TooLargeToStore},
	{sessionstore.ErrRefused, mqtt.ImplementationSpecificError, "the message could not be stored"},
	{catalog.ErrTooManyMade, mqtt.QuotaExceeded, "the user or tenant has reached its quota of automatically created queues"},
	{sessionstore.ErrTooLarge, mqtt.QuotaExceeded, message.TooLargeToStore},
	{errMessageQuota, mqtt.QuotaExceeded, "the message is larger than the tenant's quota allows (tenant.max_message_size)"},
	{errTooFast, mqtt.QuotaExceeded, "publish rate quota exceeded; publish more slowly"},
	{errRetainedQuota, mqtt.QuotaExceeded, "the tenant has reached its quota of retained messages"},
	{errRetainedShare, mqtt.QuotaExceeded, "the tenant has used its share of the retained message store"},
	{errTenantDeleting, mqtt.QuotaExceeded, "the tenant is being deleted"},
	{errRetainedMemory, mqtt.QuotaExceeded, "the server has too little memory for further retained messages"},
	{errRefusedForTenant, mqtt.QuotaExceeded, message.RefusedForTenant},
	{errProperties, mqtt.QuotaExceeded, message.TooManyProperties},
	{errWatchKind, mqtt.ImplementationSpecificError, errWatchKind.Error()},
	{errWatchLevel, mqtt.ImplementationSpecificError, errWatchLevel.Error()},
	{errWatchSyntax, mqtt.ImplementationSpecificError, errWatchSyntax.Error()},
}

// ErrNotUTF8 rejects a message for a queue whose payload contradicts its Payload Format Indicator.
var ErrNotUTF8 = errors.New("broker: payload is declared as UTF-8 but is not valid UTF-8")

// RefusedWith returns the rejection result for err. The error must guarantee that the message was
// not stored.
func RefusedWith(err error) PublishResult {
	if e, ok := errors.AsType[*mqtt.Error](err); ok && e != errProperties && e != ErrMemoryFull {
		return PublishResult{Answer: session.PublishAck{Code: e.Code}}
	}
	for i := 1; i < len(publishRefusals); i++ {
		if r := &publishRefusals[i]; errors.Is(err, r.err) {
			return PublishResult{Answer: session.PublishAck{Code: r.code, Note: uint64(i)}}
		}
	}
	return PublishResult{Answer: session.PublishAck{Code: mqtt.UnspecifiedError}}
}

// reasonOf returns the reason string for a rejection, or "" if there is none.
func reasonOf(v session.PublishAck) string {
	if v.Code.IsError() && v.Note < uint64(len(publishRefusals)) {
		return publishRefusals[v.Note].reason
	}
	return ""
}

// pendingAck counts the outstanding writes caused by one message. When all writes have finished,
// the pendingAck posts itself to the publisher's event loop to send the acknowledgement, or runs
// its callback instead if it has one. It implements sessionstore.CommitWaiter.
type pendingAck struct {
	b      *Broker
	loop   *netpoll.Loop // the publisher's event loop; nil if a callback is used instead
	to     AckTarget
	answer session.PublishAck
	// The done field is an optional callback that replaces the acknowledgement to the publisher.
	// The callback runs on a goroutine of the Raft log or on an event loop, and must not block.
	done func(err error)
	// sequence, if not nil, is marked as broken as soon as it is clear that the message has an
	// unknown outcome. The publisher's later messages are then not written to any session shard.
	sequence *PublishSequence
	// room is the part of the loop's sessionWindow that the message has used since takenAt.
	room    int
	takenAt int64

	left atomic.Int32 // outstanding writes, plus one until the message has been routed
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
		kept := err // copy, so that err escapes to the heap only on this path
		a.err.CompareAndSwap(nil, &kept)
		if errors.Is(err, sessionstore.ErrLost) {
			a.sequence.MarkBroken()
		}
	}
	if a.left.Add(-1) > 0 {
		return false
	}
	if a.done != nil {
		a.done(a.reason())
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

// RunTask sends the acknowledgement on the publisher's event loop.
func (a *pendingAck) RunTask(t *netpoll.Turn) {
	if !a.b.membership.holdIfExpired(t.Now(), a.loop, a) {
		a.send(a.b.worker(t))
	}
}

func (a *pendingAck) send(w *Worker) {
	w.intake.sessions.release(w, a)
	r := PublishResult{Answer: a.answer}
	if err := a.reason(); err != nil { // the message has been routed, so it cannot be rejected
		r = RefusedWith(err)
		r.Unknown = true
	}
	w.Acknowledge(a.to, r)
}

// waiter returns the CommitWaiter for the message's writes, creating it on first use. It returns
// nil if the publication does not wait for the disk.
func (p *Publication) waiter() sessionstore.CommitWaiter {
	if !p.waits {
		return nil
	}
	if p.pending == nil {
		p.pending = newPendingAck(p.w.b, p.w.turn.Loop())
		p.pending.sequence = p.Sequence()
	}
	return p.pending
}

// unsaved returns the pendingAck that the acknowledgement must wait for. It returns nil if the
// message caused no writes or all of them have already succeeded.
func (p *Publication) unsaved() *pendingAck {
	if a := p.pending; a != nil && (p.inOutbox || a.left.Load() != 1 || a.reason() != nil) {
		return a
	}
	return nil
}

// NotePublisher tells Options.Pacer that a message from the publisher to waits for the disk.
func (w *Worker) NotePublisher(to AckTarget) {
	pacer := w.b.o.Pacer
	if pacer == nil || to.client == nil {
		return
	}
	if w.notedPublisher != to.client {
		h := fnv.New32a()
		_, _ = h.Write([]byte(to.client.ID()))
		w.notedPublisher, w.notedHash = to.client, h.Sum32()
	}
	pacer.NotePublisher(w.notedHash)
}

// ackWhenSaved arranges for a PUBLISH to be acknowledged when the writes tracked by the given
// pendingAck have finished, and returns true. If that pendingAck is nil, there is nothing to wait
// for, so ackWhenSaved does nothing and returns false.
func (c *Connection) ackWhenSaved(p *Publication, a *pendingAck, to AckTarget, answer session.PublishAck) bool {
	if to.ticket != 0 {
		to.client.enterSessionWindow(p.w, a, p.m.Size(), answer.Code == mqtt.Success)
	}
	if a == nil {
		return false
	}
	a.to = to
	if !p.inOutbox { // for an outbox message, the answer is set when it is routed
		a.answer = answer
	}
	p.w.throttleStored(c)
	p.w.NotePublisher(to)
	if a.left.Add(-1) == 0 { // the writes have finished in the meantime
		a.send(p.w)
	}
	return true
}

// Acknowledge reports the outcome of a message to its publisher. The caller must not hold any
// client's mutex.
func (w *Worker) Acknowledge(to AckTarget, r PublishResult) {
	w.AcknowledgeAll([]AckTarget{to}, func(int) PublishResult { return r }, "")
}

// AcknowledgeAll is like Acknowledge for a batch of messages. The result callback returns the
// outcome for the target at index i. The queue parameter is the name of the queue that stored the
// batch, or "" if the batch was not for a queue.
func (w *Worker) AcknowledgeAll(to []AckTarget, result func(i int) PublishResult, queue string) {
	var held *Client // currently locked client; messages from one publisher are usually adjacent
	release := func() {
		if held != nil {
			held.mu.Unlock()
			held = nil
		}
	}
	for i := range to {
		p, r := &to[i], to[i].outcome(result(i))
		if queue != "" {
			w.ReportQueueFailure(*p, r, queue)
		}
		if j := p.joint; j != nil {
			if !j.add(r) {
				continue
			}
			r = j.result
		}
		p.endStoring()
		if p.relay != nil {
			release()
			p.relay.handleResult(w, r)
		}
		if p.client == nil {
			continue
		}
		if held != p.client {
			release()
			held = p.client
			held.mu.Lock()
		}
		if r.Answer.Code.IsError() && !r.Unknown && held.activeConn != nil && queue != "" {
			who := insight.RefusalKey{Client: held.id(), What: "publish refused", Code: r.Answer.Code}
			w.recordRefusal(held.activeConn, who, message.QueuePrefix+queue, reasonOf(r.Answer), false)
		}
		if p.ticket != 0 && p.readAt != 0 && !r.Unknown {
			w.latency.acks.add(w.b, p.readAt, 1)
		}
		if err := w.answerPublisher(held, p.ticket, r); err != nil {
			connection := held.activeConn
			release()
			if e, ok := errors.AsType[*mqtt.Error](err); ok && queue != "" {
				err = &mqtt.Error{Code: e.Code, Reason: "queue " + queue + ": " + e.Reason}
			}
			w.failConnection(connection, err)
		}
	}
	release()
}

// answerPublisher acknowledges a PUBLISH. The caller must hold the client's mutex, and must close
// the client's connection if an error is returned.
func (w *Worker) answerPublisher(c *Client, t session.AckTicket, r PublishResult) error {
	if r.Answer.Code.IsError() && !r.Unknown {
		w.Count(PublishRefused, 1)
	}
	if t == 0 {
		return nil
	}
	if r.Unknown {
		if c.durable == nil { // a durable session's next owner recovers the state from the outbox
			c.sess.Abandon(t)
		}
		// There is no connection to close if the publisher is offline. Also leave the connection
		// open if the publisher's session is moving to another node, because the session's next
		// owner will receive the message again.
		if d := c.durable; c.activeConn == nil || d != nil && d.token != 0 && d.shard.Closed() {
			return nil
		}
		c.setFlag(willInGrace, w.peers != nil) // the cluster causes the disconnect
		reason := "unable to confirm that the message was stored"
		if cause := reasonOf(r.Answer); cause != "" {
			reason += ": " + cause
		}
		return &mqtt.Error{Code: mqtt.ImplementationSpecificError, Reason: reason}
	}
	w.endSpan(c, t, r.Answer)
	// Use the client's current connection. The client may have reconnected and resent the message
	// since the original arrived.
	w.emitTo, w.emitFor = c.activeConn, c
	err := c.sess.Acknowledge(t, r.Answer, w.emit)
	w.resumeIfBelowReceiveMax(c)
	// A connection that is being read still needs the window; see releaseInboundWindow.
	if w.reading == nil && c.activeConn != nil && c.activeConn.conn.Loop() == w.turn.Loop() {
		c.sess.ReleaseSmallInboundWindow()
	}
	return explainRejection(err)
}

// explainRejection converts a session.RejectedError into the error that ends the connection, with
// the cause of the rejection for the log. It returns other errors unchanged.
func explainRejection(err error) error {
	e, ok := errors.AsType[*session.RejectedError](err)
	if !ok {
		return err
	}
	reason := e.Error()
	if cause := reasonOf(e.Ack); cause != "" {
		reason = cause + "; " + reason
	}
	return &mqtt.Error{Code: e.Ack.Code, Reason: reason}
}

// failConnection closes connection with an error, on the event loop that owns it. connection may be
// nil.
func (w *Worker) failConnection(connection *Connection, err error) {
	if connection == nil {
		return
	}
	connection.notePublisherFailure()
	if connection.conn.Loop() == w.turn.Loop() {
		_ = connection.Fail(w, err) // the result only signals that the connection is closing
	} else {
		connection.failSoon(err)
	}
}

// failSoon posts a task to the connection's event loop to close the connection with err.
func (c *Connection) failSoon(err error) {
	c.do(func(t *netpoll.Turn) {
		if c.state == connLive {
			_ = c.Fail(c.b.worker(t), err) // the result only signals that the connection is closing
		}
	})
}

// answerPublish sends a PUBACK or PUBREC to w.emitFor, whose mutex the caller must hold. The packet
// includes the reason string, or the partition and offset at which the message was stored. These
// details are omitted if the client did not request problem information (MQTT 5.0, section
// 3.1.2.11.7) or if they make the packet too large.
func (c *Connection) answerPublish(w *Worker, kind mqtt.Type, id uint16, v session.PublishAck) {
	s := &w.emitFor.sess
	if c.tracking == trackedByProxy && w.b.peers.BuffersForLivePeer() {
		proxy.SendUrgent(w.turn, c.conn, []byte{proxy.FrameBuffering})
	}
	if w.traced() {
		w.tracePublishAck(c, id, v)
	}
	if v.Note == 0 || c.version != mqtt.V5 || !s.ProblemInformation() {
		c.sendAck(w, kind, id, v.Code)
		return
	}
	a := &w.detailedAck
	a.Type = kind
	a.PacketID = id
	a.Code = v.Code
	a.Properties.Reset()
	if v.Code.IsError() {
		a.Properties.ReasonString = message.TextProperty(reasonOf(v))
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
	c.write(w, b)
	w.Count(PacketsSent, 1)
}

// AppendNumber appends an encoded user property whose value is a number.
func AppendNumber(dst []byte, key string, n uint64) []byte {
	var text [20]byte
	return AppendUser(dst, key, strconv.AppendUint(text[:0], n, 10))
}

// AppendUser appends an encoded user property. The key and the value must each be shorter than 64
// KiB.
func AppendUser(dst []byte, key string, value []byte) []byte {
	dst = append(dst, byte(mqtt.PropUser), byte(len(key)>>8), byte(len(key)))
	dst = append(dst, key...)
	dst = append(dst, byte(len(value)>>8), byte(len(value)))
	return append(dst, value...)
}

// SubscribeRefusal returns the SUBACK reason code and reason string for a rejected queue
// subscription. SUBACK has no code for an invalid topic name, so that case becomes Topic Filter
// invalid (0x8F).
func SubscribeRefusal(err error) (mqtt.ReasonCode, string) {
	if code, reason := codeAndReason(err); code != mqtt.UnspecifiedError {
		return code, reason
	}
	switch err {
	case partition.ErrFilter:
		return mqtt.TopicFilterInvalid, "the consumer group has members with a different filter; disconnect or unsubscribe them first"
	case partition.ErrTooManyGroups:
		return mqtt.QuotaExceeded, "the queue has too many consumer groups"
	}
	answer := RefusedWith(err).Answer
	if answer.Code == mqtt.TopicNameInvalid {
		return mqtt.TopicFilterInvalid, reasonOf(answer)
	}
	return answer.Code, reasonOf(answer)
}
