package connector

import (
	"encoding/json"
	"slices"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/config/transform"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/sparkplug"
	"github.com/millrace-mq/millrace/internal/protocol/sparkplug/births"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/mqtt"
)

// rowBuilder applies the outbound routes of a connector to messages. Senders and previews both use
// it. It must not be used concurrently.
type rowBuilder struct {
	o        *config.Connector
	routes   []config.ConnectorRoute
	mappings []topicMapping // parallel to routes
	// Parallel to routes; see connector.routeID. Nil if loops are not detected.
	routeIDs  []string
	evaluator transform.Evaluator

	decodesSparkplug bool
}

func newRowBuilder(o *config.Connector, routes []config.ConnectorRoute) *rowBuilder {
	return &rowBuilder{
		o: o, routes: routes, mappings: newTopicMappings(routes, hasFixedDestinations(o)),
		decodesSparkplug: slices.ContainsFunc(routes, func(r config.ConnectorRoute) bool { return r.DecodesSparkplug() }),
	}
}

// hasFixedDestinations reports whether the destination of a route is a name, not a topic pattern.
func hasFixedDestinations(o *config.Connector) bool {
	return o.Kafka() || o.Postgres() || o.Format == config.FormatInflux
}

// writesRows reports whether the connector always converts messages to rows, even if a route
// defines no columns.
func writesRows(o *config.Connector) bool { return o.Postgres() || o.Format != "" }

// routedMessage is the result of applying the routes to a message.
type routedMessage struct {
	route       *config.ConnectorRoute // nil if every matching route filters out the message
	destination []byte
	rows        []transform.Row // nil if the payload is forwarded unchanged
	size        int             // approximate size of the rows in bytes
	payloadSize int             // determines the size limit of the rows
	// failure, if not empty, is why the route did not accept the message. destination is then the
	// route's else topic.
	failure string
}

// applyRoutes applies the first route that matches m and does not filter it out. After an error,
// the result has the route that failed. props holds the encoded properties of m, and findBirth
// returns the Sparkplug B birth certificate that preceded it.
func (b *rowBuilder) applyRoutes(m *transform.Input, props []byte, findBirth func(births.Topic) sparkplug.Birth) (out routedMessage, err error) {
	name := []byte(m.Topic)
	if b.decodesSparkplug {
		m.Sparkplug = sync.OnceValues(func() (*transform.SparkplugMessage, error) { return decodeSparkplug(m, findBirth) })
	}
	for i := range b.routes {
		destination, matches := appendTopic(nil, b.mappings[i:i+1], name)
		if !matches {
			continue
		}
		out = routedMessage{route: &b.routes[i], destination: destination, payloadSize: len(m.Payload)}
		t := out.route.Transform
		// Do not try later routes. A client can forge the path, and could then choose its route.
		if b.routeIDs != nil && slices.Contains(message.ReadRoutes(props), b.routeIDs[i]) {
			return out, errLoop
		}
		// An empty retained message deletes the retained message at an MQTT destination. Forward it
		// without applying the route's filter or transformation.
		if m.Retain && len(m.Payload) == 0 && (b.o.Bridge() || b.o.Local()) {
			return out, nil
		}
		if t != nil {
			out.rows, out.size, err = b.evaluator.Evaluate(t.Program, m)
			if len(out.rows) == 0 && out.route.Else != "" {
				return divertFailure(out.route, name, err), nil
			} else if err != nil {
				return out, err
			} else if len(out.rows) == 0 {
				continue
			}
		}
		if !t.Reshapes() {
			out.rows = nil
		}
		if writesRows(b.o) && !hasColumns(out.route) {
			err = b.addDefaultColumns(&out, m)
		}
		return out, err
	}
	return routedMessage{}, nil
}

