package connectors

import (
	"bufio"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// waitForRetained waits until the broker at address retains payload on topic.
func waitForRetained(t *testing.T, address, topic, payload string) {
	t.Helper()
	waitUntil(t, fmt.Sprintf("%s retains %q", topic, payload), func() bool {
		c := joined(t, address, "reader")
		defer c.Close()
		c.Subscribe(topic, 0)
		p, err := c.ReadWithin(100 * time.Millisecond)
		return err == nil && string(p.Payload) == payload
	})
}

func (s *site) address() string { return s.node.Addr("mqtt").String() }

// A broker that ties permissions to the client ID gets both directions on one connection, including
// topics that begin with $.
func TestBridgeUsesExactClientID(t *testing.T) {
	for _, once := range []string{"false", "true"} {
		far := mosquitto(t, "acl_file "+writeFile(t, "pattern readwrite $aws/things/%c/#\nuser cloud\ntopic readwrite $aws/#\n", 0o600))
		link, cloud := newShapedLink(t, far), wire.Dial(t, wire.TCP, far, wire.V5, "cloud")
		cloud.Join(wire.Connect{ClientID: "cloud", Clean: true, Username: new("cloud")})
		cloud.Subscribe("$aws/things/+/update", 1)
		s := startSite(t, "url="+process.URL(link.address()), "client_id=pump", "exactly_once="+once, "out=$aws/things/+/update", "in=$aws/things/+/delta")
		s.waitForBothDirections()
		s.publisher.Subscribe("$aws/things/+/delta", 1)
		s.publish("$aws/things/pump/update", "flow")
		cloud.Deliver("$aws/things/pump/update", "flow")
		cloud.Publish(wire.Publish{Topic: "$aws/things/pump/delta", Payload: "stop", QoS: 1})
		s.publisher.Deliver("$aws/things/pump/delta", "stop")
		if n := link.attempts.Load(); n != 1 {
			t.Errorf("the bridge opened %d connections, want 1", n)
		}
	}
}

func (s *site) waitForBothDirections() {
	s.t.Helper()
	waitUntil(s.t, "both directions are up", func() bool {
		d := s.state()
		return d.State == "sending" && len(d.Connections) == 2
	})
}

// Commands arrive on a shared connection while it sends, and none is lost when the link fails.
func TestSharedConnectionSurvivesBadLink(t *testing.T) {
	far := mosquitto(t, "")
	stable := newShapedLink(t, far)
	s := startSite(t, "url="+process.URL(stable.address()), "client_id=site", "out=up", "in=down")
	s.waitForBothDirections()
	here, there, cloud := s.join("here"), joined(t, far, "there"), joined(t, far, "cloud")
	here.Subscribe("down", 1)
	there.Subscribe("up", 1)
	bad := newBadLink(t, far)
	stable.redirect(bad.Addr().String())
	const total = 300
	for i := range total {
		s.publish("up", fmt.Sprint(i))
		cloud.Publish(wire.Publish{Topic: "down", Payload: fmt.Sprint(i), QoS: 1})
	}
	bad.hold()
	inOrder(t, there, "up", 0, total)
	inOrder(t, here, "down", 0, total)
}

// The session of a separate inbound connection is not abandoned when the default changes.
func TestBridgeKeepsExistingInboundSession(t *testing.T) {
	far := mosquitto(t, "")
	link := newShapedLink(t, far)
	settings := []string{"url=" + process.URL(link.address()), "client_id=site", "in=down"}
	s := startSite(t, append(settings, "separate_inbound=true")...)
	s.waitForState("receiving")
	link.setDown(true)
	joined(t, far, "cloud").Publish(wire.Publish{Topic: "down", Payload: "queued", QoS: 1})
	s.reload(farSettings(settings...)...)
	s.publisher.Subscribe("down", 1)
	link.setDown(false)
	s.publisher.Deliver("down", "queued")
}

func TestBridgeObeysConnack(t *testing.T) {
	far := mosquitto(t, "retain_available false\nmax_qos 0")
	there := joined(t, far, "there")
	there.Subscribe("#", 0)
	s := startSite(t, "url="+process.URL(far), "out=lamp", "remote_status_topic=online")
	there.Deliver("online", "1")
	s.publisher.Publish(wire.Publish{Topic: "lamp", Payload: "on", QoS: 1, Retain: true})
	there.Deliver("lamp", "on")
	waitUntil(t, "the message is confirmed", func() bool { return s.state().Sent == 1 })
}

func TestBridgePublishesItsStatus(t *testing.T) {
	far := mosquitto(t, "")
	link := newShapedLink(t, far)
	s := startSite(t, "url="+process.URL(link.address()), "out=data", "status_topic=bridge", "remote_status_topic=sites/7")
	for _, state := range []string{"1", "0", "1"} {
		link.setDown(state == "0")
		waitForRetained(t, s.address(), "bridge", state)
		waitForRetained(t, far, "sites/7", state)
	}
	s.stop()
	waitForRetained(t, far, "sites/7", "0")
}

// Setpoints from during an outage are dropped, while other messages and retained values arrive.
func TestLiveOnlyMessagesAreNotReplayed(t *testing.T) {
	far := mosquitto(t, "")
	link, there := newShapedLink(t, far), joined(t, far, "there")
	there.Subscribe("#", 1)
	link.setDown(true)
	s := startSite(t, "url="+process.URL(link.address()), "out=#", "live_only=set/#", "retained=false")
	s.publish("set/power", "stale")
	for _, mode := range []string{"replaced", "current"} {
		s.publisher.Publish(wire.Publish{Topic: "set/mode", Payload: mode, QoS: 1, Retain: true})
	}
	s.publish("log", "kept")
	before := link.attempts.Load()
	waitUntil(t, "the connector has retried", func() bool { return link.attempts.Load() > before })
	link.setDown(false)
	there.Deliver("set/mode", "current")
	there.Deliver("log", "kept")
	s.publish("set/power", "fresh")
	there.Deliver("set/power", "fresh")
}

// Retained values are fetched again after an outage, and after a change of the prefix.
func TestRetainedStateIsRefreshedAfterOutage(t *testing.T) {
	far := mosquitto(t, "")
	link, remote := newShapedLink(t, far), joined(t, far, "remote")
	for _, topic := range []string{"a/door", "a/window"} {
		remote.Publish(wire.Publish{Topic: topic, Payload: "closed", QoS: 1, Retain: true})
	}
	settings := []string{"url=" + process.URL(link.address()), "in=a/#"}
	s := startSite(t, settings...)
	waitForRetained(t, s.address(), "a/door", "closed")
	waitForRetained(t, s.address(), "a/window", "closed")
	link.setDown(true)
	s.waitForState("waiting")
	remote.Publish(wire.Publish{Topic: "a/door", Payload: "open", Retain: true})
	remote.Ping()
	link.setDown(false)
	waitForRetained(t, s.address(), "a/door", "open")

	s.reload(farSettings(append(settings, "in=a/# -> cottage/#")...)...)
	waitForRetained(t, s.address(), "cottage/window", "closed")
}

func TestUnchangedRetainedMessageIsNotRepeated(t *testing.T) {
	far := mosquitto(t, "")
	link, remote := newShapedLink(t, far), joined(t, far, "remote")
	// At QoS 0, the message is never redelivered.
	remote.Publish(wire.Publish{Topic: "a", Payload: "same", Retain: true})
	remote.Ping()
	s := startSite(t, "url="+process.URL(link.address()), "in=a")
	s.publisher.Subscribe("a", 1)
	s.publisher.Deliver("a", "same")
	link.setDown(true)
	s.waitForState("waiting")
	link.setDown(false)
	s.waitForState("receiving")
	remote.Publish(wire.Publish{Topic: "a", Payload: "next", QoS: 1})
	s.publisher.Deliver("a", "next")
}

func TestRetainedStateIsResent(t *testing.T) {
	far := mosquitto(t, "")
	link := newShapedLink(t, far)
	s := startSite(t, "url="+process.URL(link.address()), "out=a/# -> old/#")
	s.publisher.Publish(wire.Publish{Topic: "a/door", Payload: "open", QoS: 1, Retain: true})
	waitForRetained(t, far, "old/door", "open")
	waitUntil(t, "the backlog is empty", func() bool { return s.state().Waiting == 0 })

	s.reload(farSettings("url="+process.URL(link.address()), "out=a/# -> new/#")...)
	waitForRetained(t, far, "new/door", "open")
	waitUntil(t, "the backlog is empty", func() bool { return s.state().Waiting == 0 })

	empty := mosquitto(t, "") // the remote broker has lost its data
	link.redirect(empty)
	waitForRetained(t, empty, "new/door", "open")
}

func TestInboundTransferOutlastsTimeout(t *testing.T) {
	far := mosquitto(t, "")
	link := newShapedLink(t, far)
	link.rate.Store(400_000)
	s := startSite(t, "url="+process.URL(link.address()), "client_id=site", "in=firmware", "out=ack", "timeout=500ms")
	s.waitForBothDirections()
	listener, image := s.join("device"), randomText(t, 800_000)
	listener.Subscribe("firmware", 1)
	joined(t, far, "cloud").Publish(wire.Publish{Topic: "firmware", Payload: image, QoS: 1})
	s.publish("ack", "its acknowledgement is behind the download")
	listener.Deliver("firmware", image)
}

// strictBroker is a scripted broker with the habits of cloud services, which no broker that the
// tests can install has. It closes the connection on a SUBSCRIBE with more than eight filters or
// with the filter "fatal", and on a PUBLISH to bad/#. It refuses the filter "refused", and ignores
// the first SUBSCRIBE.
type strictBroker struct {
	endpoint
	subscribes int      // guarded by mu
	granted    []string // guarded by mu
}

func startStrictBroker(t *testing.T) (*strictBroker, string) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	b := &strictBroker{endpoint: endpoint{received: map[string][]string{}}}
	var running sync.WaitGroup
	t.Cleanup(func() { ln.Close(); running.Wait() })
	running.Go(func() {
		for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
			running.Go(func() { b.serve(conn) })
		}
	})
	return b, ln.Addr().String()
}

