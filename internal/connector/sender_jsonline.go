package connector

import (
	"encoding/json"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// jsonLine is the JSON form of a message that is passed to a program or in a webhook batch.
type jsonLine struct {
	ID      string    `json:"id"` // unchanged on redelivery
	Topic   string    `json:"topic"`
	Time    time.Time `json:"time"` // when the message was published
	Retain  bool      `json:"retain,omitempty"`
	Payload *string   `json:"payload,omitempty"`        // set if the payload is valid UTF-8
	Bytes   []byte    `json:"payload_base64,omitempty"` // set if the payload is not valid UTF-8
	// User properties as alternating names and values.
	Properties []string `json:"properties,omitempty"`
}

// AppendJSONLine appends m to dst as one line of JSON.
func (ps *partitionSender) AppendJSONLine(dst []byte, m *driver.Outgoing) []byte {
	l := jsonLine{ID: ps.MessageID(m), Topic: string(m.Topic), Time: ps.arrivalDate(m), Retain: m.Retain}
	if utf8.Valid(m.Payload) {
		l.Payload = new(string(m.Payload))
	} else {
		l.Bytes = m.Payload
	}
	var props mqtt.Properties
	if props.DecodeForward(message.AppendWithoutPath(nil, m.Props)) == nil {
		for key, value := range props.User.All() {
			l.Properties = append(l.Properties, string(key), string(value))
		}
	}
	text, _ := json.Marshal(&l) // cannot fail for these field types
	return append(append(dst, text...), '\n')
}
