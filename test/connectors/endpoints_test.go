package connectors

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
)

// endpoint is the remote system of a connector named far, behind a link. It accepts messages on
// ok/#, and permanently rejects those on bad/#. Payloads are text.
type endpoint struct {
	link     *shapedLink
	settings []string // of the connector
	reason   string   // part of the reason for a rejection
	// injectFaults, called before the connector starts, makes the endpoint fail the messages on
	// odd/# with an error of unknown cause. It also enables failsAll and limitsBatches.
	injectFaults  func()
	failsAll      atomic.Bool // every message fails like those on odd/#
	limitsBatches atomic.Bool // so does a batch of more than maxFaultyBatch messages

	// faults holds the failures of TestContract that apply to this type; see contract_test.go.
	faults contractFaults

	mu       sync.Mutex
	received map[string][]string // payloads by topic, in order of arrival; guarded by mu
}

// connectorTypes lists a way to start an endpoint for each type of connector.
var connectorTypes = map[string]func(*testing.T, *endpoint){
	"bridge":        startBrokerEndpoint,
	"shared bridge": withSettings(startBrokerEndpoint, "client_id=site", "in=commands/#"),
	"exactly once":  withSettings(startBrokerEndpoint, "exactly_once=true"),
	"webhook":       startWebhookEndpoint,
	"webhook batch": withSettings(startWebhookEndpoint, "batch=100"),
	"NDJSON":        withSettings(startWebhookEndpoint, "format=ndjson", "out={from: '#', columns: {topic: topic, payload: text}}"),
	"Kafka":         startKafkaEndpoint,
	"PostgreSQL":    startPostgresEndpoint,
	"InfluxDB":      startInfluxEndpoint,
	"program":       startProgramEndpoint,
}

func withSettings(start func(*testing.T, *endpoint), settings ...string) func(*testing.T, *endpoint) {
	return func(t *testing.T, e *endpoint) {
		start(t, e)
		e.settings = append(e.settings, settings...)
	}
}

// farSettings returns the full names of settings for the connector named far.
func farSettings(settings ...string) (full []string) {
	for _, s := range settings {
		full = append(full, "connectors.far."+s)
	}
	return full
}

// record stores a message, unless it must be rejected.
func (e *endpoint) record(topic, payload string) (accepted bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if accepted = !strings.HasPrefix(topic, "bad/"); accepted {
		e.received[topic] = append(e.received[topic], payload)
	}
	return accepted
}

// writeFile writes a file in a temporary directory and returns its path.
func writeFile(t *testing.T, content string, mode os.FileMode) string {
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(content), mode); err != nil {
		t.Fatal(err)
	}
	return path
}

func startBrokerEndpoint(t *testing.T, e *endpoint) {
	far := mosquitto(t, "acl_file "+writeFile(t, "pattern readwrite ok/#\npattern read commands/#\n", 0o600))
	e.link.redirect(far)
	e.settings, e.reason = []string{"url=" + process.URL(e.link.address()), "out=#"}, "0x87"
	e.injectFaults, e.faults = func() { e.injectStreamFaults(t, far) }, e.brokerFaults(t, far)
	c, err := client.Dial(t.Context(), client.Options{URL: far, CleanStart: true})
	if err == nil {
		_, err = c.Subscribe(t.Context(), &mqtt.Subscribe{Subscriptions: []mqtt.Subscription{{Filter: []byte("ok/#"), QoS: 1}}})
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	go func() { // exits when the client closes
		for m, err := c.Receive(context.Background()); err == nil; m, err = c.Receive(context.Background()) {
			e.record(string(m.Topic), string(m.Payload))
		}
	}()
}

// jsonLine is a message as programs and webhook batches receive it.
type jsonLine struct{ Topic, Payload string }

func startWebhookEndpoint(t *testing.T, e *endpoint) {
	hook := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(r.Body)
		lines := []jsonLine{{r.Header.Get("Mqtt-Topic"), string(body)}}
		if len(body) == 0 && lines[0].Topic == "" {
			lines = nil // an empty write
		} else if r.Header.Get("Content-Type") == "application/x-ndjson" {
			err = json.Unmarshal(fmt.Appendf(nil, "[%s]", bytes.ReplaceAll(bytes.TrimSpace(body), []byte("\n"), []byte(","))), &lines)
		}
		for _, l := range lines {
			if strings.HasPrefix(l.Topic, "bad/") {
				http.Error(w, "unknown device", http.StatusUnprocessableEntity)
				return
			}
		}
		if err != nil {
			w.WriteHeader(http.StatusRequestTimeout)
			return
		}
		for _, l := range lines {
			e.record(l.Topic, l.Payload)
		}
	}))
	t.Cleanup(hook.Close)
	e.link.redirect(hook.Listener.Addr().String())
	e.faults = e.httpFaults(t, hook.Listener.Addr().String())
	e.injectFaults = func() { e.injectHTTPFaults(t, hook.Listener.Addr().String()) }
	e.settings, e.reason = []string{"url=http://" + e.link.address() + "/in?tags=a,b", "out=#"}, "422 Unprocessable Entity: unknown device"
}

