package clients

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/eclipse/paho.golang/packets"
	"github.com/eclipse/paho.golang/paho"
	mqtt3 "github.com/eclipse/paho.mqtt.golang"

	"github.com/millrace-mq/millrace/test/support/wire"
)

// pahoGo3 drives eclipse/paho.mqtt.golang (MQTT 3.1.1) in this process.
type pahoGo3 struct{ transport string }

func (pahoGo3) ready(*testing.T)         {}
func (pahoGo3) speaks(version byte) bool { return version == wire.V311 }

// connect returns a connected client and its underlying connection.
func (g pahoGo3) connect(j job, r *receiver) (mqtt3.Client, net.Conn, error) {
	var below atomic.Pointer[net.Conn]
	o := mqtt3.NewClientOptions()
	if g.transport == "ws" {
		o.AddBroker("ws://" + j.node.WS + wire.Path)
	} else {
		o.AddBroker("tcp://" + j.node.TCP)
	}
	o.SetClientID(j.id).SetProtocolVersion(4).SetCleanSession(!j.keep).SetAutoReconnect(false).SetConnectTimeout(testTimeout)
	o.SetCustomOpenConnectionFn(func(uri *url.URL, o mqtt3.ClientOptions) (nc net.Conn, err error) {
		if g.transport == "ws" {
			nc, err = mqtt3.NewWebsocket(uri.String(), nil, testTimeout, nil, &mqtt3.WebsocketOptions{})
		} else {
			nc, err = net.DialTimeout("tcp", uri.Host, testTimeout)
		}
		below.Store(&nc)
		return nc, err
	})
	if w := j.will; w != nil {
		o.SetBinaryWill(w.topic, []byte(w.payload), byte(w.qos), w.retain == 1)
	}
	if r != nil {
		o.SetAutoAckDisabled(j.rules != nil)
		o.SetDefaultPublishHandler(func(client mqtt3.Client, m mqtt3.Message) {
			r.add(message{topic: m.Topic(), payload: string(m.Payload()), qos: int(m.Qos()), retain: bit(m.Retained())})
			if j.rules != nil && j.rule(string(m.Payload()), nil) != hold {
				m.Ack()
			}
			if j.answer != "" && !strings.HasPrefix(string(m.Payload()), "probe") {
				client.Publish(j.answer, 1, false, "answer to "+string(m.Payload()))
			}
		})
	}
	client := mqtt3.NewClient(o)
	token := client.Connect()
	if !token.WaitTimeout(testTimeout) {
		return nil, nil, fmt.Errorf("paho-go: no CONNACK")
	}
	if token.Error() != nil {
		return nil, nil, token.Error()
	}
	if r != nil {
		r.mu.present = fmt.Sprint(bit(token.(*mqtt3.ConnectToken).SessionPresent()))
	}
	return client, *below.Load(), nil
}

func bit(b bool) int {
	if b {
		return 1
	}
	return 0
}

func (g pahoGo3) publish(t *testing.T, j job, all []message) error {
	client, _, err := g.connect(j, nil)
	if err != nil {
		return err
	}
	defer client.Disconnect(250)
	for _, m := range all {
		token := client.Publish(m.topic, byte(m.qos), m.retain == 1, []byte(m.payload))
		if !token.WaitTimeout(testTimeout) {
			return fmt.Errorf("paho-go: %q is not acknowledged", m.payload)
		}
		if token.Error() != nil {
			return token.Error()
		}
	}
	return nil
}

func (g pahoGo3) subscribe(t *testing.T, j job) *receiver {
	t.Helper()
	r := &receiver{name: "paho-go " + g.transport}
	client, below, err := g.connect(j, r)
	if err != nil {
		t.Fatal(err)
	}
	if token := client.Subscribe(j.filter, byte(j.qos), nil); !token.WaitTimeout(testTimeout) || token.Error() != nil {
		t.Fatalf("paho-go: SUBSCRIBE: %v", token.Error())
	}
	r.stop = func(kill bool) {
		if kill {
			below.Close()
		} else {
			client.Disconnect(250)
		}
	}
	t.Cleanup(func() { client.Disconnect(0) })
	return r
}

// pahoGo5 drives eclipse/paho.golang (MQTT 5.0) in this process.
type pahoGo5 struct{}

func (pahoGo5) ready(*testing.T)         {}
func (pahoGo5) speaks(version byte) bool { return version == wire.V5 }

