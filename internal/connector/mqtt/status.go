package mqtt

import (
	"context"
	"errors"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// dialAndAnnounce connects to the remote broker. On the connector's primary connection, it
// publishes "1" on the local and remote status topics, and registers a will that publishes "0" on
// the remote status topic.
func (c *connector) dialAndAnnounce(ctx context.Context, k driver.Keeper, o *client.Options) (*brokerConnection, error) {
	name := []byte(c.Settings.RemoteStatusTopic)
	if k.IsPrimary() && len(name) > 0 {
		o.Will = &mqtt.Will{Topic: name, Payload: []byte("0"), QoS: 1, Retain: true}
	}
	conn, err := c.dial(ctx, o)
	for range 2 { // each CONNACK reports only one unsupported feature of the will
		refused, ok := errors.AsType[*client.ConnectRefusedError](err)
		switch {
		case !ok || o.Will == nil:
			continue
		case refused.Connack.Code == mqtt.RetainNotSupported:
			o.Will.Retain = false
		case refused.Connack.Code == mqtt.QoSNotSupported:
			o.Will.QoS = 0
		default:
			continue
		}
		conn, err = c.dial(ctx, o)
	}
	if err != nil {
		return nil, err
	}
	if o.Will != nil {
		conn.buf = mqtt.AppendPublish(conn.buf, conn.version, mqtt.PublishHead{Retain: conn.retain, Expiry: -1}, name, nil, []byte("1"))
		_ = conn.flush() // the reader detects a broken connection
	}
	k.AnnounceLocally(true)
	return conn, nil
}
