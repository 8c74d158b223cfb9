package sim

import (
	"encoding/json"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/support/wire"
	"github.com/millrace-mq/millrace/tools/simbuild"
)

func TestHealthyClientsDoNotWait(t *testing.T) {
	const ms = time.Millisecond
	for i, l := range []Liveness{
		{Fault: isKilled, RoundTrip: ms},
		{Fault: isFrozen, RoundTrip: ms},
		{Fault: isDeaf, RoundTrip: ms},
		{Fault: isDistant, RoundTrip: ms, By: 300 * ms},
		{Fault: isFlapping, RoundTrip: ms, By: 400 * ms},
		{Fault: hasSlowDisk, RoundTrip: ms, By: 100 * ms},
		{Fault: isUnplugged, RoundTrip: 300 * ms},
	} {
		t.Run(fmt.Sprint(l.Fault), func(t *testing.T) {
			if delegate(t) {
				return
			}
			l.Node = i % 3
			checkPlan(t, &Plan{Seed: 1, Nodes: 3, Liveness: &l})
		})
	}
}

// runScript runs f instead of the devices of a liveness plan, on a healthy cluster.
func runScript(t *testing.T, f func(r *livenessRun)) {
	checkPlan(t, &Plan{Seed: 1, Nodes: 3, plant: func(w *World) {
		r := w.newLivenessRun(Liveness{RoundTrip: 300 * time.Millisecond})
		r.awaitMoves()
		f(r)
	}})
}

func (r *livenessRun) join(name string, node int, isPersistent bool) *device {
	d := r.newDevice(name, r.nodes[node], isPersistent)
	d.connect()
	return d
}

// The request takes a fast path through the third node, while its SUBSCRIBE is still on a slow
// link.
func TestReplyToPipelinedRequestArrives(t *testing.T) {
	if delegate(t) {
		return
	}
	runScript(t, func(r *livenessRun) {
		r.setLinkFault(&Fault{Kind: slow, From: 0, To: 1, By: 60 * time.Millisecond}, true)
		for i := range 6 { // some of the sessions are on each node
			service, caller := r.join(fmt.Sprint("service", i), 1, true), r.join(fmt.Sprint("caller", i), 0, i%2 == 0)
			service.subscribe("calls")
			caller.call()
			if r.sleep(time.Second); caller.replies.Load() != 1 {
				t.Errorf("%s gets %d replies", caller.name, caller.replies.Load())
			}
			service.request("UNSUBSCRIBE", wire.Unsubscribe(wire.V5, service.nextID(), []string{"calls"}), wire.UNSUBACK)
			service.close()
			caller.close()
		}
	})
}

func TestDrainedDistantNodeAddsNoLatency(t *testing.T) {
	if delegate(t) {
		return
	}
	const oneWay = 150 * time.Millisecond
	runScript(t, func(r *livenessRun) {
		var cluster struct{ Node uint64 }
		_, body := r.request(2, http.MethodGet, "cluster", nil)
		if err := json.Unmarshal(body, &cluster); err != nil {
			t.Error(err)
		}
		r.request(2, http.MethodPut, fmt.Sprintf("cluster/nodes/%d/drain", cluster.Node), nil)
		for i := range 2 {
			r.setLinkFault(&Fault{Kind: slow, From: i, To: 2, By: oneWay}, true)
		}
		r.sleep(recoveryTime)
		r.awaitMoves()
		began := time.Now()
		near := r.join("near", 0, false)
		near.subscribe("replies/near")
		near.publish(wire.Publish{Topic: "replies/far", Payload: "stored", QoS: 1, Retain: true})
		if took := time.Since(began); took > pollTime {
			t.Errorf("the requests take %v", took)
		}
		far := r.join("far", 2, false) // it finds both in effect
		far.publish(wire.Publish{Topic: "replies/near", QoS: 1})
		far.subscribe("replies/far")
		if r.sleep(time.Second); near.replies.Load() != 1 || far.replies.Load() != 1 {
			t.Errorf("the clients get %d and %d messages", near.replies.Load(), far.replies.Load())
		}
		began = time.Now()
		if near.subscribe("commands"); time.Since(began) < 2*oneWay {
			t.Error("a SUBSCRIBE does not wait for a drained node that has a client")
		}
		near.close()
		far.close()
	})
}

func TestKickTakesEffectWhileOwnerStops(t *testing.T) {
	if delegate(t) {
		return
	}
	runScript(t, func(r *livenessRun) {
		var devices []*device
		for i := range 48 {
			devices = append(devices, r.join(fmt.Sprint("device", i), 1, true))
		}
		for i := range 3 {
			r.setLinkFault(&Fault{Kind: slow, From: i, To: (i + 1) % 3, By: 5 * time.Millisecond}, true)
		}
		r.devices.Go(func() { r.restartNode(r.nodes[0], time.Second, r.stop) })
		for _, d := range devices {
			r.devices.Go(func() {
				outcome, body := r.request(2, http.MethodDelete, "clients/"+d.name, nil)
				r.sleep(answerTime)
				d.socket.send(wire.Pingreq())
				if p := <-d.responses; p.Type == wire.PINGRESP && outcome != model.Unknown {
					t.Errorf("%s is still connected after the response %q", d.name, body)
				}
				d.close()
			})
			r.sleep(3 * time.Millisecond)
		}
		r.devices.Wait()
	})
}

// A node with a slow disk gives up a subscriber's shard, while it writes a message to that shard
// for a publisher whose socket is on a healthy node.
func TestLostShardWriteDisconnectsNoPublisher(t *testing.T) {
	t.Parallel()
	checkCase(t, simbuild.Case{Seed: 120000357})
}
