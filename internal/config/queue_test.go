package config

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"
	"time"
)

// Queue settings round-trip through JSON, with durations as strings. Unmarshaling leaves absent
// settings unchanged.
func TestQueueJSON(t *testing.T) {
	q := Default().Queues.Defaults
	q.MaxAge, q.MaxBytes, q.Capture = 36*time.Hour, 10*GiB, []string{"a/#"}
	b, err := json.Marshal(q)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{`"max_age":"36h"`, `"max_bytes":10737418240`, `"capture":["a/#"]`, `"group_prefetch":[]`, `"paused":false`, `"partition_key":""`} {
		if !strings.Contains(string(b), want) {
			t.Errorf("%s lacks %s", b, want)
		}
	}
	var back Queue
	if err := json.Unmarshal(b, &back); err != nil || !reflect.DeepEqual(back, q) {
		t.Errorf("%+v came back as %+v: %v", q, back, err)
	}
	if err := json.Unmarshal([]byte(`{"lease":"1m30s","max_bytes":"1GiB","max_age":"720h0m0s"}`), &back); err != nil {
		t.Fatal(err)
	}
	q.Lease, q.MaxBytes, q.MaxAge = 90*time.Second, GiB, 720*time.Hour
	if !reflect.DeepEqual(back, q) {
		t.Errorf("%+v, want %+v", back, q)
	}
}

// Set assigns one setting at a time, as the flags of `millrace queue` do. It appends to a list, and
// an empty string clears the list.
func TestQueueSet(t *testing.T) {
	var q Queue
	for _, x := range [][3]string{
		{"capture", "a/#", ""}, {"capture", "b", ""}, {"max_age", "30d", ""}, {"max_bytes", "10GiB", ""},
		{"max_age", "5x", `"5x" is not a valid duration`}, {"overflow", "burst", "(accepted: reject, drop_oldest, auto)"}, {"partitions", "0", "out of range"}, {"leese", "1s", "closest match: lease"},
	} {
		if err := q.Set(x[0], x[1]); (err == nil) != (x[2] == "") || err != nil && !strings.Contains(err.Error(), x[2]) {
			t.Errorf("%s %s: %v, want %q", x[0], x[1], err, x[2])
		}
	}
	if q.Get("capture") != "a/# b" || q.Get("max_age") != "30d" || q.Get("max_bytes") != "10GiB" {
		t.Errorf("%+v", q)
	}
	if err := q.Set("capture", ""); err != nil || q.Capture != nil {
		t.Errorf("%q: %v", q.Capture, err)
	}
}

func TestDeclaredQueuesInheritDefaultsFromEverySource(t *testing.T) {
	c, err := Load(Source{
		File: file(t, "queues:\n  declared:\n    in.file: {partitions: 1}\n"),
		Env: []string{
			"MILLRACE_QUEUES__DECLARED__ENV__PARTITIONS=1",
			"MILLRACE_QUEUES__DEFAULTS__PARTITIONS=4",
			"MILLRACE_QUEUES__DEFAULTS__REPLICA_SYNC=all",
		},
		Flags: []Flag{
			{"--set", "queues.declared.flag.partitions", "1"},
			{"--set", "queues.defaults.retention", "log"},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"in.file", "env", "flag"} {
		q := c.Queues.Declared[name]
		if q.Partitions != 1 || q.ReplicaSync != "all" || q.Retention != "log" {
			t.Errorf("%s: got %d, %s and %s, want 1, all and log", name, q.Partitions, q.ReplicaSync, q.Retention)
		}
	}
}

func TestDeclaredDeadLetterQueueInheritsFromItsSource(t *testing.T) {
	c, err := Load(Source{File: file(t, `
queues:
  defaults: {max_age: 1h, max_message_size: 2MiB}
  declared: {orders: {max_message_size: 4MiB}, orders.dlq: {max_depth: 7}, other.dlq: {max_depth: 7}}
`)})
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]Size{"orders.dlq": 4 * MiB, "other.dlq": 2 * MiB} {
		if q := c.Queues.Declared[name]; q.MaxAge != 0 || q.MaxMessageSize != want || q.MaxDepth != 7 {
			t.Errorf("%s: %+v", name, q)
		}
	}
}
