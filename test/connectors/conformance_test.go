package connectors

import (
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// This file is the conformance suite: every type of connector must pass each test. To add a type,
// extend connectorTypes.

// forEachType runs test with an endpoint of each connector type.
func forEachType(t *testing.T, test func(*testing.T, *endpoint)) {
	for _, name := range slices.Sorted(maps.Keys(connectorTypes)) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e := &endpoint{link: newShapedLink(t, ""), received: map[string][]string{}}
			connectorTypes[name](t, e)
			test(t, e)
		})
	}
}

// site is a node with a connector named far, and a client that publishes on it.
type site struct {
	*editableNode
	publisher *wire.Conn
	published map[string][]string // payloads by topic, except for those on bad/# and odd/#
}

// startSite starts a node whose connector has the given settings.
func startSite(t *testing.T, settings ...string) *site {
	n := &editableNode{t: t, base: []string{"node.data_dir=" + t.TempDir(), "listeners.mqtt.address=127.0.0.1:0", "admin.address=127.0.0.1:0", "history.enabled=false"}}
	n.base = append(n.base, "listeners.mqtt.tenant=*")
	t.Cleanup(n.stop)
	n.restart(farSettings(settings...)...)
	return &site{n, n.join("publisher"), map[string][]string{}}
}

func (s *site) publish(topic, payload string) {
	s.t.Helper()
	if s.publisher.Publish(wire.Publish{Topic: topic, Payload: payload, QoS: 1}); !strings.HasPrefix(topic, "bad/") && !strings.HasPrefix(topic, "odd/") {
		s.published[topic] = append(s.published[topic], payload)
	}
}

// publishNumbers publishes count messages, spread over the given number of topics.
func (s *site) publishNumbers(count, topics int) {
	s.t.Helper()
	for i := range count {
		topic := fmt.Sprintf("ok/%d", i%topics)
		s.publish(topic, strconv.Itoa(len(s.published[topic])))
	}
}

// callAPI sends a request for the connector to the admin API, and returns the status and the body.
func (s *site) callAPI(method, action string) (int, []byte) {
	s.t.Helper()
	request, _ := http.NewRequest(method, fmt.Sprintf("http://%s/api/v1/connectors/far%s", s.node.AdminAddr(), action), nil)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		s.t.Fatal(err)
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return response.StatusCode, body
}

func (s *site) state() (d adminapi.ConnectorDetail) {
	s.t.Helper()
	if _, body := s.callAPI("GET", ""); json.Unmarshal(body, &d) != nil {
		s.t.Fatalf("invalid connector state %s", body)
	}
	return d
}

// waitForState waits until the connector has the given state, and returns its error.
func (s *site) waitForState(want string) (cause string) {
	s.t.Helper()
	waitUntil(s.t, "the connector is "+want, func() bool {
		d := s.state()
		cause = d.Error
		return d.State == want
	})
	return cause
}

// expectDelivery waits until the backlog is empty and e has every published message. The first
// copies must be in order for each topic, and deadLetters messages must have been dead-lettered.
func (s *site) expectDelivery(e *endpoint, deadLetters uint64) {
	s.t.Helper()
	d := s.state()
	for end := time.Now().Add(testTimeout); (d.Waiting > 0 || d.SetAside < deadLetters) && time.Now().Before(end); d = s.state() {
		time.Sleep(10 * time.Millisecond)
	}
	if d.Waiting > 0 || d.SetAside != deadLetters {
		s.t.Fatalf("the connector is at %+v, want no backlog and %d dead letters", d, deadLetters)
	}
	for topic, want := range s.published {
		var got []string
		waitUntil(s.t, "the endpoint has all messages of "+topic, func() bool {
			e.mu.Lock()
			defer e.mu.Unlock()
			seen := map[string]bool{}
			got = slices.DeleteFunc(slices.Clone(e.received[topic]), func(p string) bool {
				defer func() { seen[p] = true }()
				return seen[p]
			})
			return len(got) >= len(want)
		})
		if !slices.Equal(got, want) {
			s.t.Fatalf("%s: received %.20q, want %.20q", topic, got, want)
		}
	}
}

// randomText returns size bytes of text that compresses badly.
func randomText(t *testing.T, size int) string {
	rng, raw := tier.NewRand(t), make([]byte, size/4*3)
	for i := range raw {
		raw[i] = byte(rng.Uint32())
	}
	return base64.StdEncoding.EncodeToString(raw)
}

// A transfer that takes several times the timeout succeeds as long as it makes progress.
func TestConformanceSlowLink(t *testing.T) {
	tier.SkipInGate(t, "waits for a slow transfer with each connector type")
	forEachType(t, func(t *testing.T, e *endpoint) {
		e.link.rate.Store(400_000)
		s := startSite(t, append(e.settings, "timeout=500ms")...)
		s.publish("ok/picture", randomText(t, 800_000))
		s.publishNumbers(5, 1)
		s.expectDelivery(e, 0)
	})
}

