package broker

import (
	"bytes"
	"encoding/json"
	"net"
	"runtime"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/logging"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/topic"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// sysTree publishes the broker's statistics under $SYS/broker, using the same topics as Mosquitto.
// Unchanged values are not republished.
type sysTree struct {
	b     *Broker
	since time.Time
	last  map[string]string
	// loads holds the 1, 5 and 15 minute moving averages of each rate.
	loads  map[string]*[3]float64
	before map[string]float64
}

func newSysTree(b *Broker) *sysTree {
	return &sysTree{b: b, since: time.Now(), last: map[string]string{}, loads: map[string]*[3]float64{}, before: map[string]float64{}}
}

// run publishes the statistics once per interval until stop is closed.
func (s *sysTree) run(interval time.Duration, stop <-chan struct{}) {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		s.publish(interval)
		select {
		case <-stop:
			return
		case <-tick.C:
		}
	}
}

func (s *sysTree) publish(interval time.Duration) {
	values := s.values()
	s.addRates(values, interval)
	s.b.poller.Turn(func(t *netpoll.Turn) {
		w := s.b.worker(t)
		for name, v := range values {
			if s.last[name] == v {
				continue
			}
			s.last[name] = v
			m := &message.Message{Topic: []byte("$SYS/broker/" + name), Payload: []byte(v), Retain: true}
			_, _ = w.Begin(m).publish() // if the retained store is full, the old value stays
		}
	})
}

func (s *sysTree) values() map[string]string {
	b := s.b
	v := map[string]string{
		"version": "millrace version " + b.o.Version,
		"node":    b.o.Node,
		"uptime":  strconv.FormatInt(int64(time.Since(s.since).Seconds()), 10) + " seconds",
	}
	set := func(name string, n uint64) { v[name] = strconv.FormatUint(n, 10) }
	total, connected := uint64(b.clients.count()), uint64(max(0, b.connected.Load()))
	set("clients/total", total)
	set("clients/connected", connected)
	set("clients/active", connected)
	set("clients/disconnected", total-min(total, connected))
	set("clients/inactive", total-min(total, connected))
	set("clients/expired", b.Count(SessionsExpired))
	s.updateMaximum(v, "clients/maximum", connected)
	set("subscriptions/count", uint64(b.router.Counts().Subscriptions))
	set("retained messages/count", uint64(b.retained.Len()))
	set("store/messages/count", uint64(b.retained.Len()))
	set("store/messages/bytes", uint64(b.retained.Bytes()))
	set("messages/received", b.Count(PacketsReceived))
	set("messages/sent", b.Count(PacketsSent))
	set("bytes/received", b.Count(BytesReceived))
	set("bytes/sent", b.Count(BytesSent))
	set("publish/messages/received", b.Count(PublishReceived0)+b.Count(PublishReceived1)+b.Count(PublishReceived2))
	set("publish/messages/sent", b.Count(PublishSent0)+b.Count(PublishSent1)+b.Count(PublishSent2))
	set("publish/messages/dropped", b.drops.Total())
	set("publish/bytes/received", b.Count(PublishBytesReceived))
	set("publish/bytes/sent", b.Count(PublishBytesSent))
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	set("heap/current size", m.HeapAlloc)
	s.updateMaximum(v, "heap/maximum size", m.HeapAlloc)
	return v
}

func (s *sysTree) updateMaximum(v map[string]string, name string, n uint64) {
	s.before[name] = max(s.before[name], float64(n))
	v[name] = strconv.FormatUint(uint64(s.before[name]), 10)
}

// addRates adds the load/... topics to v. They are per-minute rates averaged over 1, 5 and 15
// minutes.
func (s *sysTree) addRates(v map[string]string, interval time.Duration) {
	b := s.b
	for name, total := range map[string]uint64{
		"messages/received": b.Count(PacketsReceived),
		"messages/sent":     b.Count(PacketsSent),
		"publish/received":  b.Count(PublishReceived0) + b.Count(PublishReceived1) + b.Count(PublishReceived2),
		"publish/sent":      b.Count(PublishSent0) + b.Count(PublishSent1) + b.Count(PublishSent2),
		"publish/dropped":   b.drops.Total(),
		"bytes/received":    b.Count(BytesReceived),
		"bytes/sent":        b.Count(BytesSent),
		"sockets":           b.Count(ConnectsAccepted) + b.Count(ConnectsRefused),
		"connections":       b.Count(ConnectsAccepted),
	} {
		avg := s.loads[name]
		if avg == nil {
			avg = new([3]float64)
			s.loads[name] = avg
		}
		perMinute := (float64(total) - s.before["load/"+name]) * 60 / interval.Seconds()
		s.before["load/"+name] = float64(total)
		for i, minutes := range [3]float64{1, 5, 15} {
			weight := min(1, interval.Minutes()/minutes)
			avg[i] += (perMinute - avg[i]) * weight
			v["load/"+name+"/"+strconv.Itoa(int(minutes))+"min"] = strconv.FormatFloat(avg[i], 'f', 2, 64)
		}
	}
}

