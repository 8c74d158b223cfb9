package sim

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/support/process"
)

// keepScene is what happens to the messages of a Keeping while they wait.
type keepScene string

const (
	longSession    keepScene = "long-session"
	noWorkers      keepScene = "no-workers"
	mistypedFilter keepScene = "mistyped-filter"
	lookAtQoS0     keepScene = "look-at-qos0"
	removedUser    keepScene = "removed-user"
	sameClientID   keepScene = "same-client-id"
	deadConsumer   keepScene = "dead-consumer"
	onlyConsumer   keepScene = "only-consumer"
	foreignFile    keepScene = "foreign-file"
)

var keepScenes = []keepScene{longSession, noWorkers, mistypedFilter, lookAtQoS0, removedUser, sameClientID, deadConsumer, onlyConsumer, foreignFile}

// newKeeping returns a scene with random sizes, and without faults.
func newKeeping(scene keepScene, r *rand.Rand) *Keeping {
	k := &Keeping{Scene: scene, Holder: inSession, QoS: 1, Messages: 50 + r.IntN(400), Size: pick(r, 8, 100, 2000), Absence: 15 * time.Second}
	switch scene {
	case longSession:
		k.Messages += 1000 + r.IntN(2000)
	case noWorkers:
		k.Holder, k.Absence = inBacklog, 6*time.Minute
	case mistypedFilter, lookAtQoS0:
		k.Holder = inQueue
	case removedUser:
		k.Holder = pick(r, inSession, inBacklog)
	case deadConsumer:
		k.Holder, k.Size = pick(r, inSession, inBacklog), pick(r, 20<<10, 50<<10, 200<<10)
		k.Messages = smallCapacity * 5 / 4 / k.Size
	case onlyConsumer:
		k.Holder, k.Size = pick(r, inQueue, inBacklog), pick(r, 20<<10, 50<<10, 200<<10)
		k.Messages = smallCapacity / k.Size
	case foreignFile:
		k.Holder, k.Size, k.Absence = pick(r, inSession, inBacklog, inQueue), pick(r, 10<<10, 20<<10), 40*time.Second
		k.Messages = leastShare / k.Size
	}
	return k
}

// leastShare is the number of bytes that one holder must be able to keep on a small disk.
const leastShare = smallCapacity / 8

func (k *Keeping) hasSmallDisk() bool {
	return k.Scene == deadConsumer || k.Scene == onlyConsumer || k.Scene == foreignFile
}

func (k *Keeping) hasLogins() bool { return k.Scene == removedUser || k.Scene == sameClientID }

func (r *keepRun) play() {
	if r.hasLogins() {
		r.createLogins()
	}
	switch r.Scene {
	case longSession:
		r.backend.leave()
		r.store()
		r.stayAway(nil)
	case noWorkers:
		r.playNoWorkers()
	case mistypedFilter:
		r.playMistypedFilter()
	case lookAtQoS0:
		r.playLookAtQoS0()
	case removedUser:
		r.playRemovedUser()
	case sameClientID:
		r.playSameClientID()
	case deadConsumer:
		r.playDeadConsumer()
		return // it may have lost its oldest messages
	case onlyConsumer:
		r.playOnlyConsumer()
	case foreignFile:
		r.playForeignFile()
	}
	if !r.hasViolation() {
		r.backend.collect()
	}
}

// playNoWorkers leaves a group without any subscription. The only worker unsubscribes, or in the
// variant replaces its session.
func (r *keepRun) playNoWorkers() {
	c := r.backend.subscribe(r.runCtx)
	if c == nil {
		return
	}
	if r.IsVariant {
		c.Disconnect(nil)
		if c = r.connect(r.runCtx, r.backend.name, client.Options{CleanStart: true}); c == nil {
			return
		}
	} else if _, err := c.Unsubscribe(r.runCtx, r.backend.filter); err != nil {
		r.reportViolation(ruleAnswer, "", "the worker cannot unsubscribe: %v", err)
	}
	c.Disconnect(nil)
	r.sleep(idleTime)
	r.store()
	r.stayAway(nil)
}

// playMistypedFilter has a worker subscribe with a filter that matches nothing, if early before the
// publishes. The backend has the right filter, in another group or in the variant in the same one.
func (r *keepRun) playMistypedFilter() {
	r.backend.filter = "$share/workers/$queue/jobs/eu/#"
	worker := r.newReceiver("worker", "$share/others/$queue/jobs/ue/#")
	if r.IsVariant {
		worker.filter = "$share/workers/$queue/jobs/ue/#"
	}
	if r.IsEarly {
		worker.leave()
	}
	r.store()
	stop := worker.start()
	r.stayAway(nil)
	stop()
	// A group takes another filter only while it has no members.
	if c := r.connect(r.runCtx, worker.name, client.Options{CleanStart: true}); c != nil {
		c.Disconnect(nil)
	}
}

// playLookAtQoS0 has a client subscribe to a work queue with QoS 0 after the publishes. If early,
// the backend has created its group before.
func (r *keepRun) playLookAtQoS0() {
	if r.IsEarly {
		r.backend.leave()
	}
	r.store()
	r.stayAway(func(ctx context.Context) {
		for ; ctx.Err() == nil; wait(ctx, time.Second) {
			c := r.connect(ctx, "colleague", client.Options{CleanStart: true})
			if c == nil {
				return
			}
			if c.SubscribeTo(ctx, 0, r.backend.filter) == nil {
				_, _ = c.Receive(ctx) // it leaves after one message, or when its node fails
			}
			c.Close()
		}
	})
}

