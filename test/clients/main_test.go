package clients

import (
	"encoding/hex"
	"flag"
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/target"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func TestMain(m *testing.M) {
	flag.Parse()
	if f := flag.Lookup("test.parallel"); f.Value.String() == f.DefValue {
		f.Value.Set("6") // the tests mostly wait and use little CPU
	}
	code := m.Run()
	target.StopAll()
	process.RemoveBinary()
	os.Exit(code)
}

// testTimeout is the timeout for expected events. It is long because starting forty processes on
// two cores is slow.
const testTimeout = 60 * time.Second

// message is a published or received message. Fields that a client does not report are -1.
type message struct {
	topic   string
	payload string
	qos     int
	retain  int
	user    map[string]string // user properties; MQTT 5.0 only
	expiry  int               // in seconds; MQTT 5.0 only
}

// job describes the work of one client.
type job struct {
	node    *target.Node
	version byte
	id      string
	keep    bool // request a persistent session
	filter  string
	qos     int
	will    *message
	user    map[string]string // user properties of SUBSCRIBE; MQTT 5.0 only
	window  int               // Receive Maximum, if the client supports setting it; MQTT 5.0 only
	// rules maps a payload prefix to the PUBACK reason code for the first delivery of a message.
	// The value hold means that no PUBACK is sent.
	rules map[string]int
	// answer, if set, makes the client respond to every message except probes. The response goes to
	// the message's response topic, or to this topic if the message has none.
	answer string
}

const hold = -1

// rule returns how the client acknowledges a message.
func (j job) rule(payload string, user map[string]string) int {
	for prefix, code := range j.rules {
		if strings.HasPrefix(payload, prefix) && user["delivery-count"] == "" {
			return code
		}
	}
	return 0
}

// A client drives one third-party client implementation.
type client interface {
	// ready fails or skips the test if the client is not installed.
	ready(t *testing.T)
	// speaks reports whether the client supports the MQTT version.
	speaks(version byte) bool
	// publish sends the messages in order and completes each QoS exchange before the next.
	publish(t *testing.T, j job, all []message) error
	// subscribe connects and subscribes. The messages go to the receiver.
	subscribe(t *testing.T, j job) *receiver
}

// kinds holds all client implementations, by name.
var kinds = map[string]client{
	"mosquitto":   mosquitto{},
	"paho-c":      pahoC{"paho_c"},
	"paho-c-sync": pahoC{"paho_cs"},
	"paho-python": script{python, "tcp"},
	"mqttjs":      script{node, "tcp"},
	"mqttjs-ws":   script{node, "ws"},
	"paho-go":     pahoGo3{"tcp"},
	"paho-go-ws":  pahoGo3{"ws"},
	"paho-go5":    pahoGo5{},
}

// names returns the sorted names of the installed clients that support a protocol version.
func names(t *testing.T, version byte) []string {
	var all []string
	for name, c := range kinds {
		if !c.speaks(version) {
			continue
		}
		skipped := false
		passed := t.Run("have "+name, func(t *testing.T) {
			defer func() { skipped = t.Skipped() }()
			c.ready(t)
		})
		if passed && !skipped {
			all = append(all, name)
		}
	}
	slices.Sort(all)
	return all
}

// receiver collects the messages of one subscriber.
type receiver struct {
	name   string
	stop   func(kill bool)      // disconnects the client, abruptly if kill is set
	signal func(syscall.Signal) // set only for clients that run as a process

	mu struct {
		sync.Mutex
		got     []message
		present string // Session Present flag, "0" or "1", if the client reports it
		ready   bool
		failed  error
	}
}

func (r *receiver) add(m message) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.got = append(r.mu.got, m)
}

// messages returns the received messages, excluding probes.
func (r *receiver) messages() []message {
	r.mu.Lock()
	defer r.mu.Unlock()
	var all []message
	for _, m := range r.mu.got {
		if !strings.HasPrefix(m.payload, "probe") {
			all = append(all, m)
		}
	}
	return all
}

func (r *receiver) has(payload string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(r.mu.got, func(m message) bool { return m.payload == payload })
}

func (r *receiver) err() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.mu.failed
}

var counter atomic.Int64

// run is one test run against one node, with unique names and a raw client.
type run struct {
	*testing.T
	node    *target.Node
	others  []*target.Node // the other nodes of the cluster, if any
	version byte
	number  int64
	raw     *wire.Conn
}

// spread assigns the test's clients to the nodes of a cluster in round-robin order.
func (r *run) spread(nodes []*target.Node) {
	r.node, r.others = nodes[0], nodes[1:]
	r.raw = wire.Dial(r.T, wire.TCP, r.node.TCP, wire.V311, "raw")
	r.raw.Join(wire.Connect{ClientID: r.id("raw"), Clean: true})
}

