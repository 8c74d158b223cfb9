package main

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"
)

// load is what messages are spread over: topics of queues, and topics that a session each has
// subscribed to.
type load struct {
	name   string
	topics []string
	away   []string // of topics, those of sessions
}

// many is how many queues there are beside sessions.
const many = 1000

func newLoad(over string, sessions int) (*load, error) {
	l := &load{name: fmt.Sprintf("%d sessions", sessions)}
	queues := 0
	switch over {
	case "sessions":
	case "both":
		queues, l.name = many, fmt.Sprintf("%d queues and %d sessions", many, sessions)
	default:
		n, err := strconv.Atoi(over)
		if err != nil {
			return nil, err
		}
		if queues, sessions, l.name = n, 0, over+" queues"; n == 1 {
			l.name = "1 queue"
		}
	}
	for i := range max(queues, sessions) {
		if i < queues {
			l.topics = append(l.topics, fmt.Sprintf("$queue/q%d", i))
		}
		if i < sessions {
			l.away = append(l.away, fmt.Sprintf("to/%d", i))
			l.topics = append(l.topics, l.away[i])
		}
	}
	return l, nil
}

// The first bytes of the packets of MQTT 3.1.1 that this needs.
const (
	connect    = 0x10
	connack    = 0x20
	publishing = 0x32 // with QoS 1
	duplicate  = 0x08 // a flag of that
	puback     = 0x40
	subscribe  = 0x82
	suback     = 0x90
	disconnect = 0xe0
)

func packet(first byte, parts ...string) []byte {
	n := 0
	for _, p := range parts {
		n += len(p)
	}
	b := binary.AppendUvarint([]byte{first}, uint64(n)) // MQTT has the same, up to four bytes
	for _, p := range parts {
		b = append(b, p...)
	}
	return b
}

// text is a string of MQTT of less than 256 bytes.
func text(s string) string { return string([]byte{0, byte(len(s))}) + s }

// dial connects a client, which leaves a session behind unless clean is set.
func dial(addr, id string, clean bool) (net.Conn, error) {
	c, err := net.Dial("tcp", addr)
	if err != nil {
		return nil, err
	}
	flags := "\x00"
	if clean {
		flags = "\x02"
	}
	if _, err = c.Write(packet(connect, text("MQTT"), "\x04", flags, "\x00\x00", text(id))); err == nil {
		err = expect(c, connack, 4)
	}
	return c, err
}

// expect reads a packet of known type and length.
func expect(r io.Reader, first byte, length int) error {
	b := make([]byte, length)
	if _, err := io.ReadFull(r, b); err != nil {
		return err
	}
	// the last byte is a code, or the end of a small packet identifier
	if b[0] != first || b[length-1] > 2 {
		return fmt.Errorf("the node answers %x", b)
	}
	return nil
}

// sleep leaves a session that has subscribed to a topic.
func sleep(addr, topic string) error {
	c, err := dial(addr, "sleeper "+topic, false)
	if err != nil {
		return err
	}
	defer c.Close()
	if _, err = c.Write(packet(subscribe, "\x00\x01", text(topic), "\x01")); err == nil {
		err = expect(c, suback, 5)
	}
	if err == nil {
		_, err = c.Write(packet(disconnect))
	}
	return err
}

// wake fails unless a session that sleep left is there, and has a message.
func wake(addr, topic string) error {
	c, err := dial(addr, "sleeper "+topic, false)
	if err != nil {
		return err
	}
	defer c.Close()
	first := make([]byte, 1)
	_ = c.SetReadDeadline(time.Now().Add(time.Minute)) // an open connection takes it
	if _, err := io.ReadFull(c, first); err != nil || first[0]&^duplicate != publishing {
		return errors.Join(fmt.Errorf("the session of %s has no message", topic), err)
	}
	return nil
}

// check wakes about a hundred of the sessions that n messages of one publisher were for.
func (l *load) check(addr string, n int) error {
	for i := 0; i < min(n, len(l.topics)); i += 1 + len(l.topics)/100 {
		if t := l.topics[i]; !strings.HasPrefix(t, "$queue/") {
			if err := wake(addr, t); err != nil {
				return err
			}
		}
	}
	return nil
}

// sleepers is how many sessions are made at a time, so that they share the syncs of the disk.
const sleepers = 64

// sleepAll leaves all sessions.
func (l *load) sleepAll(addr string) error {
	errs := make([]error, sleepers)
	var all sync.WaitGroup
	for w := range sleepers {
		all.Go(func() {
			for i := w; i < len(l.away) && errs[w] == nil; i += sleepers {
				errs[w] = sleep(addr, l.away[i])
			}
		})
	}
	all.Wait()
	return cmp.Or(errs...)
}

// inFlight is how many messages are on their way at a time.
const inFlight = 1000

// publish spreads n messages over the topics, from so many clients, and returns when all are
// acknowledged.
func (l *load) publish(addr string, n int, o *options) error {
	if err := l.sleepAll(addr); err != nil {
		return err
	}
	payload := strings.Repeat("0123456789", (o.size+9)/10)[:o.size]
	errs := make(chan error, o.clients)
	for i := range o.clients {
		// ends with its messages
		go func() { errs <- l.client(addr, fmt.Sprint("publisher ", i), n/o.clients, payload) }()
	}
	for range o.clients {
		if err := <-errs; err != nil {
			return err
		}
	}
	return nil
}

// client publishes n messages, to one topic after the other.
func (l *load) client(addr, id string, n int, payload string) error {
	c, err := dial(addr, id, true)
	if err != nil {
		return err
	}
	defer c.Close()
	room := make(chan struct{}, inFlight)
	ended := make(chan error, 1)
	go func() { // ends with the last acknowledgement, or the connection
		r, ack := bufio.NewReader(c), make([]byte, 4)
		for range n {
			if _, err := io.ReadFull(r, ack); err != nil || ack[0] != puback {
				ended <- fmt.Errorf("the node answers %x: %w", ack, err)
				return
			}
			<-room
		}
		ended <- nil
	}()
	w := bufio.NewWriter(c)
	for i := range n {
		select {
		case room <- struct{}{}:
		default:
			if err := w.Flush(); err != nil {
				return err
			}
			select {
			case room <- struct{}{}:
			case err := <-ended:
				return err
			}
		}
		id := i%60000 + 1
		if _, err := w.Write(packet(publishing, text(l.topics[i%len(l.topics)]), string([]byte{byte(id >> 8), byte(id)}), payload)); err != nil {
			return err
		}
	}
	if err := w.Flush(); err != nil {
		return err
	}
	return <-ended
}
