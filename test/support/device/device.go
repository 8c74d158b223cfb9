// Package device provides an MQTT client for tests that lose connections. Like a device in the
// field, it keeps its session across connections and resends unacknowledged packets (section 4.4).
// It reports messages and acknowledgements through callbacks before it responds to them.
package device

import (
	"bufio"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
)

// Timeout is how long a device waits for a response. Only a failing test waits this long.
const Timeout = 30 * time.Second

// Answer specifies how a device acknowledges a received message.
type Answer struct {
	Code  mqtt.ReasonCode // reason code of the PUBACK or PUBREC; an error ends a QoS 2 exchange
	Never bool            // send no acknowledgement
}

// Device is an MQTT client. Set its fields before calling Connect. Its methods may be called from
// any goroutine, but calls that connect, disconnect, subscribe or ping must not overlap. Callbacks
// run on the connection's reader goroutine with the device's lock held, so they must not call its
// methods.
type Device struct {
	ID      string
	Version mqtt.Version
	Expiry  uint32 // session expiry interval in seconds; MQTT 5.0 only
	Will    string // payload of a will message on topic "w"; "" means no will
	// Window is the Receive Maximum sent in CONNECT; 0 omits it. MQTT 5.0 only.
	Window uint16
	// Message is called for every received PUBLISH. Its second argument is true for a QoS 2
	// duplicate. If Message is nil, every message is acknowledged.
	Message func(m *mqtt.Publish, again bool) Answer
	// Done is called with the packet identifier when the PUBREL for a received QoS 2 message
	// arrives.
	Done func(id uint16)
	// Present is the Session Present flag of the latest CONNACK.
	Present bool

	mu       sync.Mutex
	conn     net.Conn
	ended    chan struct{} // closed when the reader goroutine of conn exits
	err      error         // why the connection ended, unless the device closed it
	nextID   uint16
	sending  map[uint16]*outgoing
	order    []*outgoing // entries of sending in send order; may include completed ones
	received map[uint16]bool
	answers  chan []mqtt.ReasonCode // reason codes of each SUBACK; nil for an UNSUBACK
	pongs    chan struct{}
	changed  *sync.Cond
}

// outgoing is a published message that is waiting for its final acknowledgement.
type outgoing struct {
	m        *mqtt.Publish
	released bool
	done     bool
	onAck    func(*mqtt.Ack)
}

// New returns an MQTT 5.0 device with a session expiry interval of one hour.
func New(id string) *Device {
	d := &Device{
		ID: id, Version: mqtt.V5, Expiry: 3600, sending: map[uint16]*outgoing{}, received: map[uint16]bool{},
		answers: make(chan []mqtt.ReasonCode, 8), pongs: make(chan struct{}, 8),
	}
	d.changed = sync.NewCond(&d.mu)
	return d
}

// Lock acquires the device's lock. While it is held, no callback runs, so the caller can read data
// that the callbacks write.
func (d *Device) Lock() { d.mu.Lock() }

// Unlock releases the device's lock.
func (d *Device) Unlock() { d.mu.Unlock() }

// Await blocks until ready returns true. It calls ready with the lock held. It returns an error if
// the connection ends or Timeout passes first.
func (d *Device) Await(ready func() bool) error {
	limit := time.AfterFunc(Timeout, d.changed.Broadcast)
	defer limit.Stop()
	deadline := time.Now().Add(Timeout)
	d.mu.Lock()
	defer d.mu.Unlock()
	for !ready() {
		if d.conn == nil {
			return fmt.Errorf("%s: the connection ended: %w", d.ID, d.closeReason())
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("%s: condition not met within %v", d.ID, Timeout)
		}
		d.changed.Wait()
	}
	return nil
}

func (d *Device) closeReason() error {
	if d.err == nil {
		return net.ErrClosed
	}
	return d.err
}