func (pahoGo5) connect(j job, r *receiver) (*paho.Client, net.Conn, error) {
	nc, err := net.DialTimeout("tcp", j.node.TCP, testTimeout)
	if err != nil {
		return nil, nil, err
	}
	nc = packets.NewThreadSafeConn(nc)
	// With manual acknowledgement enabled and Ack never called, Paho sends no PUBACK. The test
	// writes the PUBACK itself, because Paho has no API to set the reason code.
	config := paho.ClientConfig{Conn: nc, ClientID: j.id, PacketTimeout: testTimeout, EnableManualAcknowledgment: j.rules != nil}
	if r != nil {
		config.OnPublishReceived = []func(paho.PublishReceived) (bool, error){func(p paho.PublishReceived) (bool, error) {
			m := received(p.Packet)
			r.add(m)
			if j.rules != nil {
				settle(nc, p.Packet.PacketID, j.rule(m.payload, m.user))
			}
			if j.answer != "" && !strings.HasPrefix(m.payload, "probe") {
				answer := &paho.Publish{Topic: cmp.Or(p.Packet.Properties.ResponseTopic, j.answer), QoS: 1, Payload: []byte("answer to " + m.payload)}
				answer.Properties = &paho.PublishProperties{CorrelationData: p.Packet.Properties.CorrelationData}
				ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
				defer cancel()
				p.Client.Publish(ctx, answer) // a failure shows up as a missing response
			}
			return true, nil
		}}
	}
	client := paho.NewClient(config)
	connect := &paho.Connect{ClientID: j.id, KeepAlive: 30, CleanStart: !j.keep, Properties: &paho.ConnectProperties{RequestProblemInfo: true}}
	if j.keep {
		expiry := uint32(600)
		connect.Properties.SessionExpiryInterval = &expiry
	}
	if w := j.will; w != nil {
		connect.WillMessage = &paho.WillMessage{Topic: w.topic, Payload: []byte(w.payload), QoS: byte(w.qos), Retain: w.retain == 1}
		connect.WillProperties = &paho.WillProperties{}
	}
	if j.window > 0 {
		window := uint16(j.window)
		connect.Properties.ReceiveMaximum = &window
	}
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	connack, err := client.Connect(ctx, connect)
	if err != nil {
		nc.Close()
		return nil, nil, err
	}
	if r != nil {
		r.mu.Lock()
		r.mu.present = fmt.Sprint(bit(connack.SessionPresent))
		r.mu.Unlock()
	}
	return client, nc, nil
}

// received converts a received PUBLISH to a message.
func received(p *paho.Publish) message {
	m := message{topic: p.Topic, payload: string(p.Payload), qos: int(p.QoS), retain: bit(p.Retain), user: map[string]string{}}
	for _, u := range p.Properties.User {
		m.user[u.Key] = u.Value
	}
	if e := p.Properties.MessageExpiry; e != nil {
		m.expiry = int(*e)
	}
	return m
}

// settle acknowledges a QoS 1 message with a reason code.
func settle(nc net.Conn, id uint16, code int) {
	if code != hold {
		ack := packets.Puback{Properties: &packets.Properties{}, PacketID: id, ReasonCode: byte(code)}
		ack.WriteTo(nc) // fails only on a closed connection, which the test detects
	}
}

func (g pahoGo5) publish(t *testing.T, j job, all []message) error {
	_, err := g.place(t, j, all)
	return err
}

// place publishes messages and returns the user properties of their acknowledgements.
func (g pahoGo5) place(t *testing.T, j job, all []message) (places []map[string]string, err error) {
	client, _, err := g.connect(j, nil)
	if err != nil {
		return nil, err
	}
	defer client.Disconnect(&paho.Disconnect{})
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	for _, m := range all {
		p := &paho.Publish{Topic: m.topic, QoS: byte(m.qos), Retain: m.retain == 1, Payload: []byte(m.payload), Properties: &paho.PublishProperties{}}
		for key, value := range m.user {
			p.Properties.User.Add(key, value)
		}
		if m.expiry > 0 {
			expiry := uint32(m.expiry)
			p.Properties.MessageExpiry = &expiry
		}
		ack, err := client.Publish(ctx, p)
		if err != nil {
			return nil, err
		}
		user := map[string]string{}
		if ack != nil && ack.Properties != nil {
			for _, u := range ack.Properties.User {
				user[u.Key] = u.Value
			}
		}
		places = append(places, user)
	}
	return places, nil
}

func (g pahoGo5) subscribe(t *testing.T, j job) *receiver {
	t.Helper()
	r := &receiver{name: "paho-go5"}
	client, below, err := g.connect(j, r)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	subscribe := &paho.Subscribe{Subscriptions: []paho.SubscribeOptions{{Topic: j.filter, QoS: byte(j.qos)}}, Properties: &paho.SubscribeProperties{}}
	for key, value := range j.user {
		subscribe.Properties.User.Add(key, value)
	}
	if _, err := client.Subscribe(ctx, subscribe); err != nil {
		t.Fatal(err)
	}
	r.stop = func(kill bool) {
		if kill {
			below.Close()
		} else {
			client.Disconnect(&paho.Disconnect{})
		}
	}
	t.Cleanup(func() { below.Close() })
	return r
}
