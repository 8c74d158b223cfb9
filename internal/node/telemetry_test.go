package node_test

import (
	"encoding/hex"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	collector "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/protobuf/proto"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// A message with a trace context gets one span in that trace, plus one per receiving client.
// Receivers see the context of the first span. The context is also propagated through queues.
func TestSpansOfAMessage(t *testing.T) {
	type span struct{ trace, parent, id, name, client string }
	spans := make(chan span, 100)
	s := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		var in collector.ExportTraceServiceRequest
		if err != nil || proto.Unmarshal(body, &in) != nil {
			t.Errorf("the collector gets what is no trace, at %s", r.URL)
		}
		for _, of := range in.ResourceSpans {
			for _, one := range of.ScopeSpans[0].Spans {
				x := span{hex.EncodeToString(one.TraceId), hex.EncodeToString(one.ParentSpanId), hex.EncodeToString(one.SpanId), one.Name, ""}
				for _, a := range one.Attributes {
					if a.Key == "messaging.client.id" {
						x.client = a.Value.GetStringValue()
					}
				}
				spans <- x
			}
		}
	}))
	defer s.Close()
	n := nodetest.Start(t, t.TempDir(), func(c *config.Config) { c.Telemetry.Endpoint = config.URL(s.URL) })
	const trace, parent = "0af7651916cd43dd8448eb211c80319c", "b7ad6b7169203331"
	for _, topic := range []string{"a", "$queue/a"} {
		sub, pub := nodetest.Join(t, n, "sub", false), nodetest.Join(t, n, "pub", false)
		sub.Subscribe(topic, 1)
		say := func(flags string) string {
			pub.Publish(wire.Publish{Topic: topic, Payload: "x", QoS: 1, Props: []wire.Prop{wire.User("traceparent", "00-"+trace+"-"+parent+"-"+flags)}})
			got := sub.Expect(wire.PUBLISH)
			sub.Write(wire.Ack(wire.PUBACK, got.ID))
			for _, p := range got.Props {
				if p.ID == wire.UserProperty && p.Key == "traceparent" {
					return p.Text
				}
			}
			t.Fatalf("%s: the context is lost: %v", topic, got.Props)
			return ""
		}
		if got := say("00"); got != "00-"+trace+"-"+parent+"-00" {
			t.Errorf("%s: who wants no spans gets %s", topic, got)
		}
		own := strings.Split(say("01"), "-")
		want := map[span]bool{{trace, parent, own[2], "publish", "pub"}: true, {trace, own[2], "", "send", "sub"}: true}
		for len(want) > 0 {
			select {
			case x := <-spans:
				if x.name == "send" {
					x.id = ""
				}
				if !want[x] {
					t.Errorf("%s: the collector has %+v, want %v", topic, x, want)
				}
				delete(want, x)
			case <-time.After(20 * time.Second):
				t.Fatalf("%s: the collector lacks %v", topic, want)
			}
		}
		sub.Close()
		pub.Close()
	}
}

// An unresponsive collector blocks neither publishers nor shutdown.
func TestSilentCollector(t *testing.T) {
	asked, over := make(chan struct{}, 100), make(chan struct{})
	s := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		asked <- struct{}{}
		<-over
	}))
	defer s.Close()
	defer close(over)
	n := nodetest.Start(t, t.TempDir(), func(c *config.Config) { c.Telemetry.Endpoint, c.Telemetry.OneIn = config.URL(s.URL), 1 })
	c := nodetest.Join(t, n, "c", false)
	c.Subscribe("a", 0)
	for i := range 5000 { // more than the export queue holds
		c.Publish(wire.Publish{Topic: "a", QoS: 1})
		c.Expect(wire.PUBLISH)
		if i == 2000 {
			<-asked
		}
	}
	if err := n.Stop(t.Context()); err != nil {
		t.Error(err)
	}
}