func (b *strictBroker) serve(conn net.Conn) {
	defer conn.Close()
	for r := bufio.NewReader(conn); ; {
		head, body, err := mqtt.ReadPacket(r, 0)
		var p mqtt.Publish
		var s mqtt.Subscribe
		var reply []byte
		switch {
		case err != nil:
			return
		case head.Type == mqtt.CONNECT:
			reply = new(mqtt.Connack).Append(nil, mqtt.V5)
		case head.Type == mqtt.PUBLISH && p.Decode(mqtt.V5, head.Flags, body) == nil:
			if !b.record(string(p.Topic), string(p.Payload)) {
				return
			}
			reply = (&mqtt.Ack{Type: mqtt.PUBACK, PacketID: p.PacketID}).Append(nil, mqtt.V5)
		case head.Type == mqtt.SUBSCRIBE && s.Decode(mqtt.V5, head.Flags, body) == nil:
			var ok bool
			if reply, ok = b.subscribe(&s); !ok {
				return
			}
		}
		_, _ = conn.Write(reply)
	}
}

func (b *strictBroker) subscribe(s *mqtt.Subscribe) (reply []byte, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.subscribes++; b.subscribes == 1 {
		return nil, true
	}
	ack := mqtt.Suback{PacketID: s.PacketID}
	for _, one := range s.Subscriptions {
		switch filter := string(one.Filter); {
		case filter == "fatal" || len(s.Subscriptions) > 8:
			return nil, false
		case filter == "refused":
			ack.Codes = append(ack.Codes, mqtt.NotAuthorized)
		default:
			if ack.Codes = append(ack.Codes, 1); !slices.Contains(b.granted, filter) {
				b.granted = append(b.granted, filter)
			}
		}
	}
	return ack.Append(nil, mqtt.V5), true
}

