package queues

import (
	"math"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/mqtt"
)

// Publisher identifies the client that published a message. An unknown field is empty.
type Publisher struct{ ClientID, Username string }

// In a queue with the record_publisher setting, each message begins with these two user properties.
// Properties of the same names that the client sent come after them.
const (
	propClientID = "publisher-client-id"
	propUsername = "publisher-username"
)

// AppendPublisher appends the properties that record p to dst, followed by the encoded properties
// of the message.
func AppendPublisher(dst []byte, p Publisher, props []byte) []byte {
	// A username from a token or certificate may not be a valid MQTT string.
	if len(p.Username) > math.MaxUint16 || !utf8.ValidString(p.Username) || strings.Contains(p.Username, "\x00") {
		p.Username = ""
	}
	return append(mqtt.UserProperties(dst).Append(propClientID, p.ClientID).Append(propUsername, p.Username), props...)
}

// CutPublisher splits the properties that AppendPublisher wrote. If they do not record a publisher,
// rest is all of props. The results alias props.
func CutPublisher(props []byte) (clientID, username, rest []byte) {
	clientID, rest, hasID := cutUserProperty(props, propClientID)
	if username, rest, ok := cutUserProperty(rest, propUsername); hasID && ok {
		return clientID, username, rest
	}
	return nil, nil, props
}

// propArrival holds the time at which the broker first received a message, in Unix milliseconds. It
// is prepended to the properties of a connector's dead letter, and stays there during a redrive.
const propArrival = "source-time"

// ConnectorGroup is the consumer group of a connector in its own queue. In other queues, the name
// of its group is ConnectorGroup, a period and the name of the connector.
const ConnectorGroup = "connector"

// appendArrival appends propArrival for a dead letter of a connector, unless it already has one.
func (p *Partition) appendArrival(props mqtt.UserProperties, l *partition.DeadLetter) mqtt.UserProperties {
	kind, _, _ := strings.Cut(l.Group, ".")
	if arrival, _ := CutArrival(&l.Message); kind != ConnectorGroup || arrival != 0 {
		return props
	}
	return props.Append(propArrival, strconv.FormatInt(p.set.clock.Date(l.Time).UnixMilli(), 10))
}

// CutArrival returns the date at which a redriven message first arrived, in Unix milliseconds, and
// its remaining properties. For other messages it returns 0 and all properties.
func CutArrival(m *partition.Message) (date int64, props []byte) {
	if value, rest, ok := cutUserProperty(m.Props, propArrival); ok && len(m.Group) > 0 {
		if date, err := strconv.ParseInt(string(value), 10, 64); err == nil {
			return date, rest
		}
	}
	return 0, m.Props
}
