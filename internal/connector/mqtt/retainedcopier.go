package mqtt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"
)

const (
	// markerTopic is the last filter of each SUBSCRIBE of a copy. Mosquitto 2.0 sends the retained
	// messages in the order of the filters, and once it has dropped one, it drops all the rest. So
	// the message on this topic arrives only if the others have. Other brokers, including
	// Mosquitto 2.1, can leave gaps. The payload of Mosquitto 2.0 begins with markerPrefix.
	markerTopic, markerPrefix = "$SYS/broker/version", "mosquitto version 2.0."
	// maxRouteReads is how often a copy reads a route whose marker does not arrive.
	maxRouteReads = 5
	// maxCopyBuffer limits the bytes that a copy has received but not published. At the limit, it
	// stops reading to publish them. The remote broker may then drop the rest, which the next read
	// of the route recovers.
	maxCopyBuffer = 32 << 20
	// copyBufferOverhead is the number of bytes that a buffered message needs besides its body.
	copyBufferOverhead = 64
)

// retainedCopier makes one copy of the remote retained messages, at QoS 0. The remote broker drops
// messages if the connection falls behind. So the copier reads one route at a time, and buffers the
// route's messages instead of waiting for the local broker. One goroutine uses it.
type retainedCopier struct {
	b              *inboundBridge
	onLocalFailure func(error)

	conn        *brokerConnection
	subscribes  uint64          // number of SUBSCRIBE packets sent
	topics      map[uint64]bool // hashes of the topics that have been buffered
	buffer      []bufferedPublish
	bufferBytes int

	hasMarker  bool     // the remote broker sends the marker, so a read can be verified
	incomplete []string // filters whose marker has not arrived
	copied     int      // number of messages published
}

// bufferedPublish is an encoded PUBLISH packet, which is smaller than a decoded one.
type bufferedPublish struct {
	flags byte
	body  []byte
}

var errMarkerRefused = errors.New("the subscription to " + markerTopic + " failed")

// run makes the copy.
func (c *retainedCopier) run(ctx context.Context) error {
	err := c.connectAndCopy(ctx, true)
	if errors.Is(err, errMarkerRefused) && ctx.Err() == nil {
		// Some brokers close the connection if a subscription is not authorized.
		err = c.connectAndCopy(ctx, false)
	}
	return err
}

// connectAndCopy copies the routes that the bridge has been granted. If wantsMarker is true, it
// first checks whether the remote broker sends the marker.
func (c *retainedCopier) connectAndCopy(ctx context.Context, wantsMarker bool) error {
	conn, err := c.b.dialCopier(ctx)
	if err != nil {
		return err
	}
	over := make(chan struct{})
	defer close(over)
	go conn.flushLoop(over) // exits when this function returns
	defer conn.disconnect()
	defer context.AfterFunc(ctx, conn.disconnect)()
	c.conn = conn
	c.b.handling.Lock()
	c.b.retainedCopy.isCopying = true
	c.b.handling.Unlock()
	if wantsMarker {
		if c.hasMarker, err = c.read(ctx, markerTopic); err != nil {
			return errMarkerRefused
		}
	}
	for _, filter := range c.b.grantedFilters() {
		if err := c.copyRoute(ctx, filter); err != nil {
			return err
		}
	}
	return nil
}

// grantedFilters returns the filters of the routes that the remote broker has accepted.
func (b *inboundBridge) grantedFilters() (filters []string) {
	s := &b.subscriptions
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, route := range b.c.In {
		if s.routes[i].granted {
			filters = append(filters, route.Filter)
		}
	}
	return filters
}

// copyRoute copies the retained messages of one filter.
func (c *retainedCopier) copyRoute(ctx context.Context, filter string) error {
	if !c.hasMarker {
		_, err := c.read(ctx, filter)
		return err
	}
	for range maxRouteReads {
		if isComplete, err := c.read(ctx, filter, markerTopic); isComplete || err != nil {
			return err
		}
	}
	c.incomplete = append(c.incomplete, filter)
	return nil
}

