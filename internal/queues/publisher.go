package queues

import (
	"math"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/protocol/message"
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

// AppendPublisher appends to dst the two user properties that identify the publisher p. It then
// appends props, the encoded properties of the message.
func AppendPublisher(dst []byte, p Publisher, props []byte) []byte {
	// A username from a token or certificate may not be a valid MQTT string.
	if len(p.Username) > math.MaxUint16 || !utf8.ValidString(p.Username) || strings.Contains(p.Username, "\x00") {
		p.Username = ""
	}
	return append(mqtt.UserProperties(dst).Append(propClientID, message.EscapeText(p.ClientID)).Append(propUsername, message.EscapeText(p.Username)), props...)
}

// CutPublisher splits the output of AppendPublisher into the publisher's identity and the message's
// own properties. If props does not identify a publisher, all of props is returned as rest. The
// results alias props. The client ID and username are escaped; see message.UnescapeText.
func CutPublisher(props []byte) (clientID, username, rest []byte) {
	clientID, rest, hasID := cutUserProperty(props, propClientID)
	if username, rest, ok := cutUserProperty(rest, propUsername); hasID && ok {
		return clientID, username, rest
	}
	return nil, nil, props
}

// propArrival is the name of the user property that holds the time at which the broker first
// received a message, in Unix milliseconds. It is prepended to the properties of a message that a
// connector dead-letters. A redrive does not remove it.
const propArrival = "source-time"

// ConnectorGroup is the name of the consumer group that a connector uses in its own queue. In any
// other queue, the connector's group is named ConnectorGroup + "." + the connector's name.
const ConnectorGroup = "connector"

// appendArrival appends the propArrival property if l is a dead letter of a connector and does not
// have that property yet. A Sparkplug B message also gets propPosition.
func (p *Partition) appendArrival(props mqtt.UserProperties, l *partition.DeadLetter) mqtt.UserProperties {
	kind, _, _ := strings.Cut(l.Group, ".")
	if arrival, _ := CutArrival(&l.Message); kind != ConnectorGroup || arrival != 0 {
		return props
	}
	return p.appendPosition(props.Append(propArrival, strconv.FormatInt(p.set.clock.Date(l.Time).UnixMilli(), 10)), l)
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
