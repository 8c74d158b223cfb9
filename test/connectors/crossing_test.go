package connectors

import (
	"fmt"
	"io"
	"maps"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/target"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// gated starts a TCP proxy that forwards nothing while gate is locked, and returns its address.
func gated(t *testing.T, to string, gate *sync.RWMutex) string {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	pass := func(from, to net.Conn) {
		_, _ = io.Copy(gatedWriter{to, gate}, from)
		from.Close()
		to.Close()
	}
	go func() { // exits with the listener; its goroutines exit with their connections
		for a, err := ln.Accept(); err == nil; a, err = ln.Accept() {
			if b, err := net.Dial("tcp", to); err != nil {
				a.Close()
			} else {
				go pass(a, b)
				go pass(b, a)
			}
		}
	}()
	return process.URL(ln.Addr().String())
}

type gatedWriter struct {
	to   io.Writer
	gate *sync.RWMutex
}

func (w gatedWriter) Write(b []byte) (int, error) {
	w.gate.RLock()
	defer w.gate.RUnlock()
	return w.to.Write(b)
}

// Two brokers that both changed or cleared a retained topic while disconnected converge on the same
// value. Mosquitto's bridges would swap the two values.
func TestConflictingRetainedMessagesConverge(t *testing.T) {
	begin := func(t *testing.T, url string, once bool, settings ...string) string {
		settings = append(settings, "connectors.far.url="+url, "connectors.far.out=a/#", "connectors.far.timeout=1m", fmt.Sprint("connectors.far.exactly_once=", once))
		return target.Start(t, target.Backends()[0], settings...).TCP
	}
	for _, once := range []bool{false, true} {
		t.Run(fmt.Sprint("Mosquitto, exactly once ", once), func(t *testing.T) {
			var gate sync.RWMutex
			far := mosquitto(t, "set_tcp_nodelay true")
			cross(t, &gate, begin(t, gated(t, far, &gate), once, "connectors.far.in=a/#"), far)
		})
		t.Run(fmt.Sprint("two Millraces, exactly once ", once), func(t *testing.T) {
			var gate sync.RWMutex
			west := wire.FreeAddress(t)
			east := begin(t, gated(t, west, &gate), once)
			begin(t, gated(t, east, &gate), once, "listeners.mqtt.address="+west)
			cross(t, &gate, east, west)
		})
	}
}

// side is a client of one of the two brokers, with the retained values that it has received.
type side struct {
	*wire.Conn
	has   map[string]string
	heard int
}

func (s *side) retain(topic string, payloads ...string) {
	for _, payload := range payloads {
		s.Publish(wire.Publish{Topic: topic, Payload: payload, QoS: 2, Retain: true})
	}
}

// receiveUntil receives retained state updates until the marker message arrives.
func (s *side) receiveUntil(mark string) {
	for p := s.Message(); string(p.Payload) != mark; p = s.Message() {
		if p.Topic != "a/mark" {
			s.has[p.Topic] = string(p.Payload)
			s.heard++
		}
	}
}

func cross(t *testing.T, gate *sync.RWMutex, east, west string) {
	sides := [2]*side{{Conn: joined(t, east, "east")}, {Conn: joined(t, west, "west")}}
	for _, s := range sides {
		s.has = map[string]string{}
		s.Subscribe("a/#", 1)
	}
	// Messages are forwarded in order, so after two round trips each side has also received any
	// echoes from the other.
	marks := 0
	rest := func() {
		for i := range 4 {
			marks++
			mark := fmt.Sprint("mark ", marks)
			sides[i%2].Publish(wire.Publish{Topic: "a/mark", Payload: mark, QoS: 2})
			sides[0].receiveUntil(mark)
			sides[1].receiveUntil(mark)
		}
	}
	for i, from := range sides { // wait until the connectors are connected
		for came := false; !came; {
			from.Publish(wire.Publish{Topic: "a/mark", Payload: fmt.Sprint("from ", i), QoS: 1})
			for p, err := sides[1-i].ReadWithin(50 * time.Millisecond); err == nil; p, err = sides[1-i].ReadWithin(50 * time.Millisecond) {
				sides[1-i].Acknowledge(p)
				came = came || string(p.Payload) == fmt.Sprint("from ", i)
			}
		}
	}
	for _, s := range sides {
		s.retain("a/calm", "1", "2", "", "3", "")
		rest()
	}
	if sides[0].heard != 10 || sides[1].heard != 10 {
		t.Errorf("of 10 states that crossed no other, %d and %d were heard", sides[0].heard, sides[1].heard)
	}
	changes := [][]string{{"x"}, {"y", "z"}, {""}, {"u", ""}, {"", "v"}}
	gate.Lock()
	for e := range changes {
		for w := range changes {
			sides[0].retain(fmt.Sprintf("a/%d/%d", e, w), changes[e]...)
			sides[1].retain(fmt.Sprintf("a/%d/%d", e, w), changes[w]...)
		}
	}
	gate.Unlock()
	rest()
	if !maps.Equal(sides[0].has, sides[1].has) || len(sides[0].has) != 1+len(changes)*len(changes) {
		t.Errorf("the two have\n%q\n%q", sides[0].has, sides[1].has)
	}
}