// Connect opens a connection and resends every PUBLISH and PUBREL that is still unacknowledged,
// including messages sent while the device was offline. If the broker has no session for the
// device, the identifiers of received QoS 2 messages are discarded.
func (d *Device) Connect(addr string, clean bool) error {
	conn, err := net.DialTimeout("tcp", addr, Timeout)
	if err != nil {
		return err
	}
	r := bufio.NewReaderSize(conn, 64<<10)
	present, err := d.handshake(conn, r, clean)
	if err != nil {
		conn.Close()
		return fmt.Errorf("%s: %w", d.ID, err)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.conn, d.ended, d.err, d.Present = conn, make(chan struct{}), nil, present
	if !present {
		clear(d.received)
	}
	for len(d.answers)+len(d.pongs) > 0 { // discard responses from the previous connection
		select {
		case <-d.answers:
		case <-d.pongs:
		}
	}
	d.resendUnacked()
	go d.read(conn, r, d.ended) // exits when the connection closes
	return nil
}

func (d *Device) handshake(conn net.Conn, r *bufio.Reader, clean bool) (present bool, err error) {
	c := mqtt.Connect{Version: d.Version, CleanStart: clean, ClientID: []byte(d.ID)}
	p := &c.Properties
	if d.Version == mqtt.V5 && d.Expiry > 0 {
		p.SessionExpiry, p.Has = d.Expiry, p.Has.With(mqtt.PropSessionExpiry)
	}
	if d.Version == mqtt.V5 && d.Window > 0 {
		p.ReceiveMaximum, p.Has = d.Window, p.Has.With(mqtt.PropReceiveMaximum)
	}
	if d.Will != "" {
		c.HasWill, c.Will = true, mqtt.Will{Topic: []byte("w"), Payload: []byte(d.Will), QoS: 1}
	}
	_ = conn.SetDeadline(time.Now().Add(Timeout)) // if this fails, the Write below fails too
	if _, err := conn.Write(c.Append(nil, d.Version)); err != nil {
		return false, err
	}
	h, body, err := mqtt.ReadPacket(r, 1<<28)
	if err != nil {
		return false, err
	}
	var ack mqtt.Connack
	if err := ack.Decode(d.Version, h.Flags, body); err != nil {
		return false, err
	}
	if ack.Code != mqtt.Success {
		return false, fmt.Errorf("CONNACK %v", ack.Code)
	}
	return ack.SessionPresent, conn.SetDeadline(time.Time{})
}

// resendUnacked resends all unacknowledged packets in order. It must be called with mu held.
func (d *Device) resendUnacked() {
	kept := d.order[:0]
	for _, o := range d.order {
		if !o.done {
			kept = append(kept, o)
		}
	}
	clear(d.order[len(kept):])
	d.order = kept
	for _, o := range d.order {
		if o.released {
			d.write(mqtt.AppendAck(nil, d.Version, mqtt.PUBREL, o.m.PacketID, mqtt.Success))
			continue
		}
		o.m.Dup = true
		d.write(o.m.Append(nil, d.Version))
	}
}

// DiscardUnacked discards all unacknowledged messages, so that they are not resent.
func (d *Device) DiscardUnacked() {
	d.mu.Lock()
	defer d.mu.Unlock()
	clear(d.sending)
	d.order = nil
}

// Drop closes the connection without sending DISCONNECT and waits for the reader goroutine to exit.
func (d *Device) Drop() {
	d.mu.Lock()
	conn, ended := d.conn, d.ended
	d.conn = nil
	d.mu.Unlock()
	if conn != nil {
		conn.Close()
		<-ended
	}
}

// Disconnect sends DISCONNECT and reads until the broker closes the connection, so the callbacks
// see every packet that the broker sent.
func (d *Device) Disconnect() {
	d.mu.Lock()
	ended := d.ended
	gone := d.conn == nil
	d.write((&mqtt.Disconnect{}).Append(nil, d.Version))
	d.mu.Unlock()
	if !gone {
		<-ended
	}
	d.Drop()
}

func (d *Device) write(b []byte) {
	if d.conn != nil {
		_, _ = d.conn.Write(b) // the reader goroutine detects a broken connection
	}
}

func (d *Device) read(conn net.Conn, r *bufio.Reader, ended chan struct{}) {
	defer close(ended)
	for {
		h, body, err := mqtt.ReadPacket(r, 1<<28)
		d.mu.Lock()
		if err == nil {
			err = d.handlePacket(h, body)
		}
		if err != nil {
			if d.conn == conn {
				d.conn, d.err = nil, err
			}
			conn.Close()
			d.changed.Broadcast()
			d.mu.Unlock()
			return
		}
		d.changed.Broadcast()
		d.mu.Unlock()
	}
}

func (d *Device) handlePacket(h mqtt.Header, body []byte) error {
	switch h.Type {
	case mqtt.PUBLISH:
		return d.handlePublish(h, body)
	case mqtt.SUBACK:
		var a mqtt.Suback
		if err := a.Decode(d.Version, h.Flags, body); err != nil {
			return err
		}
		d.answers <- a.Codes
		return nil
	case mqtt.UNSUBACK:
		d.answers <- nil
		return nil
	case mqtt.PINGRESP:
		d.pongs <- struct{}{}
		return nil
	case mqtt.DISCONNECT:
		var x mqtt.Disconnect
		if err := x.Decode(d.Version, h.Flags, body); err != nil {
			return err
		}
		return fmt.Errorf("DISCONNECT %v %s", x.Code, x.Properties.ReasonString)
	case mqtt.PUBACK, mqtt.PUBREC, mqtt.PUBREL, mqtt.PUBCOMP:
		a := mqtt.Ack{Type: h.Type}
		if err := a.Decode(d.Version, h.Flags, body); err != nil {
			return err
		}
		return d.handleAck(&a)
	}
	return fmt.Errorf("unexpected %v", h.Type)
}

func (d *Device) handlePublish(h mqtt.Header, body []byte) error {
	m := &mqtt.Publish{}
	if err := m.Decode(d.Version, h.Flags, body); err != nil {
		return err
	}
	again := m.QoS == 2 && d.received[m.PacketID]
	if m.QoS == 2 {
		d.received[m.PacketID] = true
	}
	var a Answer
	if d.Message != nil {
		a = d.Message(m, again)
	}
	if a.Never || m.QoS == 0 {
		return nil
	}
	d.AnswerHeld(m.QoS, m.PacketID, a.Code)
	return nil
}

func (d *Device) handleAck(a *mqtt.Ack) error {
	id := a.PacketID
	if a.Type == mqtt.PUBREL {
		if d.received[id] && d.Done != nil {
			d.Done(id)
		}
		delete(d.received, id)
		d.write(mqtt.AppendAck(nil, d.Version, mqtt.PUBCOMP, id, mqtt.Success))
		return nil
	}
	o := d.sending[id]
	if o == nil {
		if a.Code.IsError() { // response to a message that was discarded
			return nil
		}
		return fmt.Errorf("%v for packet %d, which is not in flight", a.Type, id)
	}
	bad := a.Code.IsError() && a.Code != mqtt.PacketIdentifierNotFound
	if o.onAck == nil && bad {
		return fmt.Errorf("%v %v for packet %d", a.Type, a.Code, id)
	}
	if o.onAck != nil {
		o.onAck(a)
	}
	if a.Type == mqtt.PUBREC && !a.Code.IsError() {
		o.released = true
		d.write(mqtt.AppendAck(nil, d.Version, mqtt.PUBREL, id, mqtt.Success))
		return nil
	}
	o.done = true
	delete(d.sending, id)
	return nil
}

// AnswerHeld acknowledges a message that the Message callback left unacknowledged. It must be
// called with the lock held.
func (d *Device) AnswerHeld(qos byte, id uint16, code mqtt.ReasonCode) {
	kind := mqtt.PUBACK
	if qos == 2 {
		kind = mqtt.PUBREC
		if code.IsError() {
			delete(d.received, id)
		}
	}
	d.write(mqtt.AppendAck(nil, d.Version, kind, id, code))
}

// Send publishes a message, or queues it for the next connection if the device is offline.
//
// The callback sent, if not nil, runs just before the message is written. The callback told
// receives each acknowledgement of the message. If that callback is nil, a negative acknowledgement
// closes the connection.
func (d *Device) Send(m *mqtt.Publish, sent func(), told func(*mqtt.Ack)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if m.QoS > 0 {
		for d.nextID++; d.nextID == 0 || d.sending[d.nextID] != nil; d.nextID++ {
		}
		m.PacketID = d.nextID
		o := &outgoing{m: m, onAck: told}
		d.sending[d.nextID] = o
		if len(d.order) == cap(d.order) { // remove completed entries before the slice grows
			kept := make([]*outgoing, 0, 2*len(d.sending)+16)
			for _, o := range d.order {
				if !o.done {
					kept = append(kept, o)
				}
			}
			d.order = kept
		}
		d.order = append(d.order, o)
	}
	if sent != nil {
		sent()
	}
	d.write(m.Append(nil, d.Version))
}

// AwaitWindow blocks until fewer than n messages are unacknowledged. It returns false if the
// connection has ended.
func (d *Device) AwaitWindow(n int) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	for len(d.sending) >= n && d.conn != nil {
		d.changed.Wait()
	}
	return d.conn != nil
}