// Waiting for each message's round trip would exceed the time limit of the test.
func TestConformanceLongRoundTrip(t *testing.T) {
	tier.SkipInGate(t, "sends many messages over a slow link with each connector type")
	forEachType(t, func(t *testing.T, e *endpoint) {
		e.link.delay.Store(int64(50 * time.Millisecond))
		s := startSite(t, e.settings...)
		s.publishNumbers(int(testTimeout/(100*time.Millisecond))+100, 100)
		s.expectDelivery(e, 0)
	})
}

func TestConformanceLargeMessage(t *testing.T) {
	forEachType(t, func(t *testing.T, e *endpoint) {
		s := startSite(t, e.settings...)
		for _, payload := range []string{"before", randomText(t, 3<<20), "after"} {
			s.publish("ok/file", payload)
		}
		s.expectDelivery(e, 0)
	})
}

// Many rejected messages in a row do not delay the next one, and their dead letters have the
// reason.
func TestConformanceBadMessages(t *testing.T) {
	forEachType(t, func(t *testing.T, e *endpoint) {
		const bad = 60
		s := startSite(t, e.settings...)
		s.publishNumbers(3, 1)
		for i := range bad {
			s.publish(fmt.Sprintf("bad/%d", i), "unwanted")
		}
		s.publishNumbers(3, 1)
		s.expectDelivery(e, bad)
		s.publisher.Subscribe("$queue/connector.far.dlq", 1)
		if reason := findUserProperty(s.publisher.Message(), "dlq-reason"); !strings.HasPrefix(reason, "rejected: ") || !strings.Contains(reason, e.reason) {
			t.Errorf("the reason is %q, want one with %q", reason, e.reason)
		}
	})
}

// During an outage the connector stays down and dead-letters nothing, however often it retries.
func TestConformanceLongOutage(t *testing.T) {
	forEachType(t, func(t *testing.T, e *endpoint) {
		s := startSite(t, append(e.settings, "timeout=2s")...)
		s.publishNumbers(2, 1)
		s.expectDelivery(e, 0)
		e.link.setDown(true)
		before := e.link.attempts.Load()
		s.publishNumbers(20, 1)
		s.waitForState("waiting")
		since := s.state().Since
		// The backoff doubles from 50 ms, so six attempts take three seconds and nine take 26.
		waitUntil(t, "the connector has retried", func() bool { return e.link.attempts.Load() >= before+int64(tier.Choose(6, 9)) })
		if d := s.state(); d.State != "waiting" || d.Since != since {
			t.Errorf("the connector is %s since %s, want waiting since %s", d.State, d.Since, since)
		}
		if status, body := s.callAPI("POST", "/try"); status != http.StatusConflict {
			t.Errorf("the connector test gave %d %s during the outage", status, body)
		}
		e.link.setDown(false)
		s.callAPI("POST", "/try") // ends the backoff
		s.expectDelivery(e, 0)
		s.waitForState("sending")
	})
}

// A backlog survives changed settings, and the removal and return of its connector. A removed
// connector captures nothing.
func TestConformanceReloadWithBacklog(t *testing.T) {
	forEachType(t, func(t *testing.T, e *endpoint) {
		e.link.setDown(true)
		s := startSite(t, e.settings...)
		s.publishNumbers(30, 3)
		s.reload(farSettings(append(e.settings, "timeout=9s")...)...)
		s.publishNumbers(30, 3)
		s.reload()
		s.publisher.Publish(wire.Publish{Topic: "ok/0", Payload: "while removed", QoS: 1})
		e.link.setDown(false)
		s.reload(farSettings(e.settings...)...)
		s.publishNumbers(30, 3)
		s.expectDelivery(e, 0)
	})
}

// The memory of a node does not grow with the number of large messages that it forwards.
func TestConformanceMemoryLimit(t *testing.T) {
	tier.SkipInGate(t, "transfers 200 MB for each connector type")
	forEachType(t, func(t *testing.T, e *endpoint) {
		const limit, count = 128 << 20, 400
		n := process.New(t, "", append(farSettings(e.settings...), fmt.Sprint("node.memory_limit=", limit))...)
		n.Start()
		publisher, picture := joined(t, n.Addr, "camera"), randomText(t, 500_000)
		for range count {
			publisher.Publish(wire.Publish{Topic: "ok/door", Payload: picture, QoS: 1})
		}
		for arrived := 0; arrived < count; { // the total time depends on the load of the machine
			waitUntil(t, "another picture has arrived", func() bool {
				e.mu.Lock()
				defer e.mu.Unlock()
				more := len(e.received["ok/door"])
				arrived, e.received["ok/door"] = arrived+more, nil
				return more > 0
			})
		}
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.PID()))
		if err != nil {
			t.Skip("this system has no /proc")
		}
		kilobytes, _ := strconv.Atoi(string(regexp.MustCompile(`RssAnon:\s*(\d+)`).FindSubmatch(status)[1]))
		if t.Logf("%d MiB resident", kilobytes>>10); kilobytes<<10 > limit {
			t.Errorf("the node uses %d MiB, above its limit of %d MiB", kilobytes>>10, limit>>20)
		}
	})
}
