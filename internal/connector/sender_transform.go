package connector

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/config/transform"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/sparkplug"
	"github.com/millrace-mq/millrace/internal/protocol/sparkplug/births"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// A sender evaluates expressions on its own goroutine, just before it first sends a message, and
// holds no lock while it does. The queue keeps the original message, so a dead letter can be
// redriven through corrected routes.

const (
	// maxTransformTime limits how long a batch waits for the evaluation of further messages.
	maxTransformTime = 50 * time.Millisecond
	// batchInterval is the shortest time between two batches of rows, unless a batch is full.
	batchInterval = 100 * time.Millisecond
)

// transformState is the part of an outgoingMessage that only routes with expressions or rows use.
type transformState struct {
	qos                uint8
	arrival            int64 // date of first arrival in Unix milliseconds, if redriven; otherwise 0
	clientID, username string
	// firstOffset is the offset that a redriven Sparkplug B message had at first.
	firstOffset    uint64
	hasFirstOffset bool
	isSynced       bool // see partition.Message.IsSynced

	transformed bool
	route       *config.ConnectorRoute
	failure     string          // why the message goes to the route's else topic, or ""
	rows        []transform.Row // nil if the rows are encoded as the payload
	rowBytes    int             // approximate size of rows
	original    []byte          // payload as published, if it was replaced and isStale needs it
	addedBytes  int             // memory that the transformation added to the buffer
}

// needsRowBuilder reports whether messages must pass through a rowBuilder before they are sent.
func needsRowBuilder(o *config.Connector, routes []config.ConnectorRoute) bool {
	return rowFormatOf(o).writesRows() || kindOf(o).routeID != nil || slices.ContainsFunc(routes, func(r config.ConnectorRoute) bool { return r.Transform != nil })
}

// usesVariable reports whether an expression of the routes reads the named variable.
func usesVariable(routes []config.ConnectorRoute, name string) bool {
	for _, r := range routes {
		if r.Transform != nil && r.Transform.Program.UsesVariable(name) {
			return true
		}
	}
	return false
}

// copyProperties copies the properties of a queued message to m. The queue adds its own metadata to
// the stored properties. copyProperties removes that metadata and stores it in fields of m.
func (ps *partitionSender) copyProperties(m *outgoingMessage, stored partition.Message) {
	m.transformState = transformState{qos: stored.QoS, isSynced: stored.IsSynced()}
	m.arrival, stored.Props = queues.CutArrival(&stored)
	if m.arrival != 0 {
		m.firstOffset, m.hasFirstOffset, stored.Props = ps.p.CutPosition(stored.Topic, stored.Props)
	}
	// Always remove the publisher's identity from the properties. Even if identities are no longer
	// recorded, a message that was queued earlier may contain one.
	clientID, username, rest := queues.CutPublisher(stored.Props)
	m.clientID, m.username, stored.Props = message.UnescapeText(string(clientID)), message.UnescapeText(string(username)), rest
	props, retained := queues.CutRetainMarker(&stored)
	m.props, m.retain = append(m.props[:0], props...), retained
}

// transformBatch transforms the messages in list that have not been transformed yet, and returns
// the messages to send. Messages that are filtered out or invalid are reported to handleResults
// instead. If the batch takes too much time or memory, the remaining messages are left for the next
// batch.
func (ps *partitionSender) transformBatch(list []*outgoingMessage) []*outgoingMessage {
	if ps.builder == nil {
		return list
	}
	var results []sendResult
	kept, began := list[:0], time.Now()
	for i, m := range list {
		if !m.transformed && i > 0 && ps.deferRest(list[i:], time.Since(began) > maxTransformTime) {
			break
		}
		if m.transformed {
			kept = append(kept, m)
		} else if send, err := ps.transformMessage(m); send {
			kept = append(kept, m)
		} else if errors.Is(err, errLoop) {
			results = append(results, sendResult{at: m.at, looped: true})
		} else {
			results = append(results, sendResult{at: m.at, err: err, filtered: err == nil})
		}
	}
	ps.handleResults(results, nil)
	return kept
}

