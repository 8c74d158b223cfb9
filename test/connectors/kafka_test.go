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

	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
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
	case <-time.After(testTimeout):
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
	case <-time.After(testTimeout):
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
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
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

// Aborted records are skipped, binary headers are omitted, and a missing topic is reported without
// stopping the others.
func TestInboundKafkaRecordsAreFiltered(t *testing.T) {
	link := newShapedLink(t, "")
	startKafka(t, link)
	producer, err := kgo.NewClient(kgo.SeedBrokers(link.address()), kgo.TransactionalID("erp"), kgo.DefaultProduceTopic("ok"))
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	for _, commit := range []kgo.TransactionEndTry{kgo.TryAbort, kgo.TryCommit} {
		r := &kgo.Record{Value: []byte(strconv.FormatBool(bool(commit))), Headers: []kgo.RecordHeader{{Key: "attempts", Value: []byte{0, 0, 0, 1}}, {Key: "from", Value: []byte("erp")}}}
		if err := errors.Join(producer.BeginTransaction(), producer.ProduceSync(t.Context(), r).FirstErr(), producer.EndTransaction(t.Context(), commit)); err != nil {
			t.Fatal(err)
		}
	}
	link.setDown(true)
	s := startSite(t, "url=kafka://"+link.address(), "in=ok -> cmd,misspelt -> other")
	s.publisher.Subscribe("cmd", 1)
	link.setDown(false)
	if p := s.publisher.Deliver("cmd", "true"); findUserProperty(p, "from") != "erp" || findUserProperty(p, "attempts") != "" {
		t.Errorf("the message has the properties %v", p.Props)
	}
	waitUntil(t, "the error names the topic", func() bool { return strings.Contains(s.state().Error, "topic misspelt") })
	if _, body := s.callAPI("POST", "/try"); !strings.Contains(string(body), "topic misspelt") {
		t.Errorf("the connector test gave %s", body)
	}
}

// Two connectors that form a loop through Kafka pass a message once. An empty payload is never a
// tombstone.
func TestKafkaLoopEnds(t *testing.T) {
	link := newShapedLink(t, "")
	reader := startKafka(t, link)
	n := startEditableNode(t, []string{
		"connectors.to.url=kafka://" + link.address(), "connectors.to.out=# -> ok",
		"connectors.from.url=kafka://" + link.address(), "connectors.from.in=ok -> echo/%{key}",
	})
	c := n.join("client")
	c.Subscribe("echo/#", 1)
	payloads := []string{"", "first", "last"}
	for _, payload := range payloads {
		c.Publish(wire.Publish{Topic: "a", Payload: payload, QoS: 1})
		c.Deliver("echo/a", payload)
	}
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	for _, want := range payloads {
		records := reader.PollRecords(ctx, 1).Records()
		if len(records) != 1 || records[0].Value == nil || string(records[0].Value) != want {
			t.Fatalf("Kafka has %+v, want a record with the value %q", records, want)
		}
	}
}

func TestKafkaFindsSASLMechanism(t *testing.T) {
	fake, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "ok"), kfake.EnableSASL(), kfake.Superuser("SCRAM-SHA-256", "u", "secret"))
	if err != nil {
		t.Fatal(err)
	}
	defer fake.Close()
	for mechanism, works := range map[string]bool{"": true, "scram-sha-256": true, "scram-sha-512": false} {
		s := startSite(t, "url=kafka://"+fake.ListenAddrs()[0], "out=# -> ok", "username=u", "password_file="+writeFile(t, "secret\n", 0o600), "sasl_mechanism="+mechanism)
		if status, body := s.callAPI("POST", "/try"); (status == 200) != works {
			t.Errorf("%s: the connector test gave %d %s", mechanism, status, body)
		}
	}
}
