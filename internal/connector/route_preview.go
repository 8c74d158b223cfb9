package connector

import (
	"encoding/json"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/config/transform"
	"github.com/millrace-mq/millrace/internal/protocol/sparkplug"
	"github.com/millrace-mq/millrace/internal/protocol/sparkplug/births"
)

// RoutePreview is the result of applying one outbound route to recorded messages.
type RoutePreview struct {
	From string `json:"from" doc:"Topic filter of the route."`
	To   string `json:"to" doc:"Destination topic, table or measurement."`

	Messages int `json:"messages" doc:"Number of recorded messages that were examined."`
	Filtered int `json:"filtered" doc:"Number of examined messages that this route does not send, because its 'where' or 'each' expression filters them out or an earlier route takes them. Includes the messages for its 'else' topic."`

	Columns     []string       `json:"columns" doc:"Names of the values in each row."`
	Rows        []PreviewRow   `json:"rows" doc:"Rows that the route would write, newest message first. At most 200."`
	Errors      []PreviewError `json:"errors" doc:"Messages that would become dead letters. The preview cannot detect values that the remote endpoint would reject."`
	CreateTable string         `json:"create_table,omitempty" doc:"For PostgreSQL, a statement that creates a table for these rows."`
}

// PreviewRow is a row that a route would write, or a message that it would send.
type PreviewRow struct {
	Topic  string `json:"topic" doc:"Topic of the recorded message."`
	Values []any  `json:"values" doc:"One value per column. A value larger than 4 KiB is truncated and returned as a string."`
	Line   string `json:"line,omitempty" doc:"For InfluxDB, the row in line protocol."`
}

// PreviewError is a recorded message that a route cannot send.
type PreviewError struct {
	Topic string    `json:"topic"`
	Time  time.Time `json:"time"`
	Error string    `json:"error"`
}

// Limits of the result of a preview.
const (
	maxPreviewRows       = 200
	maxPreviewValueBytes = 4 << 10
)

// RecordedMessage is an input of Preview.
type RecordedMessage struct {
	transform.Input
	Props []byte          // encoded MQTT properties
	Birth sparkplug.Birth // the Sparkplug B birth certificate that preceded the message
}

// Settings returns the settings of the named connector, or ErrNotFound.
func (con *Connectors) Settings(name string) (config.Connector, error) {
	if con != nil {
		for _, c := range con.list() {
			if c.Name == name {
				return c.Settings, nil
			}
		}
	}
	return config.Connector{}, ErrNotFound
}

// Preview applies the outbound routes of o to recorded messages, without contacting the remote
// endpoint. find returns the messages for a topic filter, and its error ends the preview.
// Evaluation stops at the deadline, and the result then covers fewer messages.
func Preview(o *config.Connector, deadline time.Time, find func(filter string) ([]RecordedMessage, error)) ([]RoutePreview, error) {
	b, all := newRowBuilder(o, o.OutRoutes()), []RoutePreview{}
	for i := range b.routes {
		r := &b.routes[i]
		messages, err := find(r.Filter)
		if err != nil {
			return nil, err
		}
		p := routePreviewer{b: b, route: r, RoutePreview: RoutePreview{From: r.Filter, To: r.Topic, Rows: []PreviewRow{}, Errors: []PreviewError{}}}
		for _, c := range b.format.ListColumns(r) {
			p.Columns = append(p.Columns, c.Name)
		}
		if p.Columns == nil {
			p.Columns = []string{"payload"}
		}
		suggest := func() string { return "" }
		if b.format.SuggestTable != nil {
			p.observe, suggest = b.format.SuggestTable(r)
		}
		for ; p.Messages < len(messages) && time.Now().Before(deadline); p.Messages++ {
			m := &messages[p.Messages]
			m.UserProperties = func() map[string]any { return decodeUserProperties(m.Props) }
			if err := p.addMessage(m); err != nil {
				p.Errors = append(p.Errors, PreviewError{m.Topic, m.Time, err.Error()})
			}
		}
		p.CreateTable = suggest()
		all = append(all, p.RoutePreview)
	}
	return all, nil
}

// routePreviewer builds a RoutePreview.
type routePreviewer struct {
	RoutePreview
	b       *rowBuilder
	route   *config.ConnectorRoute
	observe func(transform.Row) // see driver.RowFormat.SuggestTable; may be nil
}

func (p *routePreviewer) addMessage(m *RecordedMessage) error {
	out, err := p.b.applyRoutes(&m.Input, m.Props, func(births.Topic) sparkplug.Birth { return m.Birth })
	if out.route != p.route || out.failure != "" {
		p.Filtered++
		return nil
	} else if err != nil {
		return err
	}
	if out.rows == nil {
		out.rows = []transform.Row{{strings.ToValidUTF8(string(m.Payload), "\uFFFD")}}
	}
	var rows []PreviewRow
	for _, row := range out.rows {
		shown := PreviewRow{Topic: m.Topic}
		if p.b.format.PreviewLine != nil {
			line, err := p.b.format.PreviewLine(p.route, row, m.Time)
			if err != nil {
				return err
			} else if len(line) == 0 {
				continue
			}
			shown.Line = shortenText(string(line[:len(line)-1]))
		}
		if p.observe != nil {
			p.observe(row)
		}
		for _, v := range row {
			if text := transform.AppendJSON(nil, v); len(text) <= maxPreviewValueBytes {
				shown.Values = append(shown.Values, json.RawMessage(text))
			} else {
				shown.Values = append(shown.Values, shortenText(string(transform.AppendText(nil, v))))
			}
		}
		rows = append(rows, shown)
	}
	if len(rows) == 0 {
		p.Filtered++
	}
	p.Rows = append(p.Rows, rows[:min(len(rows), maxPreviewRows-len(p.Rows))]...)
	return nil
}

func shortenText(text string) string {
	if len(text) <= maxPreviewValueBytes {
		return text
	}
	return strings.ToValidUTF8(text[:maxPreviewValueBytes], "") + "..."
}
