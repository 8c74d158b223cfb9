package spec

import (
	"github.com/millrace-mq/millrace/test/support/target"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Sections 4.8 of 3.1.1 and 4.13 of 5.0: errors.
var errorStatements = []statement{
	{v3: "4.8.0-1", v5: "4.13.1-1", says: "A malformed packet or a protocol error closes the connection.", test: protocolErrors, secure: true},
	{v3: "4.8.0-2", says: "A transient error while a packet is processed closes the connection.", test: transientError},
	{v5: "4.13.2-1", says: "The connection is closed after a CONNACK or DISCONNECT with a reason code of 0x80 or above.", test: errorsEnd, secure: true},
}

func protocolErrors(e *env) {
	for _, packet := range [][]byte{
		{0x00, 0x00},
		{wire.CONNACK << 4, 2, 0, 0}, {wire.SUBACK << 4, 3, 0, 1, 0}, {wire.UNSUBACK << 4, 2, 0, 1}, {wire.PINGRESP << 4, 0},
		{wire.PINGREQ << 4, 1, 0},
		{wire.PUBLISH << 4, 0x80, 0x80, 0x80, 0x80, 0x01},
		{wire.PUBLISH << 4, 0},
		{wire.PUBLISH<<4 | 2, 3, 0, 1, 'a'}, // QoS 1 without an identifier
		{wire.PUBACK << 4, 1, 0}, {wire.PUBREC << 4, 0}, {wire.PUBREL<<4 | 2, 1, 0}, {wire.PUBCOMP << 4, 0},
		{wire.SUBSCRIBE<<4 | 2, 0}, {wire.SUBSCRIBE<<4 | 2, 2, 0, 1}, {wire.SUBSCRIBE<<4 | 2, 5, 0, 1, 0, 5, 'a'},
		{wire.UNSUBSCRIBE<<4 | 2, 0}, {wire.UNSUBSCRIBE<<4 | 2, 2, 0, 1},
		wire.Connect{Version: e.version, ClientID: e.id("x")}.Bytes(),
	} {
		c := e.join("c")
		c.Write(packet)
		c.Refused(0x81, 0x82)
	}
	if !e.v5() {
		c := e.join("auth") // packet type 15 is reserved in 3.1.1
		c.Write([]byte{0xf0, 0})
		c.Refused()
		c = e.join("qos") // subscription options above 2 are invalid in 3.1.1
		c.Write(wire.Subscribe(e.version, 1, []wire.Sub{{Filter: "a", Options: 3}}))
		c.Refused()
		c = e.join("bits")
		c.Write(wire.Subscribe(e.version, 1, []wire.Sub{{Filter: "a", Options: 4}}))
		c.Refused()
		c = e.join("ack") // a 3.1.1 acknowledgement has only a packet identifier
		c.Write([]byte{wire.PUBACK << 4, 3, 0, 1, 0})
		c.Refused()
		return
	}
	for _, props := range [][]wire.Prop{
		{wire.Num(wire.ReceiveMaximum, 1)}, // a property of another packet type
		{wire.Num(wire.PayloadFormat, 1), wire.Num(wire.PayloadFormat, 1)},
	} {
		c := e.join("props")
		c.Write(wire.Publish{Topic: e.topic("a"), QoS: 1, ID: 1, Props: props}.Bytes(e.version))
		c.Refused(0x81, 0x82)
	}
	c := e.join("subscribe")
	c.Write(wire.Subscribe(e.version, 1, []wire.Sub{{Filter: "a"}}, wire.Num(wire.SubscriptionID, 0)))
	c.Refused(0x82, 0x81)
}

func errorsEnd(e *env) {
	for _, c := range provoke(e) {
		before := c.Closed() // waits for the connection to close
		for _, p := range before {
			if p.Code < 0x80 {
				e.Errorf("%s: before the end came %v", c.Name, p)
			}
		}
	}
	c := e.dial("connack")
	c.Write(wire.Connect{Version: e.version, ClientID: e.id("c"), Clean: true, Props: []wire.Prop{wire.Text(wire.AuthMethod, "no-such-method")}}.Bytes())
	c.Rejected(0x8C, 0x87)
	// A client's DISCONNECT ends the connection too, whatever its code.
	for _, code := range []byte{0x00, 0x04, 0x80, 0x81, 0x99} {
		c := e.join("c")
		c.Write(wire.Disconnect(e.version, code, wire.Text(wire.ReasonString, "enough")))
		if after := c.Closed(); len(after) > 0 {
			e.Errorf("DISCONNECT %#02x was answered with %v", code, after)
		}
	}
}

// A full durable queue is a transient error: the message cannot be stored now, and MQTT 3.1.1
// cannot report that. The same packet is accepted once the queue has space.
func transientError(e *env) {
	n := target.Start(e, e.backend, "queues.defaults.max_depth=1")
	c := e.dialTo(n, "c")
	c.Join(wire.Connect{ClientID: "c", Clean: true})
	topic := "$queue/full"
	c.Publish(wire.Publish{Topic: topic, Payload: "first", QoS: 1})
	second := wire.Publish{Topic: topic, Payload: "second", QoS: 1, ID: 7}.Bytes(e.version)
	c.Write(second)
	c.Refused()
	s := e.dialTo(n, "s")
	s.Join(wire.Connect{ClientID: "s", Clean: true})
	s.Subscribe(topic, 1)
	s.Deliver(topic, "first")
	for { // poll, because the server does not confirm an acknowledgement
		c = e.dialTo(n, "c")
		c.Join(wire.Connect{ClientID: "c", Clean: true})
		c.Write(second)
		if p, err := c.Answer(); err == nil {
			if p.Type != wire.PUBACK || p.ID != 7 {
				e.Errorf("once there is room the message is answered with %v", p)
			}
			break
		}
	}
	s.Deliver(topic, "second")
}
