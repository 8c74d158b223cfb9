package connectors

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/target"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Retained messages that predate a connector are sent to the remote broker too, and are sent again
// on request.
func TestExistingRetainedMessagesAreForwarded(t *testing.T) {
	far, admin := mosquitto(t, ""), wire.FreeAddress(t)
	here := process.New(t, "", "admin.address="+admin)
	here.Start()
	near := joined(t, here.Addr, "near")
	for i := range 100 {
		near.Publish(wire.Publish{Topic: "state/" + strconv.Itoa(i), Payload: strconv.Itoa(i), QoS: 1, Retain: true})
	}
	here.Stop()
	here.Set("connectors.far.url=" + process.URL(far))
	here.Set("connectors.far.out=state/#")
	there := joined(t, far, "there")
	there.Subscribe("state/#", 1)
	here.Start()
	take := func() {
		t.Helper()
		all := map[string]bool{}
		for len(all) < 100 {
			p := there.Message()
			if p.Topic != "state/"+string(p.Payload) {
				t.Fatalf("%q of %s came", p.Payload, p.Topic)
			}
			all[p.Topic] = true
		}
	}
	take()
	there.Quiet()
	answer, err := http.Post("http://"+admin+"/api/v1/connectors/far/sync", "application/json", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	if answer.StatusCode != http.StatusOK {
		t.Fatal(answer.Status)
	}
	take()
}

// A program connector retries each message until the program responds. A message that the program
// never accepts is dead-lettered.
func TestProgram(t *testing.T) {
	dir := t.TempDir()
	script, had := filepath.Join(dir, "store"), filepath.Join(dir, "had")
	// The script exits periodically without acknowledging the last message that it read.
	text := `#!/bin/sh
n=0
while read -r line; do
	n=$((n+1))
	[ $n = 7 ] && exit 3
	case "$line" in
	*'"payload":"bad"'*) echo no such thing ;;
	*) echo "$line" >> ` + had + ` && echo ok ;;
	esac
done
`
	if err := os.WriteFile(script, []byte(text), 0o700); err != nil {
		t.Fatal(err)
	}
	here := target.Start(t, target.Backends()[0], "connectors.store.url=exec://"+script, "connectors.store.out=a/#", "connectors.store.rate=100")
	near := joined(t, here.TCP, "near")
	for i := range 20 {
		payload := strconv.Itoa(i)
		if i == 10 {
			payload = "bad"
		}
		near.Publish(wire.Publish{Topic: "a/b", Payload: payload, QoS: 1})
	}
	near.Subscribe("$queue/connector.store.dlq", 1)
	if p := near.Message(); string(p.Payload) != "bad" {
		t.Errorf("%q is set aside", p.Payload)
	}
	next := 0
	for end := time.Now().Add(testTimeout); next < 20; time.Sleep(10 * time.Millisecond) {
		lines, err := os.ReadFile(had)
		if err != nil || time.Now().After(end) {
			t.Fatalf("%v after %d:\n%s", err, next, lines)
		}
		next = 0
		for line := range strings.Lines(string(lines)) {
			if next == 10 {
				next++
			}
			if strings.Contains(line, `"topic":"a/b"`) && strings.Contains(line, `"payload":"`+strconv.Itoa(next)+`"`) {
				next++
			}
		}
	}
}

func TestProgramThatHangsOnOneMessage(t *testing.T) {
	tier.SkipInGate(t, "waits for several timeouts")
	t.Parallel()
	script := filepath.Join(t.TempDir(), "store")
	text := "#!/bin/sh\nwhile read -r line; do case \"$line\" in *poison*) sleep 600 ;; *) echo ok ;; esac; done\n"
	if err := os.WriteFile(script, []byte(text), 0o700); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name, timeout string
		padding       int
	}{{"small", "1s", 0}, {"large", "100ms", 70_000}} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			s := startSite(t, "url=exec://"+script, "out=a/#", "timeout="+c.timeout)
			s.publish("a/1", "poison"+strings.Repeat("x", c.padding))
			s.publish("a/2", "good")
			s.drain(1)
		})
	}
}

