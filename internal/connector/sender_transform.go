package connector

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/config/transform"
	"github.com/millrace-mq/millrace/internal/connector/driver"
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
	clientID, username string
	// firstOffset is the offset that a redriven Sparkplug B message had at first.
	firstOffset    uint64
	hasFirstOffset bool
	isSynced       bool // see partition.Message.IsSynced

	isTransformed bool
	original      []byte // payload as published, if it was replaced and isStale needs it
	addedBytes    int    // memory that the transformation added to the buffer
}

// needsRowBuilder reports whether messages must pass through a rowBuilder before they are sent.
func needsRowBuilder(o *config.Connector, routes []config.ConnectorRoute) bool {
	return driver.RowFormatOf(o).WritesRows() || driver.KindOf(o).MarksRoutes || slices.ContainsFunc(routes, func(r config.ConnectorRoute) bool { return r.Transform != nil })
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
	m.Arrival, stored.Props = queues.CutArrival(&stored)
	if m.Arrival != 0 {
		m.firstOffset, m.hasFirstOffset, stored.Props = ps.p.CutPosition(stored.Topic, stored.Props)
	}
	// Always remove the publisher's identity from the properties. Even if identities are no longer
	// recorded, a message that was queued earlier may contain one.
	clientID, username, rest := queues.CutPublisher(stored.Props)
	m.clientID, m.username, stored.Props = message.UnescapeText(string(clientID)), message.UnescapeText(string(username)), rest
	props, retained := queues.CutRetainMarker(&stored)
	m.Props, m.Retain = append(m.Props[:0], props...), retained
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
		if !m.isTransformed && i > 0 && ps.deferRest(list[i:], time.Since(began) > maxTransformTime) {
			break
		}
		if m.isTransformed {
			kept = append(kept, m)
		} else if send, err := ps.transformMessage(m); send {
			kept = append(kept, m)
		} else if errors.Is(err, errLoop) {
			results = append(results, sendResult{at: m.Index, looped: true})
		} else {
			results = append(results, sendResult{at: m.Index, err: err, filtered: err == nil})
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
	return ps.rowBytes > driver.MaxBytes || ps.rowBytes > 4*minBytes && ps.c.set.isOverBudget()
}

// transformMessage applies the routes to m, and reports whether there is anything to send.
func (ps *partitionSender) transformMessage(m *outgoingMessage) (send bool, err error) {
	in := transform.Input{
		Topic: string(m.From), Payload: m.Payload, Time: ps.arrivalDate(&m.Outgoing), ClientID: m.clientID, Username: m.username, Retain: m.Retain, QoS: int(m.qos),
		UserProperties: func() map[string]any { return decodeUserProperties(m.Props) },
	}
	if ps.builder.format.NeedsID || usesVariable(ps.builder.routes, "id") {
		in.ID = ps.MessageID(&m.Outgoing)
	}
	out, err := ps.builder.applyRoutes(&in, m.Props, func(t births.Topic) sparkplug.Birth { return ps.findBirth(t, m) })
	if err != nil || out.route == nil {
		return false, err
	}
	var body []byte
	if out.rows != nil && ps.builder.format.Encode != nil {
		body, err = ps.builder.encodeRows(&out, in.Time, ps.p.Number, m.Offset)
		if len(body) == 0 {
			return false, err
		}
	}
	ps.mu.Lock()
	defer ps.mu.Unlock()
	before := m.size()
	m.isTransformed = true
	m.Route = out.route
	m.Topic = out.destination
	m.Failure = out.failure
	if m.Failure != "" {
		m.Retain = false // a failure is an event, not the state of a topic
	}
	if out.rows != nil && m.liveOnly && m.Retain {
		m.original = append([]byte{}, m.Payload...)
	}
	if body != nil {
		m.Payload, m.Props = body, message.SetContentType(m.Props, "application/json")
	} else if out.rows != nil {
		m.Rows, m.RowBytes, m.Payload = out.rows, out.size, driver.ReuseBuffer(m.Payload, driver.ReusedBytes)[:0]
	}
	m.addedBytes = max(0, m.size()-before)
	ps.addBytes(m.size() - before)
	ps.rowBytes += m.addedBytes
	return true, nil
}

// arrivalDate returns the date at which the broker received m.
func (ps *partitionSender) arrivalDate(m *driver.Outgoing) time.Time {
	if m.Arrival != 0 {
		return time.UnixMilli(m.Arrival).UTC()
	}
	date := ps.c.Queues.Clock().Date(m.Time)
	if ps.builder == nil || ps.builder.format.StabilizeDate == nil {
		return date
	}
	return ps.builder.format.StabilizeDate(date, m.Time)
}

// awaitBatch waits until batchInterval has passed since the previous batch began, or until enough
// messages are buffered for an efficient batch. It returns immediately unless the connector writes
// rows. If s fails meanwhile, awaitBatch returns the error.
func (ps *partitionSender) awaitBatch(ctx context.Context, s driver.Sink, last time.Time) error {
	wait := batchInterval - time.Since(last)
	if wait <= 0 || ps.builder == nil || !ps.builder.format.WritesRows() {
		return nil
	}
	timer := time.NewTimer(wait)
	defer timer.Stop()
	for !ps.hasFullBatch() {
		select {
		case <-ps.wake:
		case <-s.Ended():
			return s.Err()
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
	full := uint64(ps.diagnosis.inFlightLimit(driver.MaxWindow / 2))
	return ps.next-ps.sent >= full || ps.next > ps.sent && (ps.fullAt > 0 || ps.diagnosis.isIsolating())
}
