package connector

import (
	"encoding/json"
	"errors"
	"slices"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/config/transform"
	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/sparkplug"
	"github.com/millrace-mq/millrace/internal/protocol/sparkplug/births"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/mqtt"
)

// rowBuilder applies the outbound routes of a connector to messages. Senders and previews both use
// it. It must not be used concurrently.
type rowBuilder struct {
	format   *driver.RowFormat
	routes   []config.ConnectorRoute
	mappings []driver.TopicMapping // parallel to routes
	// Parallel to routes; see driver.Instance.RouteID. Nil if loops are not detected.
	routeIDs  []string
	evaluator transform.Evaluator

	decodesSparkplug bool
	retainsMessages  bool // see driver.Kind
}

func newRowBuilder(o *config.Connector, routes []config.ConnectorRoute) *rowBuilder {
	return &rowBuilder{
		format: driver.RowFormatOf(o), retainsMessages: driver.KindOf(o).RetainsMessages,
		routes: routes, mappings: driver.NewTopicMappings(routes, driver.HasFixedDestinations(o)),
		decodesSparkplug: slices.ContainsFunc(routes, func(r config.ConnectorRoute) bool { return r.DecodesSparkplug() }),
	}
}

// errLoop is the result for a message that matches a local route that it has already passed.
var errLoop = errors.New("the message has already passed this local route")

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
		destination, matches := driver.AppendTopic(nil, b.mappings[i:i+1], name)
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
		if m.Retain && len(m.Payload) == 0 && b.retainsMessages {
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
		if b.format.WritesRows() && !driver.HasColumns(out.route) {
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
	out.destination, _ = driver.AppendTopic(nil, driver.NewTopicMappings([]config.ConnectorRoute{{Filter: r.Filter, Topic: r.Else}}, false), name)
	return out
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
		case isText && !b.format.RequiresJSON:
			payload = string(m.Payload)
		default:
			raw = append([]byte{}, m.Payload...)
		}
		out.rows, out.size = []transform.Row{{payload}}, len(m.Payload)
	}
	topic := m.Topic
	if !b.format.StoresLocalTopic {
		topic = string(out.destination)
	}
	out.size += len(out.rows) * (len(topic) + 128)
	if err := transform.CheckRowSize(out.size, out.payloadSize); err != nil {
		return err
	}
	for i, row := range out.rows {
		out.rows[i] = b.format.DefaultRow(m, topic, row[0], raw)
	}
	return nil
}

// encodeRows returns the rows in the connector's format, which must have an Encode function.
func (b *rowBuilder) encodeRows(r *routedMessage, arrival time.Time, partition int, offset uint64) ([]byte, error) {
	return b.format.Encode(&driver.RoutedRows{
		Route: r.route, Columns: b.format.ListColumns(r.route), Rows: r.rows, PayloadSize: r.payloadSize,
		Arrival: arrival, Partition: partition, Offset: offset,
	})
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