// deferRest postpones the last messages of a batch. It does so only if the argument late is true or
// the buffered rows use too much memory. It reports whether it postponed the messages.
func (ps *partitionSender) deferRest(rest []*outgoingMessage, late bool) bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	if !late && !ps.hasTooManyRows() {
		return false
	}
	if !ps.diagnosis.isIsolating() {
		for ps.sent = ps.first; ps.sent < ps.next && ps.slot(ps.sent) != rest[0]; {
			ps.sent++
		}
	}
	for _, m := range rest {
		ps.diagnosis.endTrial(m)
	}
	return true
}

// hasTooManyRows reports whether the buffered rows use so much memory that transformation must
// pause until some messages are acknowledged. The caller must hold mu.
func (ps *partitionSender) hasTooManyRows() bool {
	return ps.rowBytes > maxBytes || ps.rowBytes > 4*minBytes && ps.c.set.isOverBudget()
}

// transformMessage applies the routes to m, and reports whether there is anything to send.
func (ps *partitionSender) transformMessage(m *outgoingMessage) (send bool, err error) {
	in := transform.Input{
		Topic: string(m.from), Payload: m.payload, Time: ps.arrivalDate(m), ClientID: m.clientID, Username: m.username, Retain: m.retain, QoS: int(m.qos),
		UserProperties: func() map[string]any { return decodeUserProperties(m.props) },
	}
	if ps.builder.format.needsID || usesVariable(ps.builder.routes, "id") {
		in.ID = ps.messageID(m)
	}
	out, err := ps.builder.applyRoutes(&in, m.props, func(t births.Topic) sparkplug.Birth { return ps.findBirth(t, m) })
	if err != nil || out.route == nil {
		return false, err
	}
	var body []byte
	if out.rows != nil && ps.builder.format.encode != nil {
		position := pointPosition{ps.p.Number, m.offset}
		body, err = ps.builder.encodeRows(&out, in.Time, position)
		if len(body) == 0 {
			return false, err
		}
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	before := m.size()
	m.transformed = true
	m.route = out.route
	m.topic = out.destination
	m.failure = out.failure
	if m.failure != "" {
		m.retain = false // a failure is an event, not the state of a topic
	}
	if out.rows != nil && m.liveOnly && m.retain {
		m.original = append([]byte{}, m.payload...)
	}
	if body != nil {
		m.payload, m.props = body, message.SetContentType(m.props, "application/json")
	} else if out.rows != nil {
		m.rows, m.rowBytes, m.payload = out.rows, out.size, reuseBuffer(m.payload, reusedBytes)[:0]
	}
	m.addedBytes = max(0, m.size()-before)
	ps.addBytes(m.size() - before)
	ps.rowBytes += m.addedBytes
	return true, nil
}

// arrivalDate returns the date at which the broker received m.
func (ps *partitionSender) arrivalDate(m *outgoingMessage) time.Time {
	if m.arrival != 0 {
		return time.UnixMilli(m.arrival).UTC()
	}
	date := ps.c.set.o.Queues.Clock().Date(m.time)
	if ps.builder == nil || ps.builder.format.stabilizeDate == nil {
		return date
	}
	return ps.builder.format.stabilizeDate(date, m.time)
}

// awaitBatch waits until batchInterval has passed since the previous batch began, or until enough
// messages are buffered for an efficient batch. It returns immediately unless the connector writes
// rows. If s fails meanwhile, awaitBatch returns the error.
func (ps *partitionSender) awaitBatch(ctx context.Context, s sink, last time.Time) error {
	wait := batchInterval - time.Since(last)
	if wait <= 0 || ps.builder == nil || !ps.builder.format.writesRows() {
		return nil
	}
	timer := time.NewTimer(wait)
	defer timer.Stop()
	for !ps.hasFullBatch() {
		select {
		case <-ps.wake:
		case <-s.ended():
			return s.err()
		case <-timer.C:
			return nil
		case <-ctx.Done():
			return nil
		}
	}
	return nil
}

func (ps *partitionSender) hasFullBatch() bool {
	ps.mu.Lock()
	defer ps.mu.Unlock()
	full := uint64(ps.diagnosis.inFlightLimit(maxWindow / 2))
	return ps.next-ps.sent >= full || ps.next > ps.sent && (ps.fullAt > 0 || ps.diagnosis.isIsolating())
}