// AwaitAcks blocks until every sent message is acknowledged.
func (d *Device) AwaitAcks() error { return d.Await(func() bool { return len(d.sending) == 0 }) }

var errRefused = errors.New("refused")

// Subscribe subscribes to a filter. The properties are user properties, given as alternating keys
// and values.
func (d *Device) Subscribe(filter string, qos byte, properties ...string) error {
	s := mqtt.Subscribe{PacketID: 65535, Subscriptions: []mqtt.Subscription{{Filter: []byte(filter), QoS: qos}}}
	for i := 0; i+1 < len(properties); i += 2 {
		s.Properties.AddUser(properties[i], properties[i+1])
	}
	codes, err := d.request(s.Append(nil, d.Version), filter)
	if err == nil && (len(codes) != 1 || codes[0].IsError()) {
		err = fmt.Errorf("%s: subscription to %s: %w: %v", d.ID, filter, errRefused, codes)
	}
	return err
}

// Unsubscribe removes the subscription to a filter.
func (d *Device) Unsubscribe(filter string) error {
	s := mqtt.Unsubscribe{PacketID: 65534, Filters: [][]byte{[]byte(filter)}}
	_, err := d.request(s.Append(nil, d.Version), filter)
	return err
}

// request writes a packet and waits for its SUBACK or UNSUBACK.
func (d *Device) request(packet []byte, what string) ([]mqtt.ReasonCode, error) {
	d.mu.Lock()
	ended := d.ended
	if d.conn == nil {
		defer d.mu.Unlock()
		return nil, d.closeReason()
	}
	d.write(packet)
	d.mu.Unlock()
	select {
	case codes := <-d.answers:
		return codes, nil
	case <-ended:
		return nil, fmt.Errorf("%s: no response for %s: the connection ended", d.ID, what)
	case <-time.After(Timeout):
		return nil, fmt.Errorf("%s: no response for %s", d.ID, what)
	}
}

// Ping sends PINGREQ and waits for PINGRESP, which shows that the broker has processed all earlier
// packets.
func (d *Device) Ping() error {
	d.mu.Lock()
	ended := d.ended
	if d.conn == nil {
		defer d.mu.Unlock()
		return d.closeReason()
	}
	d.write((&mqtt.Pingreq{}).Append(nil, d.Version))
	d.mu.Unlock()
	select {
	case <-d.pongs:
		return nil
	case <-ended:
		return fmt.Errorf("%s: no response to PINGREQ: the connection ended", d.ID)
	case <-time.After(Timeout):
		return fmt.Errorf("%s: no response to PINGREQ", d.ID)
	}
}
