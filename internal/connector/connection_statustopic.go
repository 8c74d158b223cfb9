package connector

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

// statusTimeout limits the wait for the local broker to acknowledge a status message.
const statusTimeout = 2 * time.Second

// IsPrimary implements driver.Keeper.
func (k *connectionKeeper) IsPrimary() bool { return k.primary }

// AnnounceLocally publishes the state of the connector's primary connection on the local status
// topic, unless that state was the last one published.
func (k *connectionKeeper) AnnounceLocally(up bool) {
	if !k.primary || k.c.Settings.StatusTopic == "" || k.announced != nil && *k.announced == up {
		return
	}
	p := &mqtt.Publish{Topic: []byte(k.c.Settings.StatusTopic), Payload: []byte("0"), QoS: 1, Retain: true}
	if up {
		p.Payload = []byte("1")
	}
	// The connector may be stopping, so its context cannot be used.
	ctx, cancel := context.WithTimeout(context.Background(), statusTimeout)
	defer cancel()
	local, err := client.Dial(ctx, k.c.LocalOptions(".status"))
	if err == nil {
		err = local.Publish(ctx, p)
		_ = local.Close()
	}
	if err != nil {
		k.c.Log.Warn("failed to publish the connector's status", "connector", k.c.Name, "topic", k.c.Settings.StatusTopic, "error", err)
		k.announced = nil
		return
	}
	k.announced = &up
}
