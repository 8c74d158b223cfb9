package connectors

import (
	"context"
	"crypto/rand"
	"errors"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/process"
	"github.com/millrace-mq/millrace/test/wire"
)

// Kafka records arrive in order for each key, even though Kafka fails intermittently and the node
// is killed at its first offset commit. A record whose key is not a valid topic is dead-lettered,
// and later records still arrive.
func TestInboundKafkaRecordsArriveInOrder(t *testing.T) {
	fake, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(2, "commands"))
	if err != nil {
		t.Fatal(err)
	}
	defer fake.Close()
	var asked atomic.Int32
	commits, killed := make(chan struct{}), make(chan struct{})
	goOn := sync.OnceFunc(func() { close(killed) })
	defer goOn()
	fake.ControlKey(int16(kmsg.OffsetCommit), func(kmsg.Request) (kmsg.Response, error, bool) {
		fake.KeepControl()
		n := asked.Add(1)
		if n == 1 {
			close(commits)
			<-killed
		}
		return nil, errors.New("the connection ends"), n%5 == 3
	})
	client, err := kgo.NewClient(kgo.SeedBrokers(fake.ListenAddrs()...), kgo.DefaultProduceTopic("commands"))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	const total = 600
	produce := func(from, to int) {
		t.Helper()
		var list []*kgo.Record
		for i := from; i < to; i++ {
			r := &kgo.Record{Key: []byte(strconv.Itoa(i % 3)), Value: []byte(strconv.Itoa(i)), Headers: []kgo.RecordHeader{{Key: "from", Value: []byte("erp")}}}
			if i == 100 {
				r.Key = []byte("#")
			}
			list = append(list, r)
		}
		if err := client.ProduceSync(t.Context(), list...).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}
	here := process.New(t, "", "connectors.lake.url=kafka://"+fake.ListenAddrs()[0], "connectors.lake.in=commands -> cmd/%{key}", "limits.max_queued_messages=10000")
	here.Start()
	near := returned(t, here.Addr, "near")
	near.Subscribe("cmd/+", 1)
	produce(0, total/2)
	select {
	case <-commits:
	case <-time.After(patience):
		t.Fatal("Kafka does not hear that records are here")
	}
	here.Kill()
	goOn()
	here.Start()
	near = returned(t, here.Addr, "near")
	produce(total/2, total)
	next := map[string]int{"cmd/0": 0, "cmd/1": 1, "cmd/2": 2}
	for left := total; left > 1; { // record 100 has a different key and is not delivered here
		p := near.Message()
		if all := p.Props.All(wire.UserProperty); len(all) != 1 || all[0] != wire.User("from", "erp") {
			t.Errorf("%v has no header of the record", p)
		}
		n, err := strconv.Atoi(string(p.Payload))
		want, known := next[p.Topic]
		if want == 100 { // skip the record with the different key
			want += 3
		}
		if !known || err != nil || n > want {
			t.Fatalf("%q of %s came, not %d", p.Payload, p.Topic, want)
		}
		if n == want {
			left--
			next[p.Topic] = want + 3
		}
	}
	near.Subscribe("$queue/connector.lake.refused", 1)
	if p := near.Message(); string(p.Payload) != "100" {
		t.Errorf("%q is set aside", p.Payload)
	}
}

// With exactly_once, consumers that read committed records receive each message once and in order.
// This includes a transaction that Kafka commits after the requesting node was killed.
func TestKafkaExactlyOnce(t *testing.T) {
	fake, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "telemetry"), kfake.BrokerConfigs(map[string]string{"message.max.bytes": "20000"}))
	if err != nil {
		t.Fatal(err)
	}
	defer fake.Close()
	// A long record was produced; its commit is blocked until the kill.
	var produced, holds atomic.Bool
	commits, killed := make(chan struct{}), make(chan struct{})
	goOn := sync.OnceFunc(func() { close(killed) })
	defer goOn()
	fake.ControlKey(int16(kmsg.Produce), func(r kmsg.Request) (kmsg.Response, error, bool) {
		fake.KeepControl()
		for _, topic := range r.(*kmsg.ProduceRequest).Topics {
			produced.Store(produced.Load() || len(topic.Partitions[0].Records) > 1000)
		}
		return nil, nil, false
	})
	fake.ControlKey(int16(kmsg.EndTxn), func(r kmsg.Request) (kmsg.Response, error, bool) {
		if fake.KeepControl(); r.(*kmsg.EndTxnRequest).Commit && produced.Load() && !holds.Swap(true) {
			close(commits)
			<-killed
		}
		return nil, nil, false
	})
	here := process.New(t, "", "connectors.lake.url=kafka://"+fake.ListenAddrs()[0], "connectors.lake.out=# -> telemetry", "connectors.lake.exactly_once=true")
	here.Start()
	const total, first, tooLarge = 60, 20, 40
	publish := func(from, to int) {
		near := joined(t, here.Addr, "near")
		for i := from; i < to; i++ {
			text := strconv.Itoa(i) + " "
			for size := map[int]int{first: 3000, tooLarge: 45000}[i]; len(text) < size; {
				text += rand.Text()
			}
			near.Publish(wire.Publish{Topic: "a", Payload: text, QoS: 1})
		}
	}
	publish(0, first+1)
	select {
	case <-commits:
	case <-time.After(patience):
		t.Fatal("nothing is committed")
	}
	here.Kill()
	goOn()
	here.Start()
	publish(first+1, total)
	client, err := kgo.NewClient(kgo.SeedBrokers(fake.ListenAddrs()...), kgo.ConsumeTopics("telemetry"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	for next := 0; next < total; {
		all := client.PollFetches(ctx)
		if err := all.Err0(); err != nil {
			t.Fatalf("after %d: %v", next-1, err)
		}
		for _, r := range all.Records() {
			if !strings.HasPrefix(string(r.Value), strconv.Itoa(next)+" ") {
				t.Fatalf("%.10q came, not %d", r.Value, next)
			}
			if next++; next == tooLarge {
				next++
			}
		}
	}
}
