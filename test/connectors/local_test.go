package connectors

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func startLocalSite(t *testing.T, out string, more ...string) *site {
	t.Parallel()
	return startSite(t, append(more, "url=local://", "out="+out)...)
}

func (s *site) subscribe(filter string) *wire.Conn {
	c := s.join("subscriber of " + filter)
	c.Subscribe(filter, 1|1<<3) // with Retain As Published
	return c
}

// awaitLoops waits until the node has reported the given number of loops.
func (s *site) awaitLoops(count int) {
	s.t.Helper()
	waitUntil(s.t, fmt.Sprint(count, " loops are reported"), func() bool {
		response, err := http.Get(fmt.Sprintf("http://%s/metrics", s.node.AdminAddr()))
		if err != nil {
			s.t.Fatal(err)
		}
		defer response.Body.Close()
		body, _ := io.ReadAll(response.Body)
		return strings.Contains(string(body), fmt.Sprintf("reason=\"bridge_loop\"} %d\n", count))
	})
}

func TestLocalRoutesRepublish(t *testing.T) {
	s := startLocalSite(t, `[{from: in/+, to: out/battery/+, where: payload.battery < 20, columns: {percent: payload.battery}, else: out/other/+},
		{from: list/+, to: out/list, each: payload, where: item > 1}, 'old/# -> step/#', 'step/# -> out/new/#']`)
	c := s.subscribe("out/#")
	s.publisher.Publish(wire.Publish{Topic: "in/door", Payload: `{"battery":12}`, QoS: 1, Retain: true, Props: []wire.Prop{wire.User("own", "1")}})
	if p := c.Deliver("out/battery/door", `{"percent":12}`); !p.Retain() || len(p.Props.All(wire.UserProperty)) != 1 || findUserProperty(p, "own") != "1" {
		t.Errorf("got %v, want the retain flag and only the publisher's user property", p)
	}
	for payload, reason := range map[string]string{`{"battery":90}`: "filtered", "offline": "where: the payload is not valid JSON"} {
		s.publisher.Publish(wire.Publish{Topic: "in/door", Payload: payload, QoS: 1, Retain: true})
		if p := c.Deliver("out/other/door", payload); p.Retain() || !strings.HasPrefix(findUserProperty(p, "route-failure"), reason) {
			t.Errorf("got %v, want no retain flag and the failure %q", p, reason)
		}
	}
	s.publisher.Publish(wire.Publish{Topic: "in/door", QoS: 1, Retain: true})
	c.Deliver("out/battery/door", "")
	s.publish("list/a", "[1]")
	s.publish("list/a", "[1,2,3]")
	c.Deliver("out/list", "[2,3]")
	s.publish("old/a/b", "moved")
	c.Deliver("out/new/a/b", "moved")
	s.drain(0)
	c.Quiet()
	if status, body := s.callAPI("POST", "/try"); status != http.StatusOK {
		t.Errorf("the connector test gave %d %s", status, body)
	}
}

// A backlog survives a restart, and reaches a persistent session in order.
func TestLocalRoutesKeepTheirBacklog(t *testing.T) {
	for _, once := range []string{"false", "true"} {
		t.Run("exactly_once="+once, func(t *testing.T) {
			const total = 300
			s := startLocalSite(t, "ok/# -> out/#", "paused=true", "exactly_once="+once)
			c := returned(t, s.node.Addr("mqtt").String(), "reader")
			c.Subscribe("out/#", 1)
			c.Leave()
			s.publishNumbers(total, 1)
			s.restart(farSettings("url=local://", "out=ok/# -> out/#", "exactly_once="+once)...)
			s.drain(0)
			if again := inOrder(t, returned(t, s.node.Addr("mqtt").String(), "reader"), "out/0", 0, total); again > 0 {
				t.Errorf("%d duplicates", again)
			}
		})
	}
}

// A message passes each route once, even if every round changes its payload, and even if the loop
// runs through another connector and its else topic.
func TestLocalLoopsAreStopped(t *testing.T) {
	s := startLocalSite(t, "{from: loop/a, to: loop/b, where: payload.n > 0, columns: {n: payload.n + 1}}")
	s.reload(append(farSettings("url=local://", "out={from: loop/a, to: loop/b, where: payload.n > 0, columns: {n: payload.n + 1}}"),
		"connectors.back.url=local://", "connectors.back.out={from: loop/b, to: done, where: payload.n > 100, else: loop/a}")...)
	c := s.subscribe("loop/#")
	for round := range 2 { // a new message is not mistaken for the first
		s.publish("loop/a", `{"n":1}`)
		c.Deliver("loop/a", `{"n":1}`)
		c.Deliver("loop/b", `{"n":2}`)
		c.Deliver("loop/a", `{"n":2}`)
		s.awaitLoops(round + 1)
	}
	s.drain(0)
	c.Quiet()
}

