package connectors

import (
	"encoding/binary"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// These tests give the simulator the documented behavior of particular Kafka services.

func newKafkaEndpoint(t *testing.T) (*endpoint, *kgo.Client, *kfake.Cluster) {
	e := &endpoint{link: newShapedLink(t, ""), received: map[string][]string{}}
	c, fake := e.startKafka(t)
	return e, c, fake
}

func TestKafkaCompression(t *testing.T) {
	for setting, want := range map[string]kgo.CompressionCodecType{"": kgo.CodecNone, "gzip": kgo.CodecGzip, "zstd": kgo.CodecZstd} {
		e, _, fake := newKafkaEndpoint(t)
		var got atomic.Int32
		fake.ControlKey(kmsg.Produce.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
			var batch kmsg.RecordBatch
			// The simulator reports a malformed batch.
			_ = batch.ReadFrom(r.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records)
			got.Store(int32(batch.Attributes & 7))
			return nil, nil, false
		})
		s := startSite(t, append(e.settings, "compression="+setting)...)
		s.publish("ok/0", strings.Repeat("21.5 ", 1000))
		if s.expectDelivery(e, 0); got.Load() != int32(want) {
			t.Errorf("compression %q uses the codec %d", setting, got.Load())
		}
	}
}

// Azure Event Hubs closes the connection at a request above its limit.
func TestKafkaRecordThatClosesTheConnection(t *testing.T) {
	t.Parallel()
	e, _, _ := newKafkaEndpoint(t)
	e.relayUnless(t, e.link.redirect(""), func(written []byte) bool {
		isProduce := len(written) > 6 && written[0] == 0 && binary.BigEndian.Uint16(written[4:]) == uint16(kmsg.Produce)
		return isProduce && binary.BigEndian.Uint32(written) > 1_046_528
	})
	s := startSite(t, e.settings...)
	s.publishNumbers(1, 1)
	s.publish("odd/camera", randomText(t, 1_200_000))
	s.publishNumbers(20, 1)
	s.expectDelivery(e, 1)
}

// Confluent Cloud refuses small segments.
func TestKafkaProgressTopicUnderAPolicy(t *testing.T) {
	e, _, fake := newKafkaEndpoint(t)
	fake.ControlKey(kmsg.CreateTopics.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		fake.KeepControl()
		topic, response := r.(*kmsg.CreateTopicsRequest).Topics[0], r.ResponseKind().(*kmsg.CreateTopicsResponse)
		response.Topics = []kmsg.CreateTopicsResponseTopic{{Topic: topic.Topic, ErrorCode: kerr.PolicyViolation.Code}}
		return response, nil, slices.ContainsFunc(topic.Configs, func(c kmsg.CreateTopicsRequestTopicConfig) bool { return c.Name == "segment.bytes" })
	})
	s := startSite(t, append(e.settings, "exactly_once=true")...)
	s.publishNumbers(5, 1)
	s.expectDelivery(e, 0)
}

func produceRecord(t *testing.T, c *kgo.Client, key, value string) {
	t.Helper()
	if err := c.ProduceSync(t.Context(), &kgo.Record{Topic: "ok", Key: []byte(key), Value: []byte(value)}).FirstErr(); err != nil {
		t.Fatal(err)
	}
}

func TestKafkaLiveOnlyDropsOlderRecords(t *testing.T) {
	e, c, _ := newKafkaEndpoint(t)
	settings := []string{e.settings[0], "in=ok -> cmd/%{key}", "live_only=cmd/valve"}
	produceRecord(t, c, "valve", "stale")
	produceRecord(t, c, "log", "kept")
	s := startSite(t, append(settings, "paused=true")...)
	s.publisher.Subscribe("cmd/#", 1)
	s.reload(farSettings(settings...)...)
	s.publisher.Deliver("cmd/log", "kept")
	produceRecord(t, c, "valve", "live")
	s.publisher.Deliver("cmd/valve", "live")
}

func TestKafkaInboundTopicCreatedAgain(t *testing.T) {
	t.Parallel()
	e, c, _ := newKafkaEndpoint(t)
	s := startSite(t, e.settings[0], "in=ok -> cmd/%{key}", "timeout=1s")
	s.publisher.Subscribe("cmd/#", 1)
	produceRecord(t, c, "a", "before")
	s.publisher.Deliver("cmd/a", "before")
	waitUntil(t, "the offset is committed", func() bool { return s.state().Received == 1 })
	setKafkaTopic(t, c, false)
	setKafkaTopic(t, c, true)
	produceRecord(t, c, "a", "after")
	s.publisher.Deliver("cmd/a", "after")
}
