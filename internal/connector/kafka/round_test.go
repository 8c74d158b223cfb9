package kafka

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
)

// beforeBuffering is a hook that runs before a record is buffered.
type beforeBuffering func(*kgo.Record)

func (f beforeBuffering) OnProduceRecordBuffered(r *kgo.Record) { f(r) }

// If the library sends the start of a round early, and Kafka rejects it, the rest of the round does
// not overtake it.
func TestSplitKafkaRoundFailsAsAWhole(t *testing.T) {
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, "old", "new"), kfake.BrokerConfigs(map[string]string{"message.max.bytes": "1000"}))
	if err != nil {
		t.Fatal(err)
	}
	defer cluster.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	var client *kgo.Client
	var flushing sync.WaitGroup
	defer flushing.Wait()
	split := beforeBuffering(func(r *kgo.Record) {
		if string(r.Value) == "tail" {
			flushing.Go(func() { _ = client.Flush(ctx) })
			time.Sleep(200 * time.Millisecond) // for the rejection to arrive
		}
	})
	var barrier roundBarrier
	client, err = kgo.NewClient(kgo.SeedBrokers(cluster.ListenAddrs()...), kgo.ManualFlushing(), kgo.WithHooks(&barrier, split),
		kgo.ProducerBatchCompression(kgo.NoCompression()), kgo.MetadataMinAge(10*time.Millisecond))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	produce := func(records ...*kgo.Record) []error {
		errs, err := barrier.produce(ctx, client, records)
		if err != nil {
			t.Fatal(err)
		}
		return errs
	}
	if errs := produce(&kgo.Record{Topic: "old"}); errs[0] != nil {
		t.Fatal(errs[0])
	}

	errs := produce(
		&kgo.Record{Topic: "old", Value: make([]byte, 2000)},
		&kgo.Record{Topic: "old", Value: []byte("tail")},
		&kgo.Record{Topic: "new"},
		&kgo.Record{Topic: "missing"},
	)
	if !errors.Is(errs[0], kerr.MessageTooLarge) || errs[1] == nil {
		t.Errorf("the large record: %v; the one after it: %v; want both to fail", errs[0], errs[1])
	}
	// Neither a topic without metadata nor one that does not exist blocks the round.
	if errs[2] != nil || !errors.Is(errs[3], kerr.UnknownTopicOrPartition) {
		t.Errorf("the new topic: %v; the missing topic: %v", errs[2], errs[3])
	}
}
