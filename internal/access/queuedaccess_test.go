package access_test

import (
	"fmt"
	"math"
	"strconv"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

const allowAll = "  - {allow: all}\n"

// newQueuedRig returns a node with ACL rules. A message from each of anna and carl waits in the
// session "door" and in the backlog of the session "worker", and is retained.
func newQueuedRig(t *testing.T) *nodetest.Rig {
	r := nodetest.NewRig(t, func(r *nodetest.Rig, c *config.Config) {
		r.WriteUsers("anna", "ben", "carl")
		c.Access.Rules = r.Write("rules.yaml", "rules:\n"+allowAll)
	})
	for id, filter := range map[string]string{"door": "from/#", "worker": "$share/g/from/#"} {
		c := r.Join(nodetest.PersistentLogin(id, "ben"))
		c.Subscribe(filter, 1)
		c.Leave()
	}
	for deadline := time.Now().Add(20 * time.Second); len(r.Internals().Store.Queues.Backlogs()) == 0; time.Sleep(time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("the group has no backlog")
		}
	}
	for _, user := range []string{"anna", "carl"} {
		r.Join(nodetest.PersistentLogin(user, user)).Publish(wire.Publish{Topic: "from/" + user, Payload: "x", QoS: 1, Retain: true})
	}
	return r
}

// expectQueued checks that the session and the backlog deliver the messages of exactly these users.
func expectQueued(r *nodetest.Rig, users ...string) {
	r.T.Helper()
	door, worker := r.Join(nodetest.PersistentLogin("door", "ben")), r.Join(nodetest.PersistentLogin("worker", "ben"))
	r.Join(nodetest.PersistentLogin("marker", "ben")).Publish(wire.Publish{Topic: "from/ben", Payload: "x", QoS: 1})
	for _, user := range append(users, "ben") {
		door.Deliver("from/"+user, "x")
		worker.Deliver("from/"+user, "x")
	}
}

var revocationsOfAnna = map[string]func(r *nodetest.Rig){
	"removal": func(r *nodetest.Rig) { r.WriteUsers("ben", "carl") },
	"denial":  func(r *nodetest.Rig) { r.Write("rules.yaml", "rules:\n  - {users: anna, deny: publish}\n"+allowAll) },
}

func TestQueuedMessagesOutliveTheRightsOfTheirPublisher(t *testing.T) {
	for name, revoke := range revocationsOfAnna {
		for _, restarts := range []bool{false, true} {
			t.Run(fmt.Sprint(name, ", restart ", restarts), func(t *testing.T) {
				r := newQueuedRig(t)
				revoke(r)
				if r.MustReload(); restarts {
					restart(r)
				}
				expectQueued(r, "anna", "carl")
				late := r.Join(nodetest.PersistentLogin("late", "ben"))
				late.Subscribe("from/anna", 1) // its retained message is withheld
				late.Subscribe("from/carl", 1)
				late.Deliver("from/carl", "x")
			})
		}
	}
}

func TestReceiverWithoutPermissionGetsNoQueuedMessages(t *testing.T) {
	r := newQueuedRig(t)
	r.Write("rules.yaml", "rules:\n  - {users: ben, deny: receive, topics: [from/anna]}\n"+allowAll)
	r.MustReload()
	expectQueued(r, "carl")
}

// A revocation from before the upgrade stays in effect, and a later one withdraws nothing.
func TestUpgradeKeepsEarlierRevocations(t *testing.T) {
	for name, revoke := range revocationsOfAnna {
		t.Run(name, func(t *testing.T) {
			r := newQueuedRig(t)
			if r.Internals().Store.Replicas.Document(catalog.RevocationSweep).Version != 0 {
				t.Fatal("a new node has swept")
			}
			revoke(r)
			pending := catalog.ConfigDocument{Text: strconv.FormatUint(math.MaxUint64, 10), Version: 1}
			if err := r.Internals().Store.Replicas.WriteDocument(t.Context(), catalog.WriteConfigDocument{Name: catalog.RevocationSweep, ConfigDocument: pending}); err != nil {
				t.Fatal(err)
			}
			restart(r)
			r.WriteUsers("ben")
			restart(r)
			expectQueued(r, "carl")
		})
	}
}
