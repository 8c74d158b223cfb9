package clients

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/target"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// perQoS is how many messages each client publishes at each QoS.
const perQoS = 5

// batch returns the messages that one client publishes. Each payload holds the stream name, '#' and
// a sequence number.
func batch(r *run, name string) []message {
	var all []message
	for qos := range 3 {
		for i := range perQoS {
			all = append(all, message{topic: r.topic("each/" + name), payload: fmt.Sprintf("%s-q%d#%d é %s", name, qos, i, strings.Repeat("x", i*40)), qos: qos})
		}
	}
	return all
}

// Every client subscribes and publishes. Each must receive all messages once, in order, at the
// publisher's QoS.
func TestEveryClientReceivesFromEveryOther(t *testing.T) { everywhere(t, (*run).eachToEach) }

// Every client receives all messages when the clients are connected to different nodes of a
// cluster.
func TestEveryClientReceivesAcrossNodes(t *testing.T) {
	first := wire.FreeAddress(t)
	nodes := []*target.Node{target.Start(t, target.Backends()[0], "cluster.address="+first)}
	for range 2 {
		nodes = append(nodes, target.Start(t, target.Backends()[0], "cluster.address=127.0.0.1:0", "cluster.join="+first))
	}
	both(t, func(r *run) {
		r.spread(nodes)
		r.eachToEach()
	})
}

func (r *run) eachToEach() {
	all := names(r.T, r.version)
	var receivers []*receiver
	for _, name := range all {
		j := r.job("sub-" + name)
		j.filter, j.qos = r.topic("each/#"), 2
		receivers = append(receivers, kinds[name].subscribe(r.T, j))
	}
	for _, recv := range receivers {
		r.probe(recv, r.topic("each/probe"))
	}
	var want []message
	var publishing sync.WaitGroup
	for _, name := range all {
		messages, j := batch(r, name), r.job("pub-"+name)
		want = append(want, messages...)
		publishing.Go(func() {
			if err := kinds[name].publish(r.T, j, messages); err != nil {
				r.Errorf("%s publishes: %v", name, err)
			}
		})
	}
	publishing.Wait()
	for _, recv := range receivers {
		r.exactly(recv, want)
	}
}

// A subscription at QoS 0 or 1 downgrades the QoS of delivered messages.
func TestSubscriptionDowngradesQoS(t *testing.T) {
	both(t, func(r *run) {
		var receivers []*receiver
		granted := map[*receiver]int{}
		for i, name := range names(r.T, r.version) {
			j := r.job("low-" + name)
			j.filter, j.qos = r.topic("low/#"), i%2
			recv := kinds[name].subscribe(r.T, j)
			receivers, granted[recv] = append(receivers, recv), i%2
		}
		for _, recv := range receivers {
			r.probe(recv, r.topic("low/probe"))
		}
		var want []message
		for qos := range 3 {
			m := message{topic: r.topic("low/a"), payload: fmt.Sprintf("low%d#0", qos), qos: qos}
			r.raw.Publish(wire.Publish{Topic: m.topic, Payload: m.payload, QoS: byte(qos)})
			want = append(want, m)
		}
		for _, recv := range receivers {
			lowered := make([]message, len(want))
			for i, m := range want {
				m.qos = min(m.qos, granted[recv])
				lowered[i] = m
			}
			r.exactly(recv, lowered)
		}
	})
}

// Every client publishes a retained message, and later subscribers receive all of them with the
// RETAIN flag. After each client clears its message with an empty payload, new subscribers receive
// none.
func TestRetained(t *testing.T) {
	both(t, func(r *run) {
		all := names(r.T, r.version)
		// A QoS 0 publisher can exit before the node has handled its message, so a subscriber
		// confirms the arrival.
		watch := r.job("watch")
		watch.filter, watch.qos = r.topic("retained/#"), 2
		watcher := kinds[map[byte]string{wire.V311: "paho-go", wire.V5: "paho-go5"}[r.version]].subscribe(r.T, watch)
		r.probe(watcher, r.topic("retained/probe"))
		publish := func(payload func(name string) string) {
			total := len(watcher.messages()) + len(all)
			var publishing sync.WaitGroup
			for i, name := range all {
				m := message{topic: r.topic("retained/" + name), payload: payload(name), qos: i % 3, retain: 1}
				publishing.Go(func() {
					if err := kinds[name].publish(r.T, r.job("ret-"+name), []message{m}); err != nil {
						r.Errorf("%s publishes: %v", name, err)
					}
				})
			}
			publishing.Wait()
			r.await("the retained messages", func() bool { return len(watcher.messages()) >= total })
			r.raw.Ping()
		}
		publish(func(name string) string { return "kept-" + name + "#0" })
		var want []message
		for i, name := range all {
			want = append(want, message{topic: r.topic("retained/" + name), payload: "kept-" + name + "#0", qos: i % 3, retain: 1})
		}
		late := func(round string, want []message) {
			var receivers []*receiver
			for _, name := range all {
				j := r.job(round + name)
				j.filter, j.qos = r.topic("retained/#"), 2
				receivers = append(receivers, kinds[name].subscribe(r.T, j))
			}
			for _, recv := range receivers {
				r.probe(recv, r.topic("retained/probe")) // arrives after the retained messages
				r.exactly(recv, want)
				recv.stop(false)
			}
		}
		late("first", want)
		publish(func(string) string { return "" })
		late("second", nil)
	})
}

