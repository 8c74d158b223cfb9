package connector

import (
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// statusTimeout limits the wait for the local broker to acknowledge a status message.
const statusTimeout = 2 * time.Second

// dialAndAnnounce connects to the remote broker. On the connector's primary connection, it
// publishes "1" on the local and remote status topics, and registers a will that publishes "0" on
// the remote status topic.
func (k *connectionKeeper) dialAndAnnounce(ctx context.Context, o *client.Options) (*brokerConnection, error) {
	name := []byte(k.c.o.RemoteStatusTopic)
	if k.primary && len(name) > 0 {
		o.Will = &mqtt.Will{Topic: name, Payload: []byte("0"), QoS: 1, Retain: true}
	}
	conn, err := k.c.dial(ctx, o)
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
		conn, err = k.c.dial(ctx, o)
	}
	if err != nil {
		return nil, err
	}
	if o.Will != nil {
		conn.buf = mqtt.AppendPublish(conn.buf, conn.version, mqtt.PublishHead{Retain: conn.retain, Expiry: -1}, name, nil, []byte("1"))
		_ = conn.flush() // the reader detects a broken connection
	}
	k.announceLocally(true)
	return conn, nil
}

// announceLocally publishes the state of the connector's primary connection on the local status
// topic, unless that state was the last one published.
func (k *connectionKeeper) announceLocally(up bool) {
	if !k.primary || k.c.o.StatusTopic == "" || k.announced != nil && *k.announced == up {
		return
	}
	p := &mqtt.Publish{Topic: []byte(k.c.o.StatusTopic), Payload: []byte("0"), QoS: 1, Retain: true}
	if up {
		p.Payload = []byte("1")
	}
	// The connector may be stopping, so its context cannot be used.
	ctx, cancel := context.WithTimeout(context.Background(), statusTimeout)
	defer cancel()
	local, err := client.Dial(ctx, k.c.localOptions(statusSuffix))
	if err == nil {
		err = local.Publish(ctx, p)
		_ = local.Close()
	}
	if err != nil {
		k.c.set.o.Log.Warn("failed to publish the connector's status", "connector", k.c.Name, "topic", k.c.o.StatusTopic, "error", err)
		k.announced = nil
		return
	}
	k.announced = &up
}
