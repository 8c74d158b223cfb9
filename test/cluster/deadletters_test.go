package cluster

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// A jobRig tests the workers of a queue or of a shared subscription group.
type jobRig struct {
	*nodes
	t *testing.T
	// node is the node of the workers.
	node                   int
	topic, filter, letters string
}

// forEachJobRig runs a test for a queue and for a backlog, with their workers on each node in turn.
// Their leaders are thus local and remote.
func forEachJobRig(t *testing.T, no *nodes, name string, test func(jobRig)) {
	for node := range 3 {
		name := fmt.Sprint(name, node)
		t.Run(name+" queue", func(t *testing.T) {
			test(jobRig{no, t, node, "$queue/" + name, "$queue/" + name, "$queue/" + name + ".dlq"})
		})
		t.Run(name+" backlog", func(t *testing.T) {
			r := jobRig{no, t, node, name, "$share/workers/" + name, "$share/workers$dlq/" + name}
			founder := no.joinPersistent(node, name, 3600)
			founder.Subscribe(r.filter, 1)
			founder.Leave()
			test(r)
		})
	}
}

func (r jobRig) isQueue() bool { return r.topic == r.filter }

// subscribe connects a clean session.
func (r jobRig) subscribe(id, filter string, qos byte, props ...wire.Prop) *wire.Conn {
	c := wire.Dial(r.t, wire.TCP, r.addr(r.node), wire.V5, id)
	c.Join(wire.Connect{ClientID: id + r.topic, Clean: true, Props: props})
	c.Subscribe(filter, qos)
	return c
}

func (r jobRig) publish(payload string, qos byte) {
	c := r.joinClean(0, "publisher")
	c.Publish(wire.Publish{Topic: r.topic, Payload: payload, QoS: qos})
	c.Leave()
}

// expect returns the next message without acknowledging it.
func (r jobRig) expect(c *wire.Conn, payload string) wire.Packet {
	r.t.Helper()
	p := c.Expect(wire.PUBLISH)
	if string(p.Payload) != payload {
		r.t.Fatalf("got %v, want the payload %.20q", p, payload)
	}
	return p
}

func TestDeadLetterLeavesOnlyWhenAcknowledged(t *testing.T) {
	forEachJobRig(t, start(t, 3, "queues.defaults.max_deliveries=1"), "kept", func(r jobRig) {
		large := strings.Repeat("x", 2000)
		for i, payload := range []string{large, "small"} {
			worker := r.subscribe("worker", r.filter, 1)
			r.publish(payload, 2)
			r.expect(worker, payload)
			worker.Close()
			// The next worker must not take the session over first, because that is no failure.
			if r.isQueue() {
				r.awaitOutput(r.t, r.node, "queue show "+strings.TrimPrefix(r.letters, "$queue/")+" -o json", fmt.Sprintf(`"messages":%d,`, i+1))
			} else {
				r.awaitOutput(r.t, r.node, "group list $dlq/"+r.topic+" -o json", fmt.Sprintf(`"depth":%d,`, i+1))
			}
		}
		reader := r.subscribe("reader", r.letters, 2, wire.Num(wire.MaximumPacketSize, 1000))
		p := r.expect(reader, "small")
		reader.Write(wire.AckCode(map[byte]byte{1: wire.PUBACK, 2: wire.PUBREC}[p.QoS()], p.ID, byte(mqtt.PayloadFormatInvalid)))
		reader.Quiet()
		reader.Leave()

		operator := r.subscribe("operator", r.letters, 1)
		got := []string{string(operator.Message().Payload), string(operator.Message().Payload)}
		if !slices.Contains(got, large) || !slices.Contains(got, "small") {
			r.t.Errorf("the dead letters are %.20q", got)
		}
	})
}

func TestDeadLetterOfQoS0NeedsAnAcknowledgement(t *testing.T) {
	r := jobRig{nodes: standalone(t), t: t, topic: "$queue/jobs.dlq"}
	reader := r.subscribe("reader", r.topic, 1)
	r.publish("letter", 0)
	r.expect(reader, "letter")
	reader.Leave()

	operator := r.joinClean(0, "operator")
	operator.Write(wire.Subscribe(wire.V5, operator.ID(), []wire.Sub{{Filter: r.topic, Options: 1}}, wire.User("start", "latest")))
	if p := operator.Expect(wire.SUBACK); p.Codes[0] != byte(mqtt.ImplementationSpecificError) {
		t.Errorf("a group may skip the dead letters: %v", p)
	}
	operator.Subscribe(r.topic, 1)
	r.expect(operator, "letter")
}