// advertisingListener is a listener that reports another address.
type advertisingListener struct {
	net.Listener
	addr net.Addr
}

func (l advertisingListener) Addr() net.Addr { return l.addr }

// startKafka starts a Kafka simulator that is reachable through link. It also returns a client that
// bypasses the link and consumes the topic ok. The topic small accepts only tiny records.
func startKafka(t *testing.T, link *shapedLink, options ...kfake.Opt) *kgo.Client {
	c, _ := startKafkaCluster(t, link, options...)
	return c
}

func startKafkaCluster(t *testing.T, link *shapedLink, options ...kfake.Opt) (*kgo.Client, *kfake.Cluster) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	link.redirect(ln.Addr().String())
	listen := func(string, string) (net.Listener, error) { return advertisingListener{ln, link.Addr()}, nil }
	fake, err := kfake.NewCluster(append(options, kfake.NumBrokers(1), kfake.ListenFn(listen))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(fake.Close)
	direct := func(ctx context.Context, network, _ string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, network, ln.Addr().String())
	}
	c, err := kgo.NewClient(kgo.SeedBrokers(link.address()), kgo.Dialer(direct), kgo.ConsumeTopics("ok"), kgo.ProducerBatchCompression(kgo.NoCompression()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	request := kmsg.NewPtrCreateTopicsRequest()
	for name, limit := range map[string]string{"ok": "8000000", "small": "100"} {
		request.Topics = append(request.Topics, kmsg.CreateTopicsRequestTopic{
			Topic: name, NumPartitions: 1, ReplicationFactor: 1, Configs: []kmsg.CreateTopicsRequestTopicConfig{{Name: "max.message.bytes", Value: &limit}},
		})
	}
	if _, err := request.RequestWith(t.Context(), c); err != nil {
		t.Fatal(err)
	}
	c.ForceMetadataRefresh()
	return c, fake
}

// findHeader returns the value of a record's header, or "".
func findHeader(r *kgo.Record, key string) string {
	for _, h := range r.Headers {
		if h.Key == key {
			return string(h.Value)
		}
	}
	return ""
}

func startKafkaEndpoint(t *testing.T, e *endpoint) { e.startKafka(t) }

func (e *endpoint) startKafka(t *testing.T) (*kgo.Client, *kfake.Cluster) {
	c, fake := startKafkaCluster(t, e.link)
	e.faults = e.kafkaFaults(t, c, fake)
	e.injectFaults = func() { e.injectKafkaFaults(fake) }
	e.settings, e.reason = []string{"url=kafka://" + e.link.address(), "out=ok/# -> ok,odd/# -> ok,bad/# -> small"}, "topic small: MESSAGE_TOO_LARGE"
	go func() { // exits when the test ends
		for t.Context().Err() == nil {
			c.PollFetches(t.Context()).EachRecord(func(r *kgo.Record) { e.record(findHeader(r, "mqtt-topic"), string(r.Value)) })
		}
	}()
	return c, fake
}

// relayArgument makes the test binary act as the program of an exec connector.
const relayArgument = "-relay-to"

// relayStandardStreams connects standard input and output to a server, like a program that stores
// messages in a remote database. It exits if the server is unreachable.
func relayStandardStreams(address string) {
	conn, err := net.Dial("tcp", address)
	if err == nil {
		go func() { // exits with the process
			_, _ = io.Copy(conn, os.Stdin)
			os.Exit(0)
		}()
		_, err = io.Copy(os.Stdout, conn)
	}
	fmt.Fprintln(os.Stderr, "lost the database:", err)
	os.Exit(1)
}

func startProgramEndpoint(t *testing.T, e *endpoint) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	serve := func(conn net.Conn) {
		defer conn.Close()
		lines := json.NewDecoder(bufio.NewReader(conn))
		for l := (jsonLine{}); lines.Decode(&l) == nil; {
			if e.record(l.Topic, l.Payload) {
				fmt.Fprintln(conn, "ok")
			} else {
				fmt.Fprintln(conn, "no unknown device")
			}
		}
	}
	go func() { // exits when the listener closes
		for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
			go serve(conn) // exits when the link closes the connection
		}
	}()
	self, err := os.Executable()
	if err != nil {
		t.Fatal(err)
	}
	e.link.redirect(ln.Addr().String())
	e.injectFaults = func() { e.injectStreamFaults(t, ln.Addr().String()) }
	script := writeFile(t, fmt.Sprintf("#!/bin/sh\nexec %s %s %s\n", self, relayArgument, e.link.address()), 0o700)
	e.settings, e.reason = []string{"url=exec://" + script, "out=#"}, "unknown device"
	e.faults = e.programFaults(t, script)
}
