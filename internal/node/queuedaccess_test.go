package node

import (
	"fmt"
	"math"
	"strconv"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/test/support/wire"
)

const allowAll = "  - {allow: all}\n"

// newQueuedRig returns a node with ACL rules. A message from each of anna and carl waits in the
// session "door" and in the backlog of the session "worker", and is retained.
func newQueuedRig(t *testing.T) *reviewRig {
	r := newReviewRig(t, func(r *reviewRig, c *config.Config) {
		r.writeUsers("anna", "ben", "carl")
		c.Access.Rules = r.write("rules.yaml", "rules:\n"+allowAll)
	})
	for id, filter := range map[string]string{"door": "from/#", "worker": "$share/g/from/#"} {
		c := r.join(persistentLogin(id, "ben"))
		c.Subscribe(filter, 1)
		c.Leave()
	}
	for deadline := time.Now().Add(20 * time.Second); len(r.store.Queues.Backlogs()) == 0; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the group has no backlog")
		}
	}
	for _, user := range []string{"anna", "carl"} {
		r.join(persistentLogin(user, user)).Publish(wire.Publish{Topic: "from/" + user, Payload: "x", QoS: 1, Retain: true})
	}
	return r
}

// expectQueued checks that the session and the backlog deliver the messages of exactly these users.
func (r *reviewRig) expectQueued(users ...string) {
	r.t.Helper()
	door, worker := r.join(persistentLogin("door", "ben")), r.join(persistentLogin("worker", "ben"))
	r.join(persistentLogin("marker", "ben")).Publish(wire.Publish{Topic: "from/ben", Payload: "x", QoS: 1})
	for _, user := range append(users, "ben") {
		door.Deliver("from/"+user, "x")
		worker.Deliver("from/"+user, "x")
	}
}

var revocationsOfAnna = map[string]func(r *reviewRig){
	"removal": func(r *reviewRig) { r.writeUsers("ben", "carl") },
	"denial":  func(r *reviewRig) { r.write("rules.yaml", "rules:\n  - {users: anna, deny: publish}\n"+allowAll) },
}

func TestQueuedMessagesOutliveTheRightsOfTheirPublisher(t *testing.T) {
	for name, revoke := range revocationsOfAnna {
		for _, restarts := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", restart ", restarts), func(t *testing.T) {
				r := newQueuedRig(t)
				revoke(r)
				if r.mustReload(); restarts {
					r.restart()
				}
				r.expectQueued("anna", "carl")
				late := r.join(persistentLogin("late", "ben"))
				late.Subscribe("from/anna", 1) // its retained message is withheld
				late.Subscribe("from/carl", 1)
				late.Deliver("from/carl", "x")
			})
		}
	}
}

func TestReceiverWithoutPermissionGetsNoQueuedMessages(t *testing.T) {
	r := newQueuedRig(t)
	r.write("rules.yaml", "rules:\n  - {users: ben, deny: receive, topics: [from/anna]}\n"+allowAll)
	r.mustReload()
	r.expectQueued("carl")
}

// A revocation from before the upgrade stays in effect, and a later one withdraws nothing.
func TestUpgradeKeepsEarlierRevocations(t *testing.T) {
	for name, revoke := range revocationsOfAnna {
		t.Run(name, func(t *testing.T) {
			r := newQueuedRig(t)
			if r.store.Replicas.Document(catalog.RevocationSweep).Version != 0 {
				t.Fatal("a new node has swept")
			}
			revoke(r)
			pending := catalog.ConfigDocument{Text: strconv.FormatUint(math.MaxUint64, 10), Version: 1}
			if err := r.store.Replicas.WriteDocument(t.Context(), catalog.WriteConfigDocument{Name: catalog.RevocationSweep, ConfigDocument: pending}); err != nil {
				t.Fatal(err)
			}
			r.restart()
			r.writeUsers("ben")
			r.restart()
			r.expectQueued("carl")
		})
	}
}
