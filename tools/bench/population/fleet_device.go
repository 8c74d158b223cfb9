package main

import (
	"encoding/binary"
	"fmt"
	"math"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// A device reconnects after a random time up to its backoff, which doubles with each failure.
const (
	firstBackoff   = 2 * time.Second
	maxDoublings   = 3
	connectTimeout = time.Minute
	muxIDPrefix    = "mux-"
)

// muxDevice is the netpoll.Handler of a multiplexed device.
type muxDevice struct {
	socket     *muxSocket
	conn       *netpoll.Conn // nil while offline
	number     int
	packetID   uint16
	failures   uint8
	online     bool // connected and subscribed
	hasSession bool
	wasClosed  bool // it has lost a connection, so its will may have been published
}

func muxID(number int) string { return muxIDPrefix + strconv.Itoa(number) }

func (d *muxDevice) id() string { return muxID(d.number) }

func (f *fleet) connectDevice(t *netpoll.Turn, number int) {
	d, socket := &f.devices[number], f.sockets[number%len(f.sockets)]
	if d.conn != nil || socket.closed {
		return
	}
	d.number, d.socket = number, socket
	f.connecting++
	socket.mux.Open(t, nil, func(c *netpoll.Conn) netpoll.Handler {
		d.conn = c
		return d
	})
	as := asDevice(d.id())
	as.CleanStart = f.o.clean
	as.HasWill = f.o.wills
	as.KeepAlive = uint16(f.o.keepAlive / time.Second)
	if f.o.hasLogins() {
		as.HasUsername, as.Username = true, as.ClientID
		as.HasPassword, as.Password = true, as.ClientID
	}
	d.conn.Send(t, t.End(as.Append(t.Begin(packetSpace), version)))
	d.conn.SetAlarm(connectTimeout)
}

// publish sends a QoS 1 message whose payload begins with the time at which it was due. Its
// topic is prefix, followed by number.
func (d *muxDevice) publish(t *netpoll.Turn, prefix string, number int, payload []byte, due time.Time) {
	f := d.socket.fleet
	f.topic = strconv.AppendInt(append(f.topic[:0], prefix...), int64(number), 10)
	binary.BigEndian.PutUint64(payload, uint64(due.UnixNano()))
	d.packetID = d.packetID%math.MaxUint16 + 1
	p := mqtt.Publish{QoS: 1, PacketID: d.packetID, Topic: f.topic, Payload: payload}
	d.conn.Send(t, t.End(p.Append(t.Begin(packetSpace+len(payload)), version)))
}

func (d *muxDevice) Data(t *netpoll.Turn, b []byte) (used int, err error) {
	for {
		h, ok, err := mqtt.ParseHeader(b[used:])
		end := used + int(h.Len())
		if !ok || end > len(b) {
			return used, err
		}
		if err := d.handle(t, h, b[used+h.Size:end]); err != nil {
			return used, err
		}
		used = end
	}
}

func (d *muxDevice) handle(t *netpoll.Turn, h mqtt.Header, body []byte) error {
	switch f := d.socket.fleet; h.Type {
	case mqtt.CONNACK:
		var ack mqtt.Connack
		if err := ack.Decode(version, h.Flags, body); err != nil {
			return err
		}
		if ack.Code != mqtt.Success {
			return fmt.Errorf("connection refused: %v", ack.Code)
		}
		if d.hasSession && !ack.SessionPresent {
			f.probe.missing.Add(1)
		}
		d.conn.Send(t, t.End(appendSubscribe(t.Begin(packetSpace), commandTopic(d.id()))))
	case mqtt.SUBACK:
		d.online, d.hasSession = true, !f.o.clean
		d.failures = 0
		d.conn.SetAlarm(0)
		f.online.Add(1)
		f.connecting--
	case mqtt.PUBACK:
		f.recordAck(publishID{d.number, binary.BigEndian.Uint16(body)})
	case mqtt.PUBLISH:
		var p mqtt.Publish
		if err := p.Decode(version, h.Flags, body); err != nil {
			return err
		}
		f.probe.recordCommand(p.Payload)
		if len(p.Payload) == 16 {
			delete(f.undelivered, binary.BigEndian.Uint64(p.Payload[8:]))
		}
		d.conn.Send(t, t.End(mqtt.AppendAck(t.Begin(packetSpace), version, mqtt.PUBACK, p.PacketID, mqtt.Success)))
	}
	return nil
}

func (*muxDevice) Drained(*netpoll.Turn) {}

func (d *muxDevice) Alarm(*netpoll.Turn) { d.conn.Abort() }

func (d *muxDevice) Closed(*netpoll.Turn, error) {
	f := d.socket.fleet
	if d.socket.healthy || !d.online || f.connecting > 0 && !d.socket.closed || f.victimsReturn.Load() {
		tick := f.tick + 1 + int(rand.N(firstBackoff<<d.failures)/sendInterval)
		f.retries[tick] = append(f.retries[tick], d.number)
		d.failures = min(d.failures+1, maxDoublings)
	}
	if !d.online {
		f.connecting--
	} else {
		f.online.Add(-1)
		if d.socket.healthy {
			f.probe.closed.Add(1)
		}
	}
	d.conn, d.online = nil, false
	d.wasClosed = true
}
