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
