package connectors

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// This file is the part of the conformance suite in which an error code does not tell the cause.

const maxFaultyBatch = 10

// skipMostTypesInGate keeps one type that fails by request and one that fails by connection.
func skipMostTypesInGate(t *testing.T) {
	if name := path.Base(t.Name()); name != "PostgreSQL" && name != "bridge" {
		tier.SkipInGate(t, "waits through backoffs")
	}
}

// One message fails for an unknown cause. It becomes a dead letter, although all other messages
// have its key.
func TestConformanceUnknownErrorForOne(t *testing.T) {
	t.Parallel()
	forEachType(t, func(t *testing.T, e *endpoint) {
		skipMostTypesInGate(t)
		e.injectFaults()
		s := startSite(t, append(e.settings, "partition_key=level:2")...)
		s.publishNumbers(3, 1)
		s.publish("odd/0", "unwanted")
		s.publishNumbers(20, 1)
		s.expectDelivery(e, 1)
	})
}

// All messages fail for an unknown cause. That is an outage: the backlog stays, in order.
func TestConformanceUnknownErrorForAll(t *testing.T) {
	t.Parallel()
	forEachType(t, func(t *testing.T, e *endpoint) {
		skipMostTypesInGate(t)
		e.injectFaults()
		s := startSite(t, e.settings...)
		s.publishNumbers(3, 1)
		s.expectDelivery(e, 0)
		e.failsAll.Store(true)
		time.Sleep(2 * faultPollInterval)
		s.publishNumbers(60, 12)
		s.waitForState("waiting")
		time.Sleep(3 * time.Second)
		if status, body := s.callAPI("POST", "/try"); status != http.StatusConflict {
			t.Errorf("the connector test gave %d %s, want a failure", status, body)
		}
		e.failsAll.Store(false)
		time.Sleep(2 * faultPollInterval)
		s.callAPI("POST", "/try")
		s.expectDelivery(e, 0)
	})
}

// One device's failing messages fill the sender's buffer. The other devices' messages still arrive.
func TestConformanceBurstOfUnknownErrors(t *testing.T) {
	t.Parallel()
	forEachType(t, func(t *testing.T, e *endpoint) {
		if slices.Contains(e.settings, "exactly_once=true") {
			t.Skip("at QoS 2, no message can be sent from beyond the buffer")
		}
		skipMostTypesInGate(t)
		e.injectFaults()
		s := startSite(t, append(e.settings, "paused=true")...)
		for range 12 {
			s.publish("odd/0", strings.Repeat("x", 900_000))
		}
		s.publishNumbers(20, 2)
		s.reload(farSettings(e.settings...)...)
		s.expectDelivery(e, 12)
	})
}

// startScriptedWebhook starts a webhook that answers each message with the status that respond
// chooses. It records the messages that get status 200.
func startScriptedWebhook(t *testing.T, e *endpoint, respond func(topic, payload string) int) (address string) {
	hook := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		status := respond(r.Header.Get("Mqtt-Topic"), string(body))
		if status == http.StatusOK {
			e.record(r.Header.Get("Mqtt-Topic"), string(body))
		}
		w.WriteHeader(status)
	}))
	t.Cleanup(hook.Close)
	return hook.Listener.Addr().String()
}

// A message that crashes the server behind a gateway stops no other, nor does it move the connector
// to a second address that is wrong.
func TestBadGatewayForOneMessage(t *testing.T) {
	t.Parallel()
	e := &endpoint{received: map[string][]string{}}
	first := startScriptedWebhook(t, e, func(topic, _ string) int {
		return map[bool]int{false: http.StatusOK, true: http.StatusBadGateway}[topic == "odd/0"]
	})
	second := startScriptedWebhook(t, e, func(string, string) int { return http.StatusNotFound })
	s := startSite(t, "url=http://"+first+","+second, "out=#")
	s.publish("odd/0", "unwanted")
	s.publishNumbers(20, 2)
	waitUntil(t, "the other messages are sent", func() bool { return s.state().Sent == 20 })
}