// ConnectionEvent describes a client's connect or disconnect for Options.OnConnectionEvent.
type ConnectionEvent struct {
	Time                     time.Time
	ClientID, User, Listener string
	Remote                   net.Addr // nil if the address is no longer known
	Version                  mqtt.Version
	Connected                bool                    // false for a disconnect
	Resumed                  bool                    // whether a connect resumed a session
	Cause                    session.DisconnectCause // the cause of a disconnect
}

// reportConnection completes e and passes it to Options.OnConnectionEvent. The caller must hold the
// client's mutex, which orders the events of successive connections.
func (c *Connection) reportConnection(w *Worker, client *Client, e ConnectionEvent) {
	report := c.b.o.OnConnectionEvent
	if report == nil {
		return
	}
	e.Time, e.ClientID, e.User = c.b.clock.Date(w.turn.Now()), client.id(), client.user()
	e.Listener, e.Remote, e.Version = c.listener, c.conn.RemoteAddr(), c.version
	if who := client.readRare().identity; e.Remote == nil && who != nil {
		e.Remote = who.Remote
	}
	report(e)
}

// Client connects and disconnects are published to $SYS/broker/clients/<client
// identifier>/connected and /disconnected. An event is encoded only if its topic has a subscriber.

// clientEvent is the payload that announces a client's connect or disconnect.
type clientEvent struct {
	Client string `json:"client"`
	User   string `json:"user,omitempty"`
	// Address may be empty when an anonymous client has lost its connection, because the address is
	// then no longer available.
	Address  string `json:"address,omitempty"`
	Listener string `json:"listener"`
	Node     string `json:"node,omitempty"`
	Time     string `json:"time"`
	Protocol string `json:"protocol,omitempty"`
	Resumed  *bool  `json:"resumed,omitempty"` // whether an existing session was resumed
	Reason   string `json:"reason,omitempty"`  // cause of the disconnect
}

// publishConnectedEvent publishes the client's "connected" event if it has subscribers.
func (c *Connection) publishConnectedEvent(w *Worker, client *Client, resumed bool) {
	if name := c.subscribedEventTopic(w, client, "/connected"); name != nil {
		c.publishClientEvent(w, client, name, client.readRare().identity, &clientEvent{Protocol: c.version.String(), Resumed: new(resumed)})
	}
}

// publishDisconnectedEvent publishes the client's "disconnected" event if the event has
// subscribers. The who parameter is the identity that the client authenticated as.
func (c *Connection) publishDisconnectedEvent(w *Worker, client *Client, who *ClientIdentity, why session.DisconnectCause) {
	if name := c.subscribedEventTopic(w, client, "/disconnected"); name != nil {
		c.publishClientEvent(w, client, name, who, &clientEvent{Reason: why.String()})
	}
}

// subscribedEventTopic returns the topic for a client event, or nil if the topic has no subscribers
// or $SYS is disabled. It runs for every CONNECT, so it does not allocate when it returns nil. Such
// allocations would raise the memory use per idle client by a third until the next garbage
// collection.
func (c *Connection) subscribedEventTopic(w *Worker, client *Client, what string) []byte {
	if c.b.o.SysInterval == 0 {
		return nil
	}
	e := &w.events
	e.name = append(message.AppendTopicLevel(append(e.name[:0], "$SYS/broker/clients/"...), client.id()), what...)
	if len(e.name) > topic.MaxLength {
		return nil
	}
	w.b.router.Match(e.name, &e.to)
	heard := len(e.to.Sets)+len(e.to.Groups) > 0
	e.to.Reset()
	if !heard {
		return nil
	}
	return bytes.Clone(e.name)
}

// eventSubscriberScratch is scratch space for finding the subscribers of client events.
type eventSubscriberScratch struct {
	name  []byte
	to    topic.Matches[subscription]
	probe message.Message // scratch message for checking whether a queue captures the topic
}

func (c *Connection) publishClientEvent(w *Worker, client *Client, name []byte, who *ClientIdentity, e *clientEvent) {
	e.Client, e.Listener, e.Node = client.id(), c.listener, c.b.o.Node
	at := c.conn.RemoteAddr()
	if at == nil && who != nil {
		at = who.Remote
	}
	if at != nil {
		e.Address = at.String()
	}
	e.Time = c.b.clock.Date(w.turn.Now()).UTC().Format(time.RFC3339Nano)
	if who != nil {
		e.User = logging.Masked(who.User)
	}
	text, err := json.Marshal(e)
	if err != nil {
		panic(err) // cannot happen: the event holds only strings and a bool
	}
	// Only retained messages can fail to publish, and this one is not retained.
	_, _ = w.Begin(&message.Message{Topic: name, Payload: text, QoS: 1}).publish()
}