// read subscribes to the filters, and publishes the retained messages that the bridge has missed.
// It reports whether the marker has ended them. Otherwise it ends at a pause, and a PINGRESP shows
// that the pause is not the link's.
func (c *retainedCopier) read(ctx context.Context, filters ...string) (isComplete bool, err error) {
	conn, pause := c.conn, 2*c.b.c.CheckInterval()
	defer c.publishBuffer(ctx)
	var paused atomic.Bool
	idle := time.AfterFunc(pause, func() {
		paused.Store(true)
		conn.bufferControl(new(mqtt.Pingreq))
		conn.requestFlush()
	})
	defer idle.Stop()
	markers, isAnswered, since := c.subscribe(filters), false, time.Now()
	for body := []byte(nil); err == nil; {
		var head mqtt.Header
		var p mqtt.Publish
		head, body, err = conn.readPacket(body)
		switch {
		case err != nil:
		case head.Type == mqtt.PINGRESP && paused.Load() && isAnswered:
			return false, nil
		case head.Type == mqtt.PINGRESP && !isAnswered && time.Since(since) > c.b.c.Settings.Timeout:
			err = errors.New("the remote broker did not acknowledge a subscription")
		case head.Type == mqtt.SUBACK:
			isAnswered = true
			paused.Store(false)
			idle.Reset(pause)
			err = checkCopierSuback(conn, head, body)
		case head.Type != mqtt.PUBLISH:
			err = conn.handleControlPacket(head, body)
		case p.Decode(conn.version, head.Flags, body) == nil && p.Retain && p.QoS == 0:
			idle.Stop() // the local broker may be slow
			c.add(ctx, p.Topic, head.Flags, body)
			if isAnswered && markers > 0 && isMarker(&p) {
				markers--
				if markers == 0 {
					return true, nil
				}
			}
			paused.Store(false)
			idle.Reset(pause)
		}
	}
	return false, err
}

func isMarker(p *mqtt.Publish) bool {
	return string(p.Topic) == markerTopic && bytes.HasPrefix(p.Payload, []byte(markerPrefix))
}

// subscribe sends one SUBSCRIBE. It returns how often the marker arrives if nothing is dropped,
// because a route can match markerTopic too.
func (c *retainedCopier) subscribe(filters []string) (markers int) {
	c.subscribes++
	s := &mqtt.Subscribe{PacketID: packetID(c.subscribes)}
	for _, filter := range filters {
		s.Subscriptions = append(s.Subscriptions, mqtt.Subscription{Filter: []byte(filter)})
		if filters[len(filters)-1] == markerTopic && topic.Match([]byte(filter), []byte(markerTopic)) {
			markers++
		}
	}
	c.conn.bufferControl(s)
	c.conn.requestFlush()
	return markers
}

func checkCopierSuback(conn *brokerConnection, head mqtt.Header, body []byte) error {
	var ack mqtt.Suback
	err := ack.Decode(conn.version, head.Flags, body)
	if err == nil && len(ack.Codes) > 0 && ack.Codes[0].IsError() {
		return fmt.Errorf("the remote broker rejected a subscription: %w", &client.PublishError{Code: ack.Codes[0]})
	}
	return err
}

// add buffers a copy of a packet, unless its topic has been buffered before. The bridge's own
// connection receives any later value.
func (c *retainedCopier) add(ctx context.Context, name []byte, flags byte, body []byte) {
	hash := maphash.Bytes(hashSeed, name)
	if c.topics[hash] {
		return
	}
	if len(c.topics) < maxObservedTopics {
		c.topics[hash] = true
	}
	c.buffer = append(c.buffer, bufferedPublish{flags, bytes.Clone(body)})
	c.bufferBytes += len(body) + copyBufferOverhead
	if c.bufferBytes >= maxCopyBuffer {
		c.publishBuffer(ctx)
	}
}

// publishBuffer publishes the buffered messages that the bridge has missed, and empties the buffer.
func (c *retainedCopier) publishBuffer(ctx context.Context) {
	for _, m := range c.buffer {
		var p mqtt.Publish
		if p.Decode(c.conn.version, m.flags, m.body) == nil && c.b.publishIfMissed(ctx, &p, c.onLocalFailure) {
			c.copied++
		}
	}
	c.buffer, c.bufferBytes = nil, 0
}
