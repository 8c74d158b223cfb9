package sim

import (
	"bufio"
	"context"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/xdg-go/scram"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// scriptedClient takes the steps of one client, and reports all packets to the model. Its fields
// are guarded by sequenceRun.mu.
type scriptedClient struct {
	SequenceClient
	run    *sequenceRun
	steps  chan Step
	last   Step // the last CONNECT
	result model.Result
	socket *scriptedSocket // nil while the client is offline

	// The client's part of the session (MQTT 5.0, section 4.1).
	packetID  uint16
	published []*outbound
	received  map[uint16]*model.Lease // QoS 2 messages until their PUBREL
}

// outbound is an unacknowledged message.
type outbound struct {
	wire.Publish
	message  *model.Message
	released bool
}

// scriptedSocket is a connection of a scriptedClient.
type scriptedSocket struct {
	net.Conn
	in         *bufio.Reader
	version    byte
	connection *model.Connection
	requests   map[uint16]*model.Operation
	withheld   []func()
	batch      []byte            // unless nil, it collects what is sent
	aliases    map[uint32]string // inbound
	aliased    []string          // outbound topics, by alias minus 1
	pings      []*model.Operation
	exchange   *scram.ClientConversation // the last SCRAM exchange, or nil
	login      *model.Operation          // the last reauthentication
	// bypass is the client's next socket, if the broker may have accepted it without the session's
	// owner; see model.Broker.MayBypass. The owner may then not close this socket.
	bypass   *scriptedSocket
	isClosed bool // by the broker
}

// send must not block, because the caller holds sequenceRun.mu. The socket has no buffer limit.
func (s *scriptedSocket) send(packet []byte) {
	if s.batch != nil {
		s.batch = append(s.batch, packet...)
		return
	}
	_, _ = s.Write(packet) // read reports a failure
}

func (s *scriptedSocket) read() (wire.Packet, error) {
	first, err := s.in.ReadByte()
	if err != nil {
		return wire.Packet{}, err
	}
	size, err := binary.ReadUvarint(s.in)
	if err != nil {
		return wire.Packet{}, err
	}
	body := make([]byte, size)
	if _, err := io.ReadFull(s.in, body); err != nil {
		return wire.Packet{}, err
	}
	return wire.Parse(s.version, wire.Frame(first, body))
}

// open sends a CONNECT to a machine, and returns the socket with the CONNACK. It never gives up on
// a CONNECT, which a node could still act on later.
func (r *sequenceRun) open(m *Machine, tenant string, p wire.Connect) (*scriptedSocket, wire.Packet, error) {
	ctx, cancel := context.WithTimeout(r.runCtx, 100*time.Millisecond)
	defer cancel()
	port := uint16(clientPort)
	if tenant != "" {
		port = tenantPort
	}
	socket, err := r.clientProcess.DialContext(ctx, "tcp", m.at(port))
	if err != nil {
		return nil, wire.Packet{}, err
	}
	socket.(*conn).out.removeLimit()
	s := &scriptedSocket{Conn: socket, in: bufio.NewReader(socket), version: p.Version, requests: map[uint16]*model.Operation{}, aliases: map[uint32]string{}}
	if p.Username != nil && *p.Username == sequenceUser && r.Login == withSCRAM && p.Version == wire.V5 {
		p.Password, p.Props = nil, append(p.Props, r.beginExchange(s)...)
	}
	s.send(p.Bytes())
	_ = s.SetReadDeadline(time.Now().Add(startTime))
	ack, err := s.read()
	if err == nil && ack.Type == wire.AUTH {
		s.continueExchange(ack)
		ack, err = s.read()
	}
	_ = s.SetReadDeadline(time.Time{})
	if err == nil && ack.Code != 0 {
		err = &mqtt.Error{Code: mqtt.ReasonCode(ack.Code)}
	}
	if err != nil {
		_ = s.Close()
	}
	return s, ack, err
}

func (c *scriptedClient) encodeConnect(s Step) wire.Connect {
	p := wire.Connect{Version: wire.V5, ClientID: c.Name, Clean: s.Connect.CleanStart, Props: []wire.Prop{wire.Num(wire.SessionExpiry, uint32(s.Connect.Expiry.Seconds()))}}
	if s.Connect.V311 {
		p.Version = wire.V311
	}
	if c.run.Login != anonymous {
		p.Username, p.Password, p.KeepAlive = new(sequenceUser), new(sequencePassword), 3600
	}
	if s.Window > 0 {
		p.Props = append(p.Props, wire.Num(wire.ReceiveMaximum, uint32(s.Window)))
	}
	if s.Aliases {
		p.Props = append(p.Props, wire.Num(wire.TopicAliasMaximum, 2))
	}
	if will := s.Connect.Will; will.Topic != "" {
		p.Will = &wire.Will{Topic: will.Topic, Payload: will.Payload, QoS: will.QoS, Retain: will.Retain}
	}
	return p
}

// connect tries the nodes in turn until one accepts the client. It releases the mutex meanwhile.
func (c *scriptedClient) connect(s Step) {
	r := c.run
	old := c.socket
	if old != nil {
		c.leave(model.Abandoned)
		r.abandoned = append(r.abandoned, old)
	}
	c.last, s.Connect.Client, s.Connect.Tenant = s, c.Name, c.Tenant
	if !s.Connect.V311 {
		s.Connect.Window = s.Window
	}
	connection := r.model.Connect(s.Connect)
	retried := false
	for i, end := s.Node, time.Now().Add(startTime); time.Now().Before(end); i++ {
		m := r.nodes[i%len(r.nodes)]
		r.mu.Unlock()
		socket, ack, err := r.open(m, c.Tenant, c.encodeConnect(s))
		if err != nil {
			retried = retried || socket != nil
			r.sleep(100 * time.Millisecond)
		}
		r.mu.Lock()
		if err != nil {
			continue
		}
		r.logEvent("", "  %s is connected to %s, session present: %d", c.Name, m.Name, ack.Present)
		c.socket, socket.connection = socket, connection
		if old != nil && r.model.MayBypass(connection) {
			old.bypass = socket
		}
		if !r.model.Connected(connection, ack.Present == 1, retried) {
			c.published, c.received = nil, map[uint16]*model.Lease{}
		}
		r.model.Withhold(connection, c.result == model.Withheld)
		c.resend()
		r.readers.Go(func() { c.receive(socket) })
		return
	}
	r.reportViolation(ruleConnect, "", "no node accepts %s", c.Name)
}

// resend repeats the unacknowledged packets of a resumed session ([MQTT-4.4.0-1]).
func (c *scriptedClient) resend() {
	for _, o := range c.published {
		if o.released {
			c.socket.send(wire.Ack(wire.PUBREL, o.ID))
			continue
		}
		o.Dup = true
		c.run.model.Resend(c.socket.connection, o.message)
		c.socket.send(o.Bytes(c.socket.version))
	}
}

// resume connects the client again, without discarding its session.
func (c *scriptedClient) resume() {
	s := c.last
	s.Connect.CleanStart, s.Connect.Will = s.Connect.V311 && s.Connect.CleanStart, model.Publish{}
	c.connect(s)
}

func (c *scriptedClient) leave(how model.Ending) {
	c.run.model.Close(c.socket.connection, how)
	c.socket = nil
}

// take takes a step.
func (c *scriptedClient) take(s Step) {
	switch s.Kind {
	case connects:
		c.connect(s)
		return
	case responds:
		c.setResult(s.Result)
		return
	case subscribes, unsubscribes, publishes, "":
		if c.socket == nil {
			c.resume()
		}
	}
	socket, m := c.socket, c.run.model
	if socket == nil {
		return
	}
	c.packetID++
	switch s.Kind {
	case disconnects, changeExpiry:
		var props []wire.Prop
		if p := socket.connection; s.Kind == changeExpiry && !p.V311 && p.Expiry > 0 {
			m.ChangeExpiry(p, s.Connect.Expiry)
			props = append(props, wire.Num(wire.SessionExpiry, uint32(s.Connect.Expiry.Seconds())))
		}
		socket.send(wire.Disconnect(socket.version, 0, props...))
		c.leave(model.Disconnected)
	case dropsSocket:
		c.leave(model.Dropped)
		_ = socket.Close()
	case subscribes:
		c.subscribe(s.Subscription)
	case unsubscribes:
		socket.requests[c.packetID] = m.Unsubscribe(socket.connection, s.Subscription.Filter)
		socket.send(wire.Unsubscribe(socket.version, c.packetID, []string{s.Subscription.Filter}))
	case publishes:
		c.publish(s)
	case pings:
		socket.pings = append(socket.pings, m.Request(socket.connection))
		socket.send(wire.Pingreq())
	case reauthenticates:
		if socket.exchange != nil && socket.login == nil {
			socket.login = m.Request(socket.connection)
			socket.send(wire.Auth(byte(mqtt.ReAuthenticate), c.run.beginExchange(socket)...))
		}
	}
}

func (c *scriptedClient) subscribe(sub model.Subscription) {
	s := c.socket
	if s.version != wire.V5 {
		sub = model.Subscription{Filter: sub.Filter, QoS: sub.QoS}
	}
	options, props := sub.QoS|sub.RetainHandling<<4, []wire.Prop{wire.User("stream-offset", "earliest")}
	if sub.NoLocal {
		options |= wire.NoLocal
	}
	if sub.RetainAsPublished {
		options |= wire.RetainAsPublished
	}
	if sub.ID != 0 {
		props = append(props, wire.Num(wire.SubscriptionID, sub.ID))
	}
	s.requests[c.packetID] = c.run.model.Subscribe(s.connection, sub)
	s.send(wire.Subscribe(s.version, c.packetID, []wire.Sub{{Filter: sub.Filter, Options: options}}, props...))
}

func (c *scriptedClient) publish(step Step) {
	s, p := c.socket, step.Publish
	packet := wire.Publish{Topic: p.Topic, Payload: p.Payload + strings.Repeat(" ", step.Padding), QoS: p.QoS, Retain: p.Retain, ID: c.packetID}
	if p.Expiry > 0 {
		packet.Props = append(packet.Props, wire.Num(wire.MessageExpiry, uint32(p.Expiry.Seconds())))
	}
	if s.version != wire.V5 {
		p.HasDedupID, p.Delay = false, 0
	}
	if p.HasDedupID {
		packet.Props = append(packet.Props, wire.User("dedup-id", p.Payload))
	}
	if p.Delay > 0 {
		packet.Props = append(packet.Props, wire.User("delay", p.Delay.String()))
	}
	message := c.run.model.Publish(s.connection, p)
	if p.QoS > 0 {
		c.published = append(c.published, &outbound{Publish: packet, message: message})
	}
	if c.last.Aliases && s.version == wire.V5 {
		if slices.Contains(s.aliased, p.Topic) {
			packet.Topic = ""
		} else {
			s.aliased = append(s.aliased, p.Topic)
		}
		packet.Props = append(slices.Clone(packet.Props), wire.Num(wire.TopicAlias, uint32(1+slices.Index(s.aliased, p.Topic))))
	}
	s.send(packet.Bytes(s.version))
}

func (c *scriptedClient) setResult(result model.Result) {
	c.result = result
	if s := c.socket; s != nil {
		c.run.model.Withhold(s.connection, result == model.Withheld)
		withheld := s.withheld
		s.withheld, s.batch = nil, []byte{}
		for _, respond := range withheld {
			respond()
		}
		batch := s.batch
		if s.batch = nil; len(batch) > 0 {
			s.send(batch)
		}
	}
}

// receive handles the packets of a socket until it closes. It ignores them once the client has left
// the socket.
func (c *scriptedClient) receive(s *scriptedSocket) {
	defer s.Close()
	defer context.AfterFunc(c.run.runCtx, func() { _ = s.Close() })()
	for err := error(nil); err == nil; {
		var p wire.Packet
		p, err = s.read()
		c.run.mu.Lock()
		s.isClosed = err != nil
		switch {
		case c.socket != s || c.run.runCtx.Err() != nil:
		case err != nil:
			c.run.logEvent("", "  %s loses its connection: %v", c.Name, err)
			c.leave(model.ClosedByBroker)
		default:
			p.Payload = []byte(strings.TrimSpace(string(p.Payload)))
			c.run.logEvent("", "  %s receives %v", c.Name, p)
			c.handle(s, p)
		}
		c.run.mu.Unlock()
	}
}

func outcomeOf(code byte) model.Outcome {
	if mqtt.ReasonCode(code).IsError() {
		return model.Rejected
	}
	return model.Accepted
}

func (c *scriptedClient) handle(s *scriptedSocket, p wire.Packet) {
	switch p.Type {
	case wire.PUBLISH:
		c.handlePublish(s, p)
	case wire.PUBREL:
		delete(c.received, p.ID)
		s.send(wire.Ack(wire.PUBCOMP, p.ID))
	case wire.PINGRESP:
		if len(s.pings) == 0 {
			c.run.reportViolation(model.RuleUnexpected, "", "%s receives %v without a request", c.Name, p)
			return
		}
		c.run.model.Answer(s.pings[0], model.Accepted)
		s.pings = s.pings[1:]
	case wire.AUTH:
		if p.Code == byte(mqtt.ContinueAuthentication) {
			s.continueExchange(p)
			return
		}
		c.run.model.Answer(s.login, model.Accepted)
		s.login = nil
	case wire.SUBACK, wire.UNSUBACK:
		c.run.model.Answer(s.requests[p.ID], outcomeOf(append(p.Codes, 0)[0]))
	case wire.PUBACK, wire.PUBREC, wire.PUBCOMP:
		i := slices.IndexFunc(c.published, func(o *outbound) bool { return o.ID == p.ID && o.released == (p.Type == wire.PUBCOMP) })
		if i < 0 {
			c.run.reportViolation(model.RuleUnexpected, "", "%s receives %v without a request", c.Name, p)
			return
		}
		o := c.published[i]
		if p.Type != wire.PUBCOMP {
			c.run.model.Acknowledge(o.message, outcomeOf(p.Code))
		}
		o.released = p.Type == wire.PUBREC && outcomeOf(p.Code) == model.Accepted
		if o.released {
			s.send(wire.Ack(wire.PUBREL, p.ID))
		} else {
			c.published = slices.Delete(c.published, i, i+1)
		}
	}
}

// decodeDelivery returns the fields of a PUBLISH that the model needs.
func (s *scriptedSocket) decodeDelivery(p wire.Packet) model.Delivery {
	if alias := p.Props.Int(wire.TopicAlias, 0); p.Topic == "" {
		p.Topic = s.aliases[alias]
	} else {
		s.aliases[alias] = p.Topic
	}
	user := map[string]string{"delivery-count": "1"}
	for _, prop := range p.Props.All(wire.UserProperty) {
		user[prop.Key] = prop.Text
	}
	number := func(key string) int {
		n, _ := strconv.Atoi(user[key]) // 0 if it is missing
		return n
	}
	return model.Delivery{
		Topic: p.Topic, Payload: string(p.Payload), QoS: p.QoS(), Retain: p.Retain(), Dup: p.Dup(), ID: p.Props.Int(wire.SubscriptionID, 0),
		Partition: number("partition"), Offset: number("offset"), Count: number("delivery-count"), DeadLetterGroup: user["dlq-group"],
	}
}

func (c *scriptedClient) handlePublish(s *scriptedSocket, p wire.Packet) {
	d := s.decodeDelivery(p)
	lease, isRepeated := c.received[p.ID]
	if !isRepeated || d.QoS != 2 {
		lease = c.run.model.Receive(s.connection, d)
	}
	if d.QoS == 0 {
		c.run.model.Settle(lease, model.Acknowledged)
		return
	}
	response := byte(wire.PUBACK)
	if d.QoS == 2 {
		response, c.received[p.ID] = wire.PUBREC, lease
	}
	// Only consumers of the queue reject QoS 2 messages, which could then arrive twice.
	mayReject := s.version == wire.V5 && !strings.HasPrefix(d.Topic, model.StreamTopic) && (d.QoS == 1 || lease != nil)
	var respond func()
	respond = func() {
		result := c.result
		switch {
		case result == model.Withheld:
			s.withheld = append(s.withheld, respond)
		case result == model.Acknowledged || !mayReject:
			result = model.Acknowledged
			s.send(wire.Ack(response, p.ID))
		default:
			delete(c.received, p.ID)
			c.run.failedAt = time.Now()
			s.send(wire.AckCode(response, p.ID, byte(map[model.Result]mqtt.ReasonCode{model.Failed: mqtt.UnspecifiedError, model.Poisoned: mqtt.PayloadFormatInvalid}[result])))
		}
		c.run.model.Settle(lease, result)
	}
	respond()
}