// When a client loses its connection, all other clients receive its will message once. A normal
// disconnect publishes no will.
func TestWills(t *testing.T) {
	both(t, func(r *run) {
		watch := job{node: r.node, version: r.version, id: r.id("watch"), filter: r.topic("wills/#"), qos: 2}
		watcher := kinds[map[byte]string{wire.V311: "paho-go", wire.V5: "paho-go5"}[r.version]].subscribe(r.T, watch)
		type dying struct {
			job
			recv *receiver
			kill bool
		}
		var all []dying
		for i, name := range names(r.T, r.version) {
			for _, kill := range []bool{true, false} {
				j := r.job(fmt.Sprint("will-", name, kill))
				j.filter, j.qos = r.topic("wills/probe/"+j.id), 1
				j.will = &message{topic: r.topic("wills/" + name), payload: fmt.Sprintf("will-%s-%t#0", name, kill), qos: i % 3}
				all = append(all, dying{j, kinds[name].subscribe(r.T, j), kill})
			}
		}
		var want []message
		for _, d := range all {
			r.probe(d.recv, d.filter)
			d.recv.stop(d.kill)
			// When interrupted, mosquitto_sub sends Disconnect with Will Message (0x04).
			if d.kill || d.recv.name == "mosquitto" && r.version == wire.V5 {
				want = append(want, *d.will)
			}
		}
		r.exactly(watcher, want)
		last := message{topic: r.topic("wills/last"), payload: "last#0", qos: 1}
		r.raw.Publish(wire.Publish{Topic: last.topic, Payload: last.payload, QoS: 1})
		r.exactly(watcher, append(want, last)) // no other message has arrived
	})
}

// A client with a persistent session goes offline and reconnects. It receives every QoS 1 and QoS 2
// message published in the meantime, once.
func TestSessions(t *testing.T) {
	both(t, func(r *run) {
		all := names(r.T, r.version)
		for i, name := range all {
			if strings.HasPrefix(name, "paho-c") {
				continue // these clients always request a clean session
			}
			j := r.job("session-" + name)
			j.keep, j.filter, j.qos = true, r.topic("session/"+name), 2
			first := kinds[name].subscribe(r.T, j)
			r.probe(first, j.filter)
			first.stop(i%2 == 0)
			var want []message
			from := all[(i+1)%len(all)] // rotate through all publishers, including the C clients
			for n := range 6 {
				want = append(want, message{topic: j.filter, payload: fmt.Sprintf("away-q%d#%d", 1+n%2, n), qos: 1 + n%2})
			}
			if err := kinds[from].publish(r.T, r.job("away-"+name), want); err != nil {
				r.Errorf("%s publishes: %v", from, err)
			}
			second := kinds[name].subscribe(r.T, j)
			r.exactly(second, want)
			second.mu.Lock()
			if second.mu.present == "0" {
				r.Errorf("%s: the session is not present", name)
			}
			second.mu.Unlock()
			last := message{topic: j.filter, payload: "last#0", qos: 1}
			r.raw.Publish(wire.Publish{Topic: last.topic, Payload: last.payload, QoS: 1})
			r.exactly(second, append(want, last))
			second.stop(false)
		}
	})
}

// Payloads with every byte value, and a large payload, arrive unchanged. The Paho C subscribers
// print one line per message and stop at a zero byte, so their payloads omit the bytes that would
// interfere.
func TestBinaryPayloadsArriveUnchanged(t *testing.T) {
	tier.SkipInGate(t, "starts every client program several times")
	both(t, func(r *run) {
		var every, printed strings.Builder
		for b := range 256 {
			every.WriteByte(byte(b))
			if b != 0 && b != '\t' && b != '\n' && b != '\r' {
				printed.WriteByte(byte(b))
			}
		}
		all := names(r.T, r.version)
		for i, name := range all {
			bytes := every.String()
			j := r.job("bin-" + name)
			j.filter, j.qos = r.topic("bin/"+name), 2
			if strings.HasPrefix(name, "paho-c") {
				bytes = printed.String()
			}
			recv := kinds[name].subscribe(r.T, j)
			r.probe(recv, j.filter)
			var want []message
			from := all[(i+1)%len(all)]
			// The large payload has 51,200 bytes, which still fits on a command line in
			// hexadecimal.
			for _, p := range []string{"bytes#" + bytes, "large#" + strings.Repeat(bytes, 200)} {
				want = append(want, message{topic: j.filter, payload: p, qos: 1})
			}
			if err := kinds[from].publish(r.T, r.job("binp-"+name), want); err != nil {
				r.Errorf("%s publishes: %v", from, err)
			}
			r.exactly(recv, want)
			recv.stop(false)
		}
	})
}

// mosquitto_rr sends a request, and each client that supports it replies on the response topic.
func TestRequestResponse(t *testing.T) {
	tier.SkipInGate(t, "starts every client program several times")
	both(t, func(r *run) {
		need.Program(r.T, "mosquitto_rr")
		for _, name := range names(r.T, r.version) {
			if name == "mosquitto" || strings.HasPrefix(name, "paho-c") {
				continue // these clients only print messages and cannot respond
			}
			request, reply := r.topic("request/"+name), r.topic("reply/"+name)
			j := r.job("server-" + name)
			j.filter, j.qos, j.answer = request, 1, reply
			server := kinds[name].subscribe(r.T, j)
			r.probe(server, request)
			host, number := port(r.node.TCP)
			out, err := once("", "mosquitto_rr", "-h", host, "-p", number, "-V", map[byte]string{wire.V311: "mqttv311", wire.V5: "mqttv5"}[r.version],
				"-i", r.id("rr-"+name), "-t", request, "-e", reply, "-q", "1", "-m", "question", "-W", "30")
			if out = strings.TrimSpace(out); err != nil || out != "answer to question" {
				r.Errorf("answered by %s, mosquitto_rr says %q, %v", name, out, err)
			}
			server.stop(false)
		}
	})
}