// The bad topics outnumber the controls of a round, both in the sender's buffer and after it.
func TestBurstOfUnknownErrorsOnManyTopics(t *testing.T) {
	t.Parallel()
	e := &endpoint{received: map[string][]string{}}
	settings := []string{"out=#", "url=http://" + startScriptedWebhook(t, e, func(topic, _ string) int {
		return map[bool]int{false: http.StatusOK, true: http.StatusInternalServerError}[strings.HasPrefix(topic, "odd/")]
	})}
	s := startSite(t, append(settings, "paused=true")...)
	for i := range 22 {
		s.publish(fmt.Sprint("odd/", i), strings.Repeat("x", 800_000))
	}
	s.publishNumbers(20, 2)
	s.reload(farSettings(settings...)...)
	waitUntil(t, "the other messages are sent", func() bool { return s.state().Sent == 20 })
}

// A later message does not overtake one that gets "unavailable", however often that happens.
func TestTransientErrorKeepsOrder(t *testing.T) {
	t.Parallel()
	tier.SkipInGate(t, "waits through backoffs")
	e := &endpoint{received: map[string][]string{}}
	var failures atomic.Int64
	s := startSite(t, "out=#", "url=http://"+startScriptedWebhook(t, e, func(_, payload string) int {
		if payload == "0" && failures.Add(1) <= 9 {
			return http.StatusServiceUnavailable
		}
		return http.StatusOK
	}))
	s.publishNumbers(3, 1)
	s.expectDelivery(e, 0)
}

// One success during an outage is evidence against the message that had failed before it, but not
// against the whole backlog.
func TestSingleSuccessDoesNotCondemnBacklog(t *testing.T) {
	t.Parallel()
	tier.SkipInGate(t, "waits through backoffs")
	e := &endpoint{received: map[string][]string{}}
	s := startSite(t, "out=#", "url=http://"+startScriptedWebhook(t, e, func(topic, _ string) int {
		return map[bool]int{false: http.StatusInternalServerError, true: http.StatusOK}[topic == "lucky"]
	}))
	s.publishNumbers(100, 1)
	s.publish("lucky", "control")
	waitUntil(t, "a message is dead-lettered", func() bool { return s.state().SetAside > 0 })
	if time.Sleep(3 * time.Second); s.state().SetAside > 9 {
		t.Errorf("%d dead letters", s.state().SetAside)
	}
}

func TestConformanceBatchTooLarge(t *testing.T) {
	t.Parallel()
	forEachType(t, func(t *testing.T, e *endpoint) {
		e.injectFaults()
		e.limitsBatches.Store(true)
		s := startSite(t, append(e.settings, "paused=true")...)
		s.publishNumbers(100, 2)
		s.reload(farSettings(e.settings...)...)
		s.expectDelivery(e, 0)
	})
}

// A web server that answers every request is not mistaken for the endpoint. For a webhook without a
// format, any 2xx status is a success, so the server redirects to its page.
func TestConformanceFalseSuccess(t *testing.T) {
	t.Parallel()
	forEachType(t, func(t *testing.T, e *endpoint) {
		isPlain := strings.HasPrefix(e.settings[0], "url=http") && !slices.ContainsFunc(e.settings, func(s string) bool { return strings.HasPrefix(s, "format=") })
		page := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if isPlain && r.URL.Path != "/login" {
				http.Redirect(w, r, "/login", http.StatusFound)
			} else {
				fmt.Fprint(w, "<!doctype html><title>Welcome</title>")
			}
		}))
		defer page.Close()
		right := e.link.redirect(page.Listener.Addr().String())
		s := startSite(t, append(e.settings, "timeout=2s")...)
		s.publishNumbers(5, 1)
		s.waitForState("waiting")
		if status, body := s.callAPI("POST", "/try"); status != http.StatusConflict || s.state().Sent > 0 {
			t.Errorf("the connector test gave %d %s, and the connector is at %+v", status, body, s.state())
		}
		e.link.redirect(right)
		s.callAPI("POST", "/try")
		s.expectDelivery(e, 0)
	})
}