// both runs a test for both versions on the first back end.
func both(t *testing.T, test func(r *run)) {
	t.Helper()
	on(t, target.Backends()[:1], test)
}

// everywhere runs a test for both versions on all back ends in the full suite. With
// MILLRACE_TEST_ALL=1, the function both does too. One back end is usually enough, because
// test/spec shows that they behave alike.
func everywhere(t *testing.T, test func(r *run)) {
	t.Helper()
	on(t, tier.Choose(target.Backends()[:1], target.Backends()), test)
}

func on(t *testing.T, backends []string, test func(r *run)) {
	t.Parallel()
	if os.Getenv("MILLRACE_TEST_ALL") == "1" {
		backends = target.Backends()
	}
	for _, backend := range backends {
		for _, version := range []byte{wire.V311, wire.V5} {
			t.Run(backend+"/"+versionName(version), func(t *testing.T) {
				t.Parallel()
				r := &run{T: t, node: target.Shared(t, backend), version: version, number: counter.Add(1)}
				r.raw = wire.Dial(t, wire.TCP, r.node.TCP, wire.V311, "raw")
				r.raw.Join(wire.Connect{ClientID: r.id("raw"), Clean: true})
				test(r)
			})
		}
	}
}

func versionName(version byte) string {
	return map[byte]string{wire.V311: "3.1.1", wire.V5: "5.0"}[version]
}

func (r *run) id(name string) string    { return fmt.Sprintf("cl%d-%s", r.number, name) }
func (r *run) topic(name string) string { return fmt.Sprintf("clients%d/%s", r.number, name) }

func (r *run) job(name string) job {
	if len(r.others) > 0 { // rotate to the next node
		r.node, r.others = r.others[0], append(r.others[1:len(r.others):len(r.others)], r.node)
	}
	return job{node: r.node, version: r.version, id: r.id(name)}
}

// await waits for a condition.
func (r *run) await(what string, ok func() bool) {
	r.Helper()
	for deadline := time.Now().Add(testTimeout); !ok(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(deadline) {
			r.Fatalf("waited in vain for %s", what)
		}
	}
}

// probe publishes to a topic until the receiver gets a message, which shows that its subscription
// is active. Some clients do not report the SUBACK.
func (r *run) probe(recv *receiver, topic string) {
	r.Helper()
	token := fmt.Sprintf("probe%d", counter.Add(1))
	next := time.Now()
	r.await(recv.name+" to subscribe", func() bool {
		if err := recv.err(); err != nil {
			r.Fatalf("%s: %v", recv.name, err)
		}
		if time.Now().After(next) {
			r.raw.Publish(wire.Publish{Topic: topic, Payload: token})
			next = time.Now().Add(200 * time.Millisecond)
		}
		return recv.has(token)
	})
}

// exactly fails the test unless each wanted message was received once, in order for each topic and
// QoS.
func (r *run) exactly(recv *receiver, want []message) {
	r.Helper()
	deadline := time.Now().Add(testTimeout)
	for len(recv.messages()) < len(want) && time.Now().Before(deadline) {
		time.Sleep(10 * time.Millisecond)
	}
	got := recv.messages()
	streams := func(all []message) map[string][]string {
		m := map[string][]string{}
		for _, one := range all {
			key, _, _ := strings.Cut(one.payload, "#")
			m[key] = append(m[key], one.payload)
		}
		return m
	}
	have, need := streams(got), streams(want)
	for key, payloads := range need {
		if !slices.Equal(have[key], payloads) {
			r.Errorf("%s: of %q came %.200q, want %.200q", recv.name, key, have[key], payloads)
		}
		delete(have, key)
	}
	for key, payloads := range have {
		r.Errorf("%s: %.200q came, which nobody sent (%q)", recv.name, payloads, key)
	}
	flags := map[string]message{}
	for _, m := range want {
		flags[m.payload] = m
	}
	for _, m := range got {
		if w, ok := flags[m.payload]; ok && (m.qos >= 0 && m.qos != w.qos || m.retain >= 0 && m.retain != w.retain) {
			r.Errorf("%s: %q came at QoS %d, retain %d; want %d, %d", recv.name, m.payload, m.qos, m.retain, w.qos, w.retain)
		}
	}
}

// port splits an address, for clients that take the host and port separately.
func port(addr string) (host, number string) {
	host, number, err := net.SplitHostPort(addr)
	if err != nil {
		panic(err)
	}
	return host, number
}

func unhex(s string) string {
	b, err := hex.DecodeString(s)
	if err != nil {
		return "not hexadecimal: " + s
	}
	return string(b)
}