func TestBadFilterDoesNotStopOthers(t *testing.T) {
	for _, bad := range []string{"refused", "fatal"} {
		t.Run(bad, func(t *testing.T) {
			t.Parallel()
			b, address := startStrictBroker(t)
			filters := strings.Split(bad+" a b c d e f g h i j k", " ")
			s := startSite(t, "url="+process.URL(address), "timeout=500ms", "in="+strings.Join(filters, ","))
			waitUntil(t, "the other filters are granted", func() bool {
				b.mu.Lock()
				defer b.mu.Unlock()
				return len(b.granted) == len(filters)-1
			})
			waitUntil(t, "the error names the filter", func() bool { return strings.Contains(s.state().Error, "subscription to "+bad) })
		})
	}
}

// Messages that end the connection are dead-lettered only once another message has shown that the
// broker works.
func TestFatalMessagesNeedEvidence(t *testing.T) {
	b, address := startStrictBroker(t)
	s := startSite(t, "url="+process.URL(address), "out=#")
	const bad = 5
	for i := range bad {
		s.publish(fmt.Sprintf("bad/%d", i), "unwanted")
	}
	waitUntil(t, "every message has failed several times", func() bool {
		d := s.state()
		return len(d.Connections) == 1 && d.Connections[0].Retries > 6+2*bad
	})
	if d := s.state(); d.SetAside != 0 {
		t.Fatalf("%d messages were dead-lettered while the broker accepted none", d.SetAside)
	}
	s.publishNumbers(10, 2)
	s.expectDelivery(&b.endpoint, bad)
}