// fails reports whether the endpoint fails a batch, in which each message names its topic once.
func (e *endpoint) fails(batch []byte) bool {
	n := bytes.Count(batch, []byte("ok/"))
	return bytes.Contains(batch, []byte("odd/")) || n > 0 && e.failsAll.Load() || n > maxFaultyBatch && e.limitsBatches.Load()
}

// injectHTTPFaults answers a failing request with status 500.
func (e *endpoint) injectHTTPFaults(t *testing.T, far string) {
	proxy := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: far})
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		if r.Body = io.NopCloser(bytes.NewReader(body)); e.fails(append([]byte(r.Header.Get("Mqtt-Topic")), body...)) {
			http.Error(w, "something went wrong", http.StatusInternalServerError)
		} else {
			proxy.ServeHTTP(w, r)
		}
	}))
	t.Cleanup(server.Close)
	e.link.redirect(server.Listener.Addr().String())
}

// injectStreamFaults closes the connection at a failing write.
func (e *endpoint) injectStreamFaults(t *testing.T, address string) {
	e.relayUnless(t, address, e.fails)
}

// relayUnless leads the link to address, and closes a connection at a write for which fails is
// true.
func (e *endpoint) relayUnless(t *testing.T, address string, fails func(written []byte) bool) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	relay := func(near net.Conn) {
		defer near.Close()
		far, err := net.Dial("tcp", address)
		if err != nil {
			return
		}
		defer far.Close()
		go func() { _, _ = io.Copy(near, far) }() // exits when either side closes
		buf := make([]byte, 64<<10)
		for n, err := near.Read(buf); err == nil && !fails(buf[:n]); n, err = near.Read(buf) {
			_, _ = far.Write(buf[:n])
		}
	}
	go func() { // exits when the listener closes
		for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
			go relay(conn) // exits when either side closes
		}
	}()
	e.link.redirect(ln.Addr().String())
}

// injectKafkaFaults answers a failing request with UNKNOWN_SERVER_ERROR.
func (e *endpoint) injectKafkaFaults(fake *kfake.Cluster) {
	fake.ControlKey(kmsg.Produce.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		fake.KeepControl()
		request, response := r.(*kmsg.ProduceRequest), r.ResponseKind().(*kmsg.ProduceResponse)
		var batch kmsg.RecordBatch
		topic := request.Topics[0]
		_ = batch.ReadFrom(topic.Partitions[0].Records) // the simulator reports a malformed batch
		records, _ := kgo.DefaultDecompressor().Decompress(batch.Records, kgo.CompressionCodecType(batch.Attributes&7))
		response.Topics = []kmsg.ProduceResponseTopic{{Topic: topic.Topic, TopicID: topic.TopicID, Partitions: []kmsg.ProduceResponseTopicPartition{{ErrorCode: kerr.UnknownServerError.Code}}}}
		return response, nil, e.fails(records)
	})
}

// faultPollInterval is how often the faults of an endpoint are copied to its database.
const faultPollInterval = 100 * time.Millisecond

// injectPostgresFaults raises internal_error for a failing row, and configuration_limit_exceeded
// for a large batch.
func (e *endpoint) injectPostgresFaults(t *testing.T, db *database.Postgres) {
	db.Query(`CREATE TABLE faults AS SELECT false AS fails_all, true AS limits_batches;
		CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
			IF EXISTS (SELECT FROM added, faults WHERE topic LIKE 'odd/%' OR fails_all) THEN RAISE SQLSTATE 'XX000'; END IF;
			IF (SELECT count(*) FROM added, faults WHERE limits_batches) > ` + strconv.Itoa(maxFaultyBatch) + ` THEN RAISE SQLSTATE '53400'; END IF;
			RETURN NULL;
		END $$;
		CREATE TRIGGER fail AFTER INSERT ON arrived REFERENCING NEW TABLE AS added EXECUTE FUNCTION fail()`)
	go func() { // exits when the test ends
		for ; t.Context().Err() == nil; time.Sleep(faultPollInterval / 2) {
			_, _ = db.TryQuery(fmt.Sprintf("UPDATE faults SET fails_all = %t, limits_batches = %t", e.failsAll.Load(), e.limitsBatches.Load()))
		}
	}()
}
