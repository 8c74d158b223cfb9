package dashboard

import (
	"context"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// read sends an admin API request and decodes the response as a T.
func read[T any](s *server, path string) (answer T) {
	s.t.Helper()
	text, err := json.Marshal(s.callAPI("GET", path, ""))
	if err == nil {
		err = json.Unmarshal(text, &answer)
	}
	if err != nil {
		s.t.Fatal(err)
	}
	return answer
}

// publishAndWait publishes a message and returns the result of waitForHistory.
func (s *server) publishAndWait(topic, payload string) string {
	s.t.Helper()
	s.callAPI("POST", "messages", fmt.Sprintf(`{"topic": %q, "payload_base64": %q}`, topic, base64.StdEncoding.EncodeToString([]byte(payload))))
	return s.waitForHistory(topic, payload)
}

// waitForHistory returns the timestamp of the latest message of topic. It waits until that message
// has payload and the node's clock has advanced, so the next message gets a later timestamp.
// Messages of different publishers have no order within a millisecond.
func (s *server) waitForHistory(topic, payload string) string {
	s.t.Helper()
	for deadline := time.Now().Add(testTimeout); time.Now().Before(deadline); time.Sleep(time.Millisecond) {
		list := read[adminapi.Page[adminapi.PastMessage]](s, "history/messages?order=newest&limit=1&filter="+url.QueryEscape(topic)).Items
		if len(list) == 0 || read[adminapi.Overview](s, "overview").Now <= list[0].Time {
			continue
		}
		if m := list[0]; string(m.PayloadBase64) == payload || m.Payload != nil && *m.Payload == payload {
			return m.Time
		}
	}
	s.t.Fatalf("the history does not have %s of %s", payload, topic)
	return ""
}

// sparkplugBirth returns a birth certificate that declares alias 7 as an Int16 with a four-letter
// name and the value -4.
func sparkplugBirth(name string) string {
	return "\x12\x22\x0a\x04" + name + unhex("100720024a100a07656e67556e69741205080c42014350fcffffff0f")
}

// sparkplugData returns a payload with only alias 7 and the bits of n, a negative number of at
// least -128.
func sparkplugData(n int8) string {
	return "\x12\x08\x10\x07\x50" + string([]byte{byte(n)}) + "\xff\xff\xff\x0f"
}

func unhex(text string) string {
	b, _ := hex.DecodeString(text)
	return string(b)
}

// An alias is resolved through the preceding birth certificate, including after a rebirth of the
// device.
func TestSparkplugAliasesAreResolved(t *testing.T) {
	s := start(t)
	const birth, data = "spBv1.0/hall/DBIRTH/gate/boiler", "spBv1.0/hall/DDATA/gate/boiler"
	s.publishAndWait(data, sparkplugData(-1))
	s.publishAndWait(birth, sparkplugBirth("Heat"))
	at := s.publishAndWait(data, sparkplugData(-2))
	s.publishAndWait(birth, sparkplugBirth("Flow"))
	s.publishAndWait(data, sparkplugData(-3))
	var got []string
	for _, m := range read[adminapi.Page[adminapi.PastMessage]](s, "history/messages?filter="+data).Items {
		got = append(got, m.Sparkplug.String())
	}
	for _, b := range read[adminapi.TopicTree](s, "history/topics?at="+at).Items {
		got = append(got, b.Message.Sparkplug.String())
	}
	if want := "alias 7=4294967295, Heat=-2, Flow=-3, Heat=-4, Heat=-2"; strings.Join(got, ", ") != want {
		t.Errorf("%q, want %s", got, want)
	}
}

// The order within a millisecond counts, a rebirth of the edge node ends the certificates of its
// devices, and each tenant has its own certificates.
func TestSparkplugAliasesFollowTheOrderOfMessages(t *testing.T) {
	s := start(t, "listeners.mqtt.tenant=*")
	const prefix = "$tenants/acme/spBv1.0/g/"
	c := s.connects("edge")
	var tokens []*client.Token
	for i, m := range [][2]string{
		{"NBIRTH/n", "a"}, {"NDATA/n"}, {"NBIRTH/n", "b"}, {"DBIRTH/n/d", "c"}, {"DDATA/n/d"}, {"NDATA/n"}, {"NBIRTH/n", "d"}, {"DDATA/n/d"}, {"NDATA/n"}, {"NBIRTH/n", "e"},
	} {
		token, err := c.Start(t.Context(), &mqtt.Publish{Topic: []byte(prefix + m[0]), Payload: []byte(wire.SparkplugMetric(m[1], 1, int32(i))), QoS: 1})
		if err != nil {
			t.Fatal(err)
		}
		tokens = append(tokens, token)
	}
	for _, token := range tokens {
		if err := token.Wait(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	s.waitForHistory(prefix+"NBIRTH/n", wire.SparkplugMetric("e", 1, 9))
	s.publishAndWait("$tenants/other/spBv1.0/g/NDATA/n", wire.SparkplugMetric("", 1, 10))
	var got []string
	for _, m := range read[adminapi.Page[adminapi.PastMessage]](s, "history/messages?filter=$tenants/%23").Items {
		if strings.Contains(m.Topic, "DATA") {
			got = append(got, m.Sparkplug.String())
		}
	}
	if want := "a=1, c=4, b=5, alias 1=7, d=8, alias 1=10"; strings.Join(got, ", ") != want {
		t.Errorf("%q, want %s", got, want)
	}
}

// The admin role determines who can publish through the API, regardless of the ACL rules for
// clients.
func TestPublishByTheAPI(t *testing.T) {
	rules := filepath.Join(t.TempDir(), "rules.yaml")
	if err := os.WriteFile(rules, []byte("rules:\n  - deny: publish\n    topics: plant/config\n  - allow: all\n  - {allow: all, queues: '*'}\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	s := start(t, "access.rules="+rules, "admin.token=all", "admin.operator_token=help", "admin.viewer_token=look")
	lamp := s.connects("lamp")
	if err := lamp.SubscribeTo(t.Context(), 2, "#"); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		token, body string
		status      int
	}{
		{"look", `{"topic": "plant/config", "payload": "no"}`, 403},
		{"help", `{"topic": "plant/+"}`, 400},
		{"help", `{"topic": "$SYS/broker/version", "qos": 0}`, 400},
		{"help", `{"topic": "a", "qos": 3}`, 400},
		{"help", `{"topic": "a", "properties": {"response_topic": "a/#"}}`, 400},
		{"help", `{"topic": "plant/config", "payload": "yes", "qos": 2, "properties": {"content_type": "text/plain"}}`, 200},
	} {
		r, _ := http.NewRequestWithContext(t.Context(), "POST", s.url+"/api/v1/messages", strings.NewReader(c.body))
		r.Header.Set("Authorization", "Bearer "+c.token)
		answer, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		if _ = answer.Body.Close(); answer.StatusCode != c.status {
			t.Fatalf("%s: %s, want %d", c.body, answer.Status, c.status)
		}
	}
	if got := s.received(lamp); got != "plant/config yes qos 2 text/plain" {
		t.Error(got)
	}
}

// received returns a client's next message as text.
func (s *server) received(c *client.Client) string {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), testTimeout)
	defer cancel()
	m, err := c.Receive(ctx)
	if err != nil {
		s.t.Fatal(err)
	}
	return strings.TrimSpace(fmt.Sprintf("%s %s qos %d %s", m.Topic, m.Payload, m.QoS, m.Properties.ContentType))
}
