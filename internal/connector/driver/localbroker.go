package driver

import (
	"context"
	"fmt"
	"math"
	"net"
	"strings"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// LocalOptions returns the options for an in-process connection to the local broker. Its client ID
// has the given suffix after the connector's name, which contains no dot.
func (c *Instance) LocalOptions(suffix string) client.Options {
	return client.Options{
		URL: "mqtt://this", ClientID: "connector/" + c.Name + suffix, CleanStart: true, Version: mqtt.V5, Timeout: c.Settings.Timeout,
		Dial: func(context.Context, string, string) (net.Conn, error) { return c.Enter(c.Name) },
	}
}

// InboundOptions is like LocalOptions, for a connection that imports messages. Its session never
// expires.
func (c *Instance) InboundOptions(suffix string, cleanStart bool) client.Options {
	o := c.LocalOptions(suffix)
	o.CleanStart = cleanStart
	o.Properties.SessionExpiry, o.Properties.Has = math.MaxUint32, o.Properties.Has.With(mqtt.PropSessionExpiry)
	c.AddIdentity(&o)
	return o
}

// AddIdentity adds a user property to CONNECT that marks the client as a connector and identifies
// the local broker.
func (c *Instance) AddIdentity(o *client.Options) {
	o.Properties.User = o.Properties.User.Append(session.IdentityProperty, c.Self())
	o.Properties.Has = o.Properties.Has.With(mqtt.PropUser)
}

// IsPermanentRejection reports whether code means that the local broker would reject the same
// message again.
func IsPermanentRejection(code mqtt.ReasonCode) bool {
	switch code {
	case mqtt.TopicNameInvalid, mqtt.PayloadFormatInvalid, mqtt.NotAuthorized, mqtt.PacketTooLarge, mqtt.RetainNotSupported, mqtt.QoSNotSupported:
		return true
	}
	return false
}

// CheckLocalTopic returns an error if a publisher's levels or a record's key take a message out of
// the namespace of its route. The parameters are those of tenant.CheckSubstitution.
func CheckLocalTopic(pattern, source, result string) error {
	if strings.HasPrefix(result, "$") && pattern[0] != '$' {
		return fmt.Errorf("the route maps the message to the topic %.100q, but a wildcard cannot produce a topic that begins with $", result)
	}
	return tenant.CheckSubstitution(pattern, source, result)
}
