package session_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// TestScenarios runs the transcripts in testdata/scenarios. In each step, the action of the client
// or network is above the separator line and the server's expected output is below it. To
// regenerate the expected output, run `go test ./internal/protocol/session -run Scenarios
// -rewrite`.
//
//	connect [version=3.1.1] [clean] [expiry=S] [receive=N] [will=TOPIC delay=S]
//	                                     send CONNECT; the default version is 5.0
//	message [qos=N] [expiry=S] TEXT...   deliver messages to a QoS 2 subscription
//	puback|pubrec|pubcomp ID             send an acknowledgement
//	publish [qos=N] [id=ID] TEXT         send PUBLISH; it is stored immediately
//	pubrel ID                            send PUBREL
//	disconnect | lose                    close with or without DISCONNECT
//	wait S                               advance the clock by S seconds
func TestScenarios(t *testing.T) {
	datadriven.Walk(t, "testdata/scenarios", func(t *testing.T, path string) {
		limits := session.DefaultLimits()
		s := scenario{limits: &limits, now: 1_000_000, Session: new(session.New(&limits, "meter"))}
		datadriven.RunTest(t, path, s.run)
	})
}

type scenario struct {
	*session.Session
	limits *session.Limits
	now    int64
	out    strings.Builder
}

func (s *scenario) printLine(format string, args ...any) { fmt.Fprintf(&s.out, format+"\n", args...) }

func (s *scenario) run(t *testing.T, d *datadriven.TestData) string {
	s.out.Reset()
	var word string
	for _, a := range d.CmdArgs {
		if a.Vals == nil {
			word = a.Key
		}
	}
	var n int
	fmt.Sscan(word, &n)
	id := uint16(n)
	switch d.Cmd {
	case "connect":
		s.connect(t, d)
	case "message":
		s.message(t, d)
	case "puback":
		s.settle(s.Puback(id, mqtt.Success))
	case "pubrec":
		pubrel, settled, err := s.Pubrec(id, mqtt.Success)
		if pubrel.Send {
			s.printLine("PUBREL %d, %v", id, pubrel.Code)
		}
		s.settle(settled, err)
	case "pubcomp":
		s.settle(s.Pubcomp(id, mqtt.Success))
	case "publish":
		s.publish(t, d, word)
	case "pubrel":
		s.printLine("PUBCOMP %d, %v", id, s.Pubrel(id))
	case "disconnect":
		if err := s.Disconnect(&mqtt.Disconnect{}); err != nil {
			s.printLine("DISCONNECT, %v", err)
		}
		s.close(session.ClientDisconnected)
	case "lose":
		s.close(session.Lost)
	case "wait":
		s.now += int64(n) * 1000
		if due, ok := s.Due(); ok && due <= s.now {
			will, ends := s.Expire(s.now)
			s.ended(will, ends)
		}
	default:
		d.Fatalf(t, "unknown command %q", d.Cmd)
	}
	return s.out.String()
}

func (s *scenario) connect(t *testing.T, d *datadriven.TestData) {
	c := &mqtt.Connect{Version: mqtt.V5, ClientID: []byte("meter"), CleanStart: d.HasArg("clean")}
	if d.HasArg("version") {
		c.Version = mqtt.V311
	}
	number := func(key string, to *uint32, property mqtt.Property, of *mqtt.Properties) {
		if d.MaybeScanArgs(t, key, to) {
			of.Has = of.Has.With(property)
		}
	}
	var receive uint32
	number("expiry", &c.Properties.SessionExpiry, mqtt.PropSessionExpiry, &c.Properties)
	number("receive", &receive, mqtt.PropReceiveMaximum, &c.Properties)
	c.Properties.ReceiveMaximum = uint16(receive)
	var will string
	if c.HasWill = d.MaybeScanArgs(t, "will", &will); c.HasWill {
		c.Will.Topic = []byte(will)
		number("delay", &c.Will.Properties.WillDelay, mqtt.PropWillDelay, &c.Will.Properties)
	}
	resumed := !c.CleanStart && !s.Ended(s.now)
	if !resumed {
		s.End()
		s.Session = new(session.New(s.limits, "meter"))
	}
	accept, err := s.Connect(s.now, c, resumed)
	if err != nil {
		s.printLine("CONNACK, %v", err)
		return
	}
	s.printLine("CONNACK, session present %v", accept.SessionPresent)
	s.next()
}

// next sends all packets that Next returns.
func (s *scenario) next() {
	for {
		d, m, ok := s.Next(s.now)
		if !ok {
			return
		}
		s.send(d, m)
	}
}

func (s *scenario) send(d session.Delivery, m *message.Message) {
	switch d.Verdict {
	case session.Send:
		text := fmt.Sprintf("PUBLISH %s", m.Payload)
		if d.QoS > 0 {
			text += fmt.Sprintf(", QoS %d, id %d", d.QoS, d.PacketID)
		}
		if d.Dup {
			text += ", dup"
		}
		if d.Expiry >= 0 {
			text += fmt.Sprintf(", expires in %d s", d.Expiry)
		}
		s.printLine("%s", text)
	case session.SendPubrel:
		s.printLine("PUBREL %d", d.PacketID)
	case session.Queued:
		s.printLine("%s waits", m.Payload)
	case session.Dropped:
		what := "queued message"
		if m != nil {
			what = string(m.Payload)
		}
		s.printLine("%s is dropped: %v", what, d.Reason)
	}
}

func (s *scenario) message(t *testing.T, d *datadriven.TestData) {
	qos, expiry := 1, int64(0)
	d.MaybeScanArgs(t, "qos", &qos)
	d.MaybeScanArgs(t, "expiry", &expiry)
	for _, a := range d.CmdArgs {
		if a.Vals != nil {
			continue
		}
		m := &message.Message{Topic: []byte("t"), Payload: []byte(a.Key), QoS: byte(qos)}
		if expiry > 0 {
			m.Expires = s.now + expiry*1000
		}
		s.send(s.Deliver(s.now, m, &session.SubOptions{QoS: 2}, true), m)
		m.Return()
	}
}

func (s *scenario) settle(settled session.SettledDelivery, err error) {
	if err != nil {
		s.printLine("DISCONNECT, %v", err)
		return
	}
	s.next()
}

func (s *scenario) publish(t *testing.T, d *datadriven.TestData, text string) {
	p := &mqtt.Publish{Topic: []byte("t"), Payload: []byte(text)}
	var qos, id uint64
	d.MaybeScanArgs(t, "qos", &qos)
	d.MaybeScanArgs(t, "id", &id)
	p.QoS, p.PacketID = byte(qos), uint16(id)
	in, err := s.Publish(p)
	switch {
	case err != nil:
		s.printLine("DISCONNECT, %v", err)
		return
	case !in.Duplicate:
		s.printLine("%s goes to its subscribers", text)
	}
	if p.QoS > 0 {
		s.Acknowledge(in.Ticket, session.PublishAck{}, func(kind mqtt.Type, id uint16, a session.PublishAck) { s.printLine("%v %d, %v", kind, id, a.Code) })
	}
}

func (s *scenario) close(cause session.DisconnectCause) {
	end := s.Close(s.now, cause)
	s.ended(end.Will, end.Ends)
}

func (s *scenario) ended(will *session.Will, ends bool) {
	if will != nil {
		s.printLine("the will is published to %s", will.Topic)
	}
	if ends {
		s.printLine("the session ends")
	}
}
