package connector

import (
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/config/transform"
)

// rowFormat describes how a kind of connector encodes the rows that its routes produce. Every field
// is optional.
type rowFormat struct {
	// encode returns the rows as a payload, which is empty if there is nothing to send. Without it,
	// the sink gets the rows themselves.
	encode func(r *routedMessage, columns []transform.Column, arrival time.Time, position pointPosition) ([]byte, error)
	// stabilizeDate adjusts the arrival date of a message that was stored at the given node time.
	stabilizeDate        func(date time.Time, storedAt int64) time.Time
	hasNamedDestinations bool // a route writes to a table or a measurement

	// These fields apply to routes that define no columns. defaultRow gets the content of the
	// message as payload if possible, and otherwise as raw bytes.
	defaultColumns   []transform.Column
	defaultRow       func(m *transform.Input, topic string, payload, raw any) transform.Row
	needsID          bool // defaultRow reads the message ID
	storesLocalTopic bool // topic is the published topic, not the route's destination
	requiresJSON     bool // any other text counts as raw bytes

	// These functions return PreviewRow.Line with a line break, and RoutePreview.CreateTable.
	previewLine  func(r *config.ConnectorRoute, row transform.Row, arrival time.Time) ([]byte, error)
	suggestTable func(*routePreviewer) string
}

// jsonRows replaces the payload with JSON if a route reshapes the message.
var jsonRows = rowFormat{encode: encodeJSON}

func rowFormatOf(o *config.Connector) *rowFormat {
	choose := kindOf(o).rowFormat
	if choose == nil {
		return &jsonRows
	}
	return choose(o)
}

// hasFixedDestinations reports whether the destination of a route is a name, not a topic pattern.
func hasFixedDestinations(o *config.Connector) bool {
	return kindOf(o).hasNamedTopics || rowFormatOf(o).hasNamedDestinations
}

// writesRows reports whether messages always become rows, even if a route defines no columns.
func (f *rowFormat) writesRows() bool { return f.defaultColumns != nil }

// listColumns returns the columns of the rows that a route produces. It returns nil if the route
// produces no named columns, because it sends whole payloads or the individual items of an array.
func (f *rowFormat) listColumns(r *config.ConnectorRoute) []transform.Column {
	if hasColumns(r) {
		return r.Transform.Columns
	}
	return f.defaultColumns
}

// encodeJSON returns one object, or an array if the route has an each expression.
func encodeJSON(r *routedMessage, columns []transform.Column, _ time.Time, _ pointPosition) (body []byte, err error) {
	isArray := r.route.Transform.Each != ""
	for i, row := range r.rows {
		if isArray {
			body = append(body, "[,"[min(i, 1)])
		}
		body = transform.AppendObject(body, columns, row)
		// Escaping can make a row several times larger than its values.
		if err := transform.CheckRowSize(len(body), r.payloadSize); err != nil {
			return nil, err
		}
	}
	if isArray {
		body = append(body, ']')
	}
	return body, nil
}