// A derived message may go to the broker that its original came from, but a loop through that
// broker ends.
func TestLocalRouteBetweenBridges(t *testing.T) {
	far := mosquitto(t, "set_tcp_nodelay true")
	const route = "{from: down/+, to: up/+, where: payload > 0, columns: {n: payload}}"
	there := joined(t, far, "there")
	there.Publish(wire.Publish{Topic: "request/ready", Payload: "0", QoS: 1, Retain: true})
	s := startLocalSite(t, route)
	near := s.subscribe("down/#")
	s.reload(append(farSettings("url=local://", "out="+route), "connectors.bridge.url="+process.URL(far),
		"connectors.bridge.in=request/# -> down/#", "connectors.bridge.out=up/a -> reply/a", "connectors.ring.url="+process.URL(far), "connectors.ring.out=up/b -> request/b")...)
	near.Deliver("down/ready", "0")
	there.Subscribe("reply/#", 1)
	there.Publish(wire.Publish{Topic: "request/a", Payload: "1", QoS: 1})
	there.Deliver("reply/a", `{"n":1}`)
	there.Publish(wire.Publish{Topic: "request/b", Payload: "2", QoS: 1})
	s.awaitLoops(1)
	s.drain(0)
}

// The levels that a publisher chooses cannot lead to the broker's topics or to another tenant.
func TestLocalRoutesProtectTopics(t *testing.T) {
	s := startLocalSite(t, `['$tenants/+/in/# -> $tenants/+/#', '$tenants/+/sys/# -> $tenants-sys/+/#', '$tenants/evil/open/# -> #',
		{from: $tenants/evil/check/#, to: checked, where: 'false', else: '#'}, 'deep/# -> a/b/c/#']`)
	tenants, events := s.subscribe("$tenants/good/#"), s.subscribe("$events/forged")
	bad := []string{
		"$tenants/evil/open/$tenants/good/lamp", "$tenants/evil/check/$tenants/good/lamp", "$tenants/evil/open/$events/forged", "$tenants/evil/open/$SYS/x",
		"$tenants/evil/open/$presence/x", "$tenants/evil/open/$queue/good:jobs", "$tenants/evil/in/$x", "$tenants/evil/sys/$events/forged",
		"deep" + strings.Repeat("/x", 199),
	}
	for _, topic := range bad {
		s.publish(topic, "forged")
	}
	s.publish("$tenants/good/in/lamp", "on")
	tenants.Deliver("$tenants/good/in/lamp", "on")
	tenants.Deliver("$tenants/good/lamp", "on")
	s.drain(uint64(len(bad)))
	tenants.Quiet()
	events.Quiet()
	expectParts(t, s.readReasons(), "a wildcard cannot produce a topic that begins with $", "reserved for the server", "levels")
}

// A route does not republish a retained message whose publisher has lost its permission.
func TestLocalRoutesSkipWithheldRetainedMessages(t *testing.T) {
	t.Parallel()
	rules := func(text string) string {
		file := filepath.Join(t.TempDir(), "rules.yaml")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		return "access.rules=" + file
	}
	allowAll, revoked := rules("rules: [{allow: all}]"), rules("rules: [{clients: evil, deny: publish}, {allow: all}]")
	s := startSite(t)
	s.restart(allowAll)
	for _, id := range []string{"evil", "good"} {
		s.join(id).Publish(wire.Publish{Topic: "in/" + id, Payload: "open", QoS: 1, Retain: true})
	}
	s.reload(revoked)
	good, evil := s.subscribe("out/good"), s.subscribe("out/evil")
	s.reload(append(farSettings("url=local://", "out=in/# -> out/#"), revoked)...)
	good.Deliver("out/good", "open")
	s.post("connectors/far/sync", struct{}{})
	s.drain(0)
	evil.Quiet()
}

// While a destination rejects messages, they stay in the backlog and the connector reports why. The
// retries do not duplicate the messages for other destinations.
func TestLocalRouteWaitsForFullDestination(t *testing.T) {
	const total = 5
	s := startLocalSite(t, "ok/# -> out/#", "paused=true")
	s.restart(append(farSettings("url=local://", "out=ok/# -> out/#", "paused=true"),
		"queues.declared.small.capture=out/0", "queues.declared.small.max_depth=2", "queues.declared.small.partitions=1")...)
	s.publisher = s.join("publisher")
	other := s.subscribe("out/1")
	s.publishNumbers(2*total, 2)
	s.post("queues/connector.far/resume", struct{}{})
	waitUntil(t, "the connector has retried", func() bool { return s.state().Connections[0].Retries >= 3 })
	expectParts(t, s.waitForState("waiting"), "0x97")
	c := s.subscribe("$queue/small")
	for i := range total {
		c.Deliver("$queue/small", strconv.Itoa(i))
		other.Deliver("out/1", strconv.Itoa(i))
	}
	s.drain(0)
	other.Quiet()
}

func TestLocalRouteSetsRetainFlag(t *testing.T) {
	s := startLocalSite(t, `[{from: birth, to: out/birth, retain: true}, {from: state, to: out/state, retain: false}]`)
	c := s.subscribe("out/#")
	for topic, want := range map[string]bool{"birth": true, "state": false} {
		s.publisher.Publish(wire.Publish{Topic: topic, Payload: "1", QoS: 1, Retain: !want})
		if p := c.Deliver("out/"+topic, "1"); p.Retain() != want {
			t.Errorf("got %v, want retain = %v", p, want)
		}
	}
	s.subscribe("out/birth").Deliver("out/birth", "1")
}