// The endpoint answers a wrong key like a bad message.
func TestWebhookRereadsItsSecretsAfterARejection(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "key")
	hook := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if key, _ := os.ReadFile(file); r.Header.Get("X-Key") != string(key) {
			w.WriteHeader(http.StatusBadRequest)
		}
	}))
	defer hook.Close()
	rotate := func(key string) {
		if err := os.WriteFile(file, []byte(key), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	rotate("the-first-key")
	s := startSite(t, "url="+hook.URL, "out=a/#", "header_files=X-Key: "+file)
	s.publish("a/1", "before")
	s.drain(0)
	rotate("the-second-key")
	s.publish("a/1", "after")
	s.drain(0)
}

// A queue listed in the out setting is forwarded to the queue with the same name on another
// Millrace broker, without affecting local consumers. Its messages wait while the connector is
// paused.
func TestQueueIsForwardedToRemoteQueue(t *testing.T) {
	far, admin := target.Start(t, target.Backends()[0]), wire.FreeAddress(t)
	here := target.Start(t, target.Backends()[0], "admin.address="+admin, "connectors.standby.url="+process.URL(far.TCP),
		"connectors.standby.exactly_once=true", "connectors.standby.out=#,$queue/orders")
	there, near := joined(t, far.TCP, "there"), joined(t, here.TCP, "near")
	there.Subscribe("$queue/orders/#", 1)
	near.Subscribe("$queue/orders/#", 1)
	order := func(i int) {
		near.Publish(wire.Publish{Topic: "$queue/orders/shop" + strconv.Itoa(i%2), Payload: strconv.Itoa(i), QoS: 1})
	}
	// The connector joins the queue after startup and misses messages that other groups have
	// already settled, so publish until one arrives.
	for err := errors.New("nothing yet"); err != nil; {
		near.Publish(wire.Publish{Topic: "$queue/orders", Payload: "first", QoS: 1})
		var p wire.Packet
		if p, err = there.ReadWithin(10 * time.Millisecond); err == nil {
			there.Acknowledge(p)
		}
	}
	arrive := func(c *wire.Conn, i int) {
		t.Helper()
		p := c.Message()
		for string(p.Payload) == "first" {
			p = c.Message()
		}
		if p.Topic != "$queue/orders/shop"+strconv.Itoa(i%2) || string(p.Payload) != strconv.Itoa(i) {
			t.Fatalf("%q of %s came, not %d", p.Payload, p.Topic, i)
		}
	}
	for i := range 20 {
		order(i)
		arrive(near, i)
		arrive(there, i)
	}
	say := func(verb string) {
		t.Helper()
		answer, err := http.Post("http://"+admin+"/api/v1/queues/connector.standby/"+verb, "application/json", nil)
		if err != nil || answer.StatusCode/100 != 2 {
			t.Fatal(answer, err)
		}
		answer.Body.Close()
	}
	say("pause")
	time.Sleep(2 * time.Second) // the connector checks its state once per second
	order(20)
	arrive(near, 20)
	there.Quiet()
	say("resume")
	arrive(there, 20)
}

// While an endpoint is down, it may fail only after it has received a message. No later message
// overtakes that one, or the end of the outage would reorder them.
func TestOutageThatLooksLikeBadMessageKeepsOrder(t *testing.T) {
	t.Parallel()
	// Six runs fail after they read a message: three with both messages in flight, and three with
	// only the first, which is then parked. Later runs accept all messages.
	log := filepath.Join(t.TempDir(), "log")
	script := fmt.Sprintf(`#!/bin/sh
echo >>%[1]s.runs
while read -r line; do
  [ $(wc -l <%[1]s.runs) -gt 6 ] || exit 1
  echo "$line" >>%[1]s
  echo ok
done
`, log)
	settings := []string{"url=exec://" + writeFile(t, script, 0o700), "out=#"}
	s := startSite(t, append(settings, "paused=true")...)
	s.publish("a", "first")
	s.publish("a", "second")
	s.post("queues/connector.far/resume", struct{}{})
	s.drain(0)
	lines, _ := os.ReadFile(log)
	if first, second := strings.Index(string(lines), "first"), strings.Index(string(lines), "second"); first < 0 || second < first {
		t.Errorf("the program accepted:\n%s", lines)
	}
}

// An operator pauses a connector to edit its routes. The reload must not start sending.
func TestReloadKeepsConnectorPaused(t *testing.T) {
	t.Parallel()
	const url = "url=http://127.0.0.1:1"
	s := startSite(t, url, "out=a/#")
	s.post("queues/connector.far/pause", struct{}{})
	for _, step := range []struct {
		setting string
		paused  bool
	}{{"timeout=9s", true}, {"paused=true", true}, {"paused=false", false}} {
		s.reload(farSettings(url, "out=b/#", step.setting)...)
		if state := s.state().State; (state == "paused") != step.paused {
			t.Errorf("the state after a reload with %s is %s", step.setting, state)
		}
	}
}

// With storage.sync_interval, a power loss can discard the newest messages. An endpoint that has
// seen them must not take later messages with the same offsets for duplicates.
func TestMessageIDIsNotReusedAfterPowerLoss(t *testing.T) {
	t.Parallel()
	ids := make(chan string, 10)
	hook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { ids <- r.Header.Get("Webhook-Id") }))
	defer hook.Close()
	settings := append(farSettings("url="+hook.URL, "out=#"), "storage.sync_interval=10s", "history.enabled=false")
	n := startEditableNode(t, nil, settings...)
	n.stop()
	dir, synced := n.loadConfig(nil).Node.DataDir, t.TempDir()
	if err := os.CopyFS(synced, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	seen := map[string]bool{}
	for range 2 {
		if err := errors.Join(os.RemoveAll(dir), os.CopyFS(dir, os.DirFS(synced))); err != nil {
			t.Fatal(err)
		}
		n.restart(settings...)
		n.join("publisher").Publish(wire.Publish{Topic: "a", Payload: "1", QoS: 1})
		select {
		case id := <-ids:
			if seen[id] {
				t.Errorf("two messages have the ID %s", id)
			}
			seen[id] = true
		case <-time.After(testTimeout):
			t.Fatal("the webhook received no request")
		}
		n.stop()
	}
}
