package admin

import (
	"fmt"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/mqtt"
)

// encodeProperties converts the properties to those of a PUBLISH packet. It checks lengths and
// conflicting fields, and leaves validation of the contents to the codec.
func encodeProperties(pro *adminapi.Properties) (*mqtt.Properties, error) {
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
