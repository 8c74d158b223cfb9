package main

import (
	"bufio"
	"context"
	"encoding/binary"
	"fmt"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/mqtt"
)

const (
	version        = mqtt.V311
	broadcastTopic = "cmd/all"
)

func storedID(i int) string { return fmt.Sprintf("device-%08d", i) }

func commandTopic(id string) string { return "cmd/" + id }

func telemetryTopic(id string) string { return "telemetry/" + id }

func statusTopic(id string) string { return "status/" + id }

// asDevice returns the CONNECT of a device, with a persistent session and a retained will.
func asDevice(id string) *mqtt.Connect {
	will := mqtt.Will{QoS: 1, Retain: true, Topic: []byte(statusTopic(id)), Payload: []byte("offline")}
	return &mqtt.Connect{Version: version, ClientID: []byte(id), HasWill: true, Will: will}
}

// asService returns a CONNECT with a clean session.
func asService(id string) *mqtt.Connect {
	return &mqtt.Connect{Version: version, ClientID: []byte(id), CleanStart: true}
}

func appendSubscribe(b []byte, filters ...string) []byte {
	s := mqtt.Subscribe{PacketID: 1}
	for _, f := range filters {
		s.Subscriptions = append(s.Subscriptions, mqtt.Subscription{Filter: []byte(f), QoS: 1})
	}
	return s.Append(b, version)
}

// appendCommand appends a QoS 1 message whose payload is the time at which it was due.
func appendCommand(b []byte, topic string, id uint16, due time.Time) []byte {
	var payload [8]byte
	binary.BigEndian.PutUint64(payload[:], uint64(due.UnixNano()))
	p := mqtt.Publish{QoS: 1, PacketID: id, Topic: []byte(topic), Payload: payload[:]}
	return p.Append(b, version)
}

// conn is a minimal MQTT connection. It needs no goroutine and little memory, which leaves the CPU
// to the nodes while millions of devices connect.
type conn struct {
	net.Conn
	reader  *bufio.Reader
	acks    []byte      // not sent yet
	topic   []byte      // of the last PUBLISH
	resumed bool        // the session was present
	release func() bool // detaches the connection from its context
}

// dial connects to a node, and retries as a device would. The connection closes when ctx is done.
func dial(ctx context.Context, n *node, as *mqtt.Connect) (*conn, error) {
	for began := time.Now(); ; {
		c, err := dialOnce(ctx, n, as)
		if err == nil || time.Since(began) > patience || !clock.Sleep(ctx, 200*time.Millisecond) {
			return c, err
		}
	}
}

func dialOnce(ctx context.Context, n *node, as *mqtt.Connect) (*conn, error) {
	socket, err := new(net.Dialer).DialContext(ctx, "tcp", n.mqtt)
	if err != nil {
		return nil, err
	}
	_ = socket.(*net.TCPConn).SetLinger(0) // otherwise closed sockets use up the ports
	c := &conn{Conn: socket, reader: bufio.NewReaderSize(socket, 512), release: context.AfterFunc(ctx, func() { socket.Close() })}
	c.send(as.Append(nil, version))
	_ = c.SetReadDeadline(time.Now().Add(time.Minute))
	var ack mqtt.Connack
	if kind, body := c.read(); kind != mqtt.CONNACK || ack.Decode(version, 0, body) != nil || ack.Code != mqtt.Success {
		c.close()
		return nil, fmt.Errorf("node %s did not accept client %s", n.name, as.ClientID)
	}
	_ = c.SetReadDeadline(time.Time{})
	c.resumed = ack.SessionPresent
	return c, nil
}

// send writes packets. If that fails, the next read fails too.
func (c *conn) send(packets []byte) {
	if len(c.acks) > 0 { // never on a connection that only publishes, which two goroutines use
		packets, c.acks = append(c.acks, packets...), c.acks[:0]
	}
	_, _ = c.Write(packets)
}

// readPacket is like mqtt.ReadPacket, but the body is valid only until the next call. It sends the
// acknowledgements before it waits, so that many messages need one read and one write.
func (c *conn) readPacket() (mqtt.Header, []byte, error) {
	buffered, _ := c.reader.Peek(c.reader.Buffered())
	if h, ok, _ := mqtt.ParseHeader(buffered); ok && int(h.Len()) <= len(buffered) {
		_, err := c.reader.Discard(int(h.Len()))
		return h, buffered[h.Size:h.Len()], err
	}
	if len(c.acks) > 0 {
		c.send(nil)
	}
	return mqtt.ReadPacket(c.reader, 1<<20)
}

// read returns the next packet, or type 0 if the connection has ended. It acknowledges a PUBLISH,
// and returns only its payload.
func (c *conn) read() (mqtt.Type, []byte) {
	h, body, err := c.readPacket()
	if err != nil {
		return 0, nil
	}
	if h.Type != mqtt.PUBLISH {
		return h.Type, body
	}
	var p mqtt.Publish
	if p.Decode(version, h.Flags, body) != nil {
		return 0, nil
	}
	if p.QoS > 0 {
		c.acks = mqtt.AppendAck(c.acks, version, mqtt.PUBACK, p.PacketID, mqtt.Success)
	}
	c.topic = p.Topic
	return h.Type, p.Payload
}

// await reads up to a packet of the given type. It returns false if the connection ends first.
func (c *conn) await(want mqtt.Type) bool {
	for {
		if kind, _ := c.read(); kind == want || kind == 0 {
			return kind == want
		}
	}
}

// disconnect ends the connection without triggering its will.
func (c *conn) disconnect() {
	c.send(new(mqtt.Disconnect).Append(nil, version))
	c.await(0)
	c.close()
}

func (c *conn) close() {
	c.release()
	c.Close()
}