// divertFailure directs a message with the given topic to the else topic of r. err is the error of
// r's expressions, or nil if they filtered out the message.
func divertFailure(r *config.ConnectorRoute, name []byte, err error) routedMessage {
	out := routedMessage{route: r, failure: "filtered"}
	if err != nil {
		out.failure = queues.SanitizeReason(err.Error())
	}
	out.destination, _ = appendTopic(nil, newTopicMappings([]config.ConnectorRoute{{Filter: r.Filter, Topic: r.Else}}, false), name)
	return out
}

func hasColumns(r *config.ConnectorRoute) bool {
	return r.Transform != nil && len(r.Transform.Columns) > 0
}

// The columns of a route that does not define any.
var (
	defaultTableColumns = []transform.Column{{Name: "time"}, {Name: "topic"}, {Name: "payload"}, {Name: "raw"}}
	defaultLineColumns  = []transform.Column{{Name: "id"}, {Name: "time"}, {Name: "topic"}, {Name: "payload"}, {Name: "payload_base64"}}
)

// listColumns returns the columns of the rows that a route produces. It returns nil if the route
// produces no named columns, because it sends whole payloads or the individual items of an array.
func listColumns(o *config.Connector, r *config.ConnectorRoute) []transform.Column {
	switch {
	case hasColumns(r):
		return r.Transform.Columns
	case o.Postgres():
		return defaultTableColumns
	case o.Format != "":
		return defaultLineColumns
	}
	return nil
}

// addDefaultColumns turns each item in out.rows into a row with the default columns. If out.rows is
// nil, it builds a single row from the payload.
func (b *rowBuilder) addDefaultColumns(out *routedMessage, m *transform.Input) error {
	var raw any
	if out.rows == nil {
		var payload any
		switch isText := utf8.Valid(m.Payload); {
		case isText && json.Valid(m.Payload):
			payload = transform.JSON(m.Payload)
		case isText && !b.o.Postgres():
			payload = string(m.Payload)
		default:
			raw = append([]byte{}, m.Payload...)
		}
		out.rows, out.size = []transform.Row{{payload}}, len(m.Payload)
	}
	topic := m.Topic
	if !b.o.Postgres() {
		topic = string(out.destination)
	}
	out.size += len(out.rows) * (len(topic) + 128)
	if err := transform.CheckRowSize(out.size, out.payloadSize); err != nil {
		return err
	}
	for i, row := range out.rows {
		if b.o.Postgres() {
			out.rows[i] = transform.Row{m.Time, topic, row[0], raw}
		} else {
			out.rows[i] = transform.Row{m.ID, m.Time, topic, row[0], raw}
		}
	}
	return nil
}

// encodeRows returns the rows in the connector's format, which must not be PostgreSQL. The result
// is empty if there is nothing to send. position is passed to appendPoints.
func (b *rowBuilder) encodeRows(r *routedMessage, arrival time.Time, position pointPosition) (body []byte, err error) {
	columns := listColumns(b.o, r.route)
	if b.o.Format == config.FormatInflux {
		body, err = appendPoints(nil, r.route, r.rows, arrival, position)
		if err == nil {
			err = transform.CheckRowSize(len(body), r.payloadSize)
		}
		if err != nil {
			return nil, err
		}
		return body, nil
	}
	isArray := b.o.Format != config.FormatNDJSON && r.route.Transform.Each != ""
	for i, row := range r.rows {
		if isArray {
			body = append(body, "[,"[min(i, 1)])
		}
		body = transform.AppendObject(body, columns, row)
		if b.o.Format == config.FormatNDJSON {
			body = append(body, '\n')
		}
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

// decodeUserProperties returns the user properties in props. If a name occurs more than once, its
// first value is used.
func decodeUserProperties(props []byte) map[string]any {
	all := map[string]any{}
	var p mqtt.Properties
	if p.DecodeForward(message.AppendWithoutPath(nil, props)) == nil {
		for key, value := range p.User.All() {
			if _, repeated := all[string(key)]; !repeated {
				all[string(key)] = string(value)
			}
		}
	}
	return all
}
