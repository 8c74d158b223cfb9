package queues_test

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/mqtt"
)

func TestRedriveRestoresExpiry(t *testing.T) {
	r := newRig(t, func(*queues.Options) {})
	// A publisher property, not dead-letter metadata.
	own := mqtt.UserProperties(nil).Append(queues.PropExpires, "1")
	for name, expires := range map[string]int64{"expiring": r.Clock().Now() + 3_600_000, "lasting": 0} {
		q := r.use(name)
		c := r.consume(q, partition.GroupSpec{Name: "g"}, 1)
		m := &partition.Message{Props: own, Payload: []byte("m"), QoS: 1, Expires: expires}
		if _, _, err := q.Publish(t.Context(), m); err != nil {
			t.Fatal(err)
		}
		r.settle(r.want("the message", "m#1")[0], queues.Rejected)
		r.unsettled(q, "g", 0)
		c.Detach(false)
		if k := r.kept(r.Find([]byte(name + ".dlq"))); len(k) != 1 || k[0].Message.Expires != 0 {
			t.Fatalf("%s: dead letters %+v, want one that does not expire", name, k)
		}
		r.redrive(name+".dlq", 1)
		k := r.kept(q)
		if len(k) != 1 || k[0].Message.Expires != expires || string(k[0].Message.Props) != string(own) {
			t.Errorf("%s: redriven %+v, want the expiry %d and the original properties", name, k, expires)
		}
	}
}

// Expired dead letters stay, and do not keep a redrive from reaching the others in time.
func TestRedriveLeavesExpiredDeadLetters(t *testing.T) {
	const expired = 300 // more than one batch
	r := newRig(t, nil)
	r.consume(r.use("orders"), partition.GroupSpec{Name: "g"}, 1)
	var props mqtt.UserProperties
	for _, key := range []string{queues.PropReason, queues.PropQueue, queues.PropPartition, queues.PropOffset, queues.PropGroup} {
		props = props.Append(key, "g")
	}
	letters := r.use("orders.dlq")
	for range expired {
		if _, _, err := letters.Publish(t.Context(), &partition.Message{Props: props.Append(queues.PropExpires, "1"), QoS: 1}); err != nil {
			t.Fatal(err)
		}
	}
	r.store(letters, "", "lasting")
	got, err := r.Redrive(t.Context(), "orders.dlq", queues.RedriveRequest{Limit: 1000})
	if want := (queues.RedriveResult{Moved: 1, Expired: expired, Left: expired}); got != want || err != nil {
		t.Errorf("got %+v, %v, want %+v", got, err, want)
	}
	r.want("after the redrive", "lasting#1")
}
