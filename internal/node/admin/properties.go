package admin

import (
	"fmt"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/mqtt"
)

// Properties is the JSON form of the MQTT properties of a message or acknowledgement.
type Properties struct {
	PayloadFormat         string   `json:"payload_format,omitempty"` // "utf-8" or empty
	MessageExpiry         *uint32  `json:"message_expiry,omitempty"` // seconds
	ContentType           string   `json:"content_type,omitempty"`
	ResponseTopic         string   `json:"response_topic,omitempty"`
	CorrelationData       string   `json:"correlation_data,omitempty"`
	CorrelationDataBase64 []byte   `json:"correlation_data_base64,omitempty"`
	SubscriptionIDs       []uint32 `json:"subscription_ids,omitempty"`
	ReasonString          string   `json:"reason_string,omitempty"`
	User                  []User   `json:"user,omitempty"` // in order; keys may repeat
}

// User is an MQTT user property.
type User struct {
	Key   string `json:"key"`
	Value string `json:"value"`
}

// PropertiesOf converts MQTT properties to their JSON form. It returns nil if there are none.
func PropertiesOf(p *mqtt.Properties) *Properties {
	if p == nil || p.Has == 0 {
		return nil
	}
	has := p.Has.Contains
	r := new(Properties)
	if has(mqtt.PropPayloadFormat) && p.PayloadFormat == 1 {
		r.PayloadFormat = "utf-8"
	}
	if has(mqtt.PropMessageExpiry) {
		r.MessageExpiry = &p.MessageExpiry
	}
	if has(mqtt.PropContentType) {
		r.ContentType = string(p.ContentType)
	}
	if has(mqtt.PropResponseTopic) {
		r.ResponseTopic = string(p.ResponseTopic)
	}
	if has(mqtt.PropCorrelationData) {
		if utf8.Valid(p.CorrelationData) {
			r.CorrelationData = string(p.CorrelationData)
		} else {
			r.CorrelationDataBase64 = p.CorrelationData
		}
	}
	if has(mqtt.PropSubscriptionID) {
		r.SubscriptionIDs = p.SubscriptionIDs
	}
	if has(mqtt.PropReasonString) {
		r.ReasonString = string(p.ReasonString)
	}
	if has(mqtt.PropUser) {
		for key, value := range p.User.All() {
			r.User = append(r.User, User{string(key), string(value)})
		}
	}
	return r
}

// encode converts the properties to those of a PUBLISH packet. It checks lengths and conflicting
// fields, and leaves validation of the contents to the codec.
func (pro *Properties) encode() (*mqtt.Properties, error) {
	p := new(mqtt.Properties)
	const longest = 65535
	put := func(name string, id mqtt.Property, field *[]byte, value []byte) error {
		if len(value) > longest {
			return fmt.Errorf("%s is longer than %d bytes", name, longest)
		}
		if len(value) > 0 {
			*field, p.Has = value, p.Has.With(id)
		}
		return nil
	}
	switch pro.PayloadFormat {
	case "":
	case "utf-8":
		p.PayloadFormat, p.Has = 1, p.Has.With(mqtt.PropPayloadFormat)
	default:
		return nil, fmt.Errorf("payload_format must be utf-8, not %q", pro.PayloadFormat)
	}
	if pro.MessageExpiry != nil {
		p.MessageExpiry, p.Has = *pro.MessageExpiry, p.Has.With(mqtt.PropMessageExpiry)
	}
	correlation := []byte(pro.CorrelationData)
	switch {
	case pro.SubscriptionIDs != nil || pro.ReasonString != "":
		return nil, fmt.Errorf("subscription_ids and reason_string cannot be set when publishing")
	case len(correlation) == 0:
		correlation = pro.CorrelationDataBase64
	case pro.CorrelationDataBase64 != nil:
		return nil, fmt.Errorf("set only one of correlation_data and correlation_data_base64")
	}
	for _, err := range []error{
		put("content_type", mqtt.PropContentType, &p.ContentType, []byte(pro.ContentType)),
		put("response_topic", mqtt.PropResponseTopic, &p.ResponseTopic, []byte(pro.ResponseTopic)),
		put("correlation_data", mqtt.PropCorrelationData, &p.CorrelationData, correlation),
	} {
		if err != nil {
			return nil, err
		}
	}
	for _, u := range pro.User {
		if len(u.Key) > longest || len(u.Value) > longest {
			return nil, fmt.Errorf("the key or value of a user property is longer than %d bytes", longest)
		}
		p.AddUser(u.Key, u.Value)
	}
	return p, nil
}
