package driver

import (
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/config/transform"
)

// RowFormat describes how a kind of connector encodes the rows that its routes produce. Every field
// is optional.
type RowFormat struct {
	// Encode returns the rows as a payload, which is empty if there is nothing to send. Without it,
	// the sink gets the rows themselves.
	Encode func(*RoutedRows) ([]byte, error)
	// StabilizeDate adjusts the arrival date of a message that was stored at the given node time.
	StabilizeDate        func(date time.Time, storedAt int64) time.Time
	HasNamedDestinations bool // a route writes to a table or a measurement

	// These fields apply to routes that define no columns. DefaultRow gets the content of the
	// message as payload if possible, and otherwise as raw bytes.
	DefaultColumns   []transform.Column
	DefaultRow       func(m *transform.Input, topic string, payload, raw any) transform.Row
	NeedsID          bool // DefaultRow reads the message ID
	StoresLocalTopic bool // topic is the published topic, not the route's destination
	RequiresJSON     bool // any other text counts as raw bytes

	// PreviewLine returns a row as a preview shows it, with a line break.
	PreviewLine func(r *config.ConnectorRoute, row transform.Row, arrival time.Time) ([]byte, error)
	// SuggestTable returns a function that takes each row of a preview, and one that then returns a
	// statement to create a table for them.
	SuggestTable func(*config.ConnectorRoute) (observe func(transform.Row), suggest func() string)
}

// RoutedRows is the result of applying a route to one message.
type RoutedRows struct {
	Route       *config.ConnectorRoute
	Columns     []transform.Column // see RowFormat.ListColumns
	Rows        []transform.Row
	PayloadSize int // determines the size limit of the rows
	Arrival     time.Time
	// Partition and Offset are the position of the message in its queue.
	Partition int
	Offset    uint64
}

// JSONRows replaces the payload with JSON if a route reshapes the message.
var JSONRows = RowFormat{Encode: encodeJSON}

// RowFormatOf returns the format of a connector's rows.
func RowFormatOf(o *config.Connector) *RowFormat {
	choose := KindOf(o).RowFormat
	if choose == nil {
		return &JSONRows
	}
	return choose(o)
}

// HasFixedDestinations reports whether the destination of a route is a name, not a topic pattern.
func HasFixedDestinations(o *config.Connector) bool {
	return KindOf(o).HasNamedTopics || RowFormatOf(o).HasNamedDestinations
}

// WritesRows reports whether messages always become rows, even if a route defines no columns.
func (f *RowFormat) WritesRows() bool { return f.DefaultColumns != nil }

// ListColumns returns the columns of the rows that a route produces. It returns nil if the route
// produces no named columns, because it sends whole payloads or the individual items of an array.
func (f *RowFormat) ListColumns(r *config.ConnectorRoute) []transform.Column {
	if HasColumns(r) {
		return r.Transform.Columns
	}
	return f.DefaultColumns
}

// HasColumns reports whether a route defines its own columns.
func HasColumns(r *config.ConnectorRoute) bool {
	return r.Transform != nil && len(r.Transform.Columns) > 0
}

// encodeJSON returns one object, or an array if the route has an each expression.
func encodeJSON(r *RoutedRows) (body []byte, err error) {
	isArray := r.Route.Transform.Each != ""
	for i, row := range r.Rows {
		if isArray {
			body = append(body, "[,"[min(i, 1)])
		}
		body = transform.AppendObject(body, r.Columns, row)
		// Escaping can make a row several times larger than its values.
		if err := transform.CheckRowSize(len(body), r.PayloadSize); err != nil {
			return nil, err
		}
	}
	if isArray {
		body = append(body, ']')
	}
	return body, nil
}