// createLogins creates a user for each client. The guest may do nothing.
func (r *keepRun) createLogins() {
	var csv strings.Builder
	for _, name := range []string{"backend", "meter", "guest"} {
		fmt.Fprintf(&csv, "%s,%s\n", name, users.HashSecret([]byte(name)))
	}
	r.importUsers("upsert", "username,password_hash\n"+csv.String())
	r.applyRules("rules:\n  - {users: [backend, meter], allow: all}\n")
	r.sleep(time.Second)
}

// playRemovedUser removes the publisher's user, or in the variant its permission.
func (r *keepRun) playRemovedUser() {
	r.backend.leave()
	r.store()
	r.stayAway(func(ctx context.Context) {
		if r.IsVariant {
			r.applyRules("rules:\n  - {users: [backend], allow: all}\n")
			return
		}
		for end := time.Now().Add(startTime); time.Now().Before(end); r.sleep(idleTime) {
			if outcome, _ := r.request(0, http.MethodDelete, "users/meter", nil); outcome != model.Unknown {
				return
			}
		}
		r.reportViolation(ruleAnswer, "", "the user cannot be removed")
	})
}

// playSameClientID has another user try the backend's client ID on every node, with a clean
// session or in the variant with a persistent one.
func (r *keepRun) playSameClientID() {
	r.backend.leave()
	r.store()
	r.stayAway(func(ctx context.Context) {
		guest := &PlannedClient{Persistent: r.IsVariant, V311: r.V311}
		for i := 0; ctx.Err() == nil; i++ {
			o := guest.session(r.optionsOf("guest"))
			o.ClientID, o.Dial, o.URL = r.backend.name, r.clientProcess.DialContext, process.URL(r.nodes[i%len(r.nodes)].at(clientPort))
			if c, err := client.Dial(ctx, o); err == nil {
				r.logEvent("", "the guest connects to %s", nameOf(i%len(r.nodes)))
				select {
				case <-c.Done():
				case <-ctx.Done():
				}
				c.Close()
			}
			wait(ctx, 300*time.Millisecond)
		}
	})
}

// startHealthy starts a second receiver of the messages: a member of a group, or in the variant a
// subscriber.
func (r *keepRun) startHealthy() (healthy *keepReceiver, stop func()) {
	filter := r.topic
	if !r.IsVariant || r.Holder == inQueue {
		filter = "$share/healthy/" + r.topic
	}
	healthy = r.newReceiver("healthy", filter)
	healthy.leave()
	return healthy, healthy.start()
}

// playDeadConsumer publishes more than the disk holds. A healthy receiver must get all of it. The
// backend may lose only its oldest messages, only beyond its share, and not without an alarm.
func (r *keepRun) playDeadConsumer() {
	r.backend.leave()
	healthy, stop := r.startHealthy()
	defer stop()
	if !r.publish() || r.rejected > 0 && r.Fault.For == 0 {
		r.reportViolation(ruleKept, "", "a dead consumer stops a healthy one: %d messages are accepted, and %d rejected", len(r.accepted), r.rejected)
		return
	}
	healthy.checkComplete()
	r.stayAway(nil)
	defer r.backend.start()()
	missing := r.backend.awaitMessages()
	if left := len(r.accepted) - len(missing); left*r.Size < leastShare || !slices.Equal(missing, r.accepted[:len(missing)]) {
		r.backend.reportMissing(missing)
	}
	if _, overview := r.request(0, http.MethodGet, "overview", nil); len(missing) > 0 && !bytes.Contains(overview, []byte(`"messages_lost"`)) {
		r.reportViolation(ruleKept, "", "no alarm reports that %d messages were dropped", len(missing))
	}
}

// playOnlyConsumer publishes until the only receiver's holder rejects messages. Commands to a
// device must still be stored.
func (r *keepRun) playOnlyConsumer() {
	device := r.newReceiver("device", "commands")
	device.leave()
	r.backend.leave()
	if r.publish(); len(r.accepted)*r.Size < leastShare {
		r.reportViolation(ruleKept, "", "only %d KiB are accepted", len(r.accepted)*r.Size>>10)
	}
	if c := r.connect(r.runCtx, "operator", client.Options{CleanStart: true}); c != nil {
		if err := c.Publish(r.runCtx, &mqtt.Publish{Topic: []byte(device.filter), QoS: 1}); isRejection(err) {
			r.reportViolation(ruleKept, "", "a dead consumer stops the commands to a device: %v", err)
		}
		c.Disconnect(nil)
	}
	r.stayAway(nil)
}

// playForeignFile has another program fill all disks, while messages continue to arrive for the
// backend and a healthy receiver. If early, the file leaves a little more than storage.min_free.
func (r *keepRun) playForeignFile() {
	r.backend.leave()
	healthy, stop := r.startHealthy()
	defer stop()
	r.store()
	var left int64
	if r.IsEarly {
		left = smallCapacity / 6
	}
	r.logEvent("", "another program fills the disks, and leaves %d KiB", left>>10)
	r.forEachNode(func(m *Machine) { m.growForeignFile(left) })
	r.stayAway(func(ctx context.Context) {
		for ; ctx.Err() == nil && !r.hasViolation(); wait(ctx, 200*time.Millisecond) {
			r.publishBurst(1)
		}
	})
	r.logEvent("", "the file is removed")
	r.forEachNode((*Machine).removeForeignFile)
	healthy.checkComplete()
}
