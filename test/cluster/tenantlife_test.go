package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// A tenant is deleted while the node that runs the deletion is killed. A new tenant of that name
// observes what a fresh one does, and its neighbor keeps its data.
func TestDeletedTenantLeavesNothing(t *testing.T) {
	t.Parallel()
	c := startWithTenants(t, []string{"acme", "acme2"}, "presence.enabled=true", "mqtt.will_grace_period=1s",
		"connectors.hook.url=http://127.0.0.1:1", "connectors.hook.out=$tenants/#", "connectors.hook.paused=true")
	oldKey := c.createTenantKey(t, "acme")
	for _, name := range []string{"acme", "acme2"} {
		fillTenant(t, c, name)
	}
	first := c.indexOfNode(t, 1)
	other := (first + 1) % 3
	c.kill(first)
	c.callAPI(within(t), other, http.MethodDelete, "/api/v1/tenants/acme?wait=0s&keep_suspended=false", "")
	c.awaitOutput(t, other, "tenant show acme", "has not confirmed the deletion")
	c.up(first)
	c.awaitOutput(t, other, "tenant show acme", "not found")
	c.moved(first)

	if got := c.sendWithKey(t, first, oldKey, "GET me"); !strings.HasPrefix(got, "401") {
		t.Errorf("the old key gets %s", got)
	}
	if _, ack := c.tryJoin(t, first, deviceLogin("acme", "door")); ack.Code == 0 {
		t.Error("the old user can log in")
	}
	backlog := c.sendWithKey(t, other, "", "GET queues/connector.hook/messages?limit=1000")
	if strings.Contains(backlog, "$tenants/acme/") || !strings.Contains(backlog, "$tenants/acme2/") {
		t.Errorf("the connector's backlog is %.2000s", backlog)
	}
	want, got := observeNewTenant(t, c, "fresh"), observeNewTenant(t, c, "acme")
	for i := range want {
		if got[i] != want[i] {
			t.Errorf("the new tenant observes\n%.2000s\nbut a fresh one\n%.2000s", got[i], want[i])
		}
	}
	c.joinDevice(t, first, "acme2", "sleeper0").Deliver("commands", "lock")
	if s := c.tenant(t, first, "acme2").Storage; s.QueueMessages != 1 || s.RetainedMessages < 2 {
		t.Errorf("the neighbor stores %+v", s)
	}
}

func (no *nodes) indexOfNode(t *testing.T, number uint64) int {
	var cluster adminapi.Cluster
	if err := get(within(t), "http://"+no.admin[0]+"/api/v1/cluster", &cluster); err != nil {
		t.Fatal(err)
	}
	for _, n := range cluster.Nodes {
		if n.Number == number {
			return int(n.Name[1] - '1')
		}
	}
	t.Fatalf("no node has the number %d", number)
	return 0
}

func (no *nodes) createTenantKey(t *testing.T, name string) string {
	var key adminapi.APIKey
	_, body, err := request(within(t), http.MethodPost, "http://"+no.admin[0]+"/api/v1/keys/"+name, `{"role": "admin", "tenant": "`+name+`"}`)
	if err != nil || json.Unmarshal(body, &key) != nil || key.Token == "" {
		t.Fatalf("%s: %v", body, err)
	}
	return key.Token
}

// sendWithKey returns the status and the body of the response to "METHOD PATH [BODY]".
func (no *nodes) sendWithKey(t *testing.T, node int, token, line string) string {
	t.Helper()
	words := strings.SplitN(line+" ", " ", 3)
	q, err := http.NewRequestWithContext(within(t), words[0], "http://"+no.admin[node]+"/api/v1/"+words[1], strings.NewReader(strings.TrimSpace(words[2])))
	if err != nil {
		t.Fatal(err)
	}
	if token != "" {
		q.Header.Set("Authorization", "Bearer "+token)
	}
	response, err := http.DefaultClient.Do(q)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return fmt.Sprint(response.StatusCode, " ", string(body))
}

// fillTenant gives a tenant every kind of data, on all nodes.
func fillTenant(t *testing.T, c *nodes, name string) {
	for i := range 30 {
		sleeper := c.joinDevice(t, i, name, fmt.Sprint("sleeper", i))
		sleeper.Subscribe("commands", 1)
		sleeper.Leave()
	}
	for i := range 6 {
		login := deviceLogin(name, fmt.Sprint("mortal", i))
		login.Will = &wire.Will{Topic: fmt.Sprint("gone/", i), Payload: "old", QoS: 1, Retain: true}
		if i%2 == 0 {
			login.Props = nil
		}
		c.tryJoin(t, i/2, login)
	}
	door := c.joinDevice(t, 0, name, "door")
	door.Publish(wire.Publish{Topic: "commands", Payload: "lock", QoS: 1})
	door.Publish(wire.Publish{Topic: "state", Payload: "old", QoS: 1, Retain: true})
	door.Publish(wire.Publish{Topic: "$aws/shadow", Payload: "old", QoS: 1, Retain: true})
	door.Publish(wire.Publish{Topic: "$queue/jobs", Payload: "old", QoS: 1})
	subscribeCode(door, "$queue/no such name") // leaves a refusal
}

// tenantRequests has a request for each operation of a tenant's key. {T} stands for the tenant.
var tenantRequests = []string{
	"GET tenants", "GET tenants/{T}", "GET clients", "GET client-batches", "GET sessions", "GET queues",
	"GET subscriptions?client=$tenants/{T}/sleeper0", "GET clients/$tenants%2F{T}%2Fdoor", "GET clients/$tenants%2F{T}%2Fdoor/connections",
	"GET retained?under=$tenants/{T}/", "GET retained/messages?filter=$tenants/{T}/%23", "GET retained/messages?filter=$tenants-sys/{T}/%23",
	"GET retained/message?topic=$tenants/{T}/state", "GET history/messages?filter=$tenants/{T}/%23", "GET history/messages?filter=$tenants-sys/{T}/%23",
	"GET queues/{T}:jobs", "GET queues/{T}:jobs/partitions", "GET queues/{T}:jobs/messages", "GET queues/{T}:jobs/groups",
	"POST queues/{T}:jobs/pause", "POST queues/{T}:jobs/resume", "POST queues/{T}:jobs/purge",
	`POST queues/{T}:jobs/groups/default/seek {"to": "latest"}`, "DELETE queues/{T}:jobs/groups/default",
	"POST sessions/$tenants%2F{T}%2Fsleeper1/purge",
	"DELETE clients/$tenants%2F{T}%2Fdoor", "DELETE sessions/$tenants%2F{T}%2Fsleeper1", "DELETE retained?filter=$tenants/{T}/%23",
}

var timestamps = regexp.MustCompile(`\d{4}-\d\d-\d\dT[\d:.]+Z`)

// observeNewTenant creates a tenant, and returns what it sees through the API and through MQTT.
func observeNewTenant(t *testing.T, c *nodes, name string) (seen []string) {
	c.callAPI(within(t), 0, http.MethodPut, "/api/v1/users/"+name, `{"password": "sesame", "groups": ["millrace-history", "millrace-events"], "tenant": "`+name+`"}`)
	key := c.createTenantKey(t, name)
	send := func(node int, line string) {
		response := c.sendWithKey(t, node, key, strings.ReplaceAll(line, "{T}", name))
		seen = append(seen, line+": "+timestamps.ReplaceAllString(strings.ReplaceAll(response, name, "{T}"), "TIME"))
	}
	for _, line := range tenantRequests {
		for node := range 3 {
			send(node, line)
		}
	}
	send(0, `POST messages {"topic": "$tenants/{T}/commands", "payload": "new", "qos": 1}`)
	for i := range 30 {
		device, ack := c.tryJoin(t, i, deviceLogin(name, fmt.Sprint("sleeper", i)))
		seen = append(seen, fmt.Sprint("code ", ack.Code, ", session ", ack.Present))
		for _, filter := range []string{"#", "$aws/#", "$presence/door", "$queue/jobs"} {
			device.Subscribe(filter, 1)
		}
		device.Quiet()
	}
	reader := c.joinDevice(t, 0, name, "reader")
	reader.Subscribe("$history/1h/state", 1)
	reader.Publish(wire.Publish{Topic: "state", Payload: "new", QoS: 1})
	p := reader.Message()
	for p.Topic == "$history/gap" { // the cluster is younger than an hour
		p = reader.Message()
	}
	return append(seen, "the oldest state is "+string(p.Payload))
}

// The counters include publishes through the API, and never fall.
func TestTenantUsageSurvivesRestarts(t *testing.T) {
	t.Parallel()
	c := startWithTenants(t, []string{"acme"})
	publish := func() {
		for node := range 3 {
			for i := range 4 {
				c.joinDevice(t, node, "acme", fmt.Sprint("meter", node, i)).Publish(wire.Publish{Topic: "reading", Payload: "12345", QoS: 1})
			}
			c.callAPI(within(t), node, http.MethodPost, "/api/v1/messages", `{"topic": "$tenants/acme/command", "payload": "12345"}`)
		}
	}
	expect := func(node int, messages int64) {
		t.Helper()
		if got := c.tenant(t, node, "acme"); got.MessagesIn != messages || got.BytesIn != 5*messages {
			t.Errorf("node %d counts %d messages with %d bytes, want %d", node+1, got.MessagesIn, got.BytesIn, messages)
		}
	}
	publish()
	for i := range 3 { // nothing has read the counters yet
		c.list[i].Stop()
		c.up(i)
	}
	c.moved(0)
	expect(0, 15)
	publish()
	expect(0, 30)
	c.kill(0, 2)
	expect(1, 30)
	c.kill(1)
	c.up(0, 1, 2)
	expect(2, 30)
}

// A suspension holds on every node and after a crash. It publishes no will, and keeps the data.
func TestSuspendedTenantKeepsItsData(t *testing.T) {
	t.Parallel()
	c := startWithTenants(t, []string{"acme"})
	key := c.createTenantKey(t, "acme")
	login := deviceLogin("acme", "door")
	login.Will = &wire.Will{Topic: "gone", Payload: "1", QoS: 1, Retain: true}
	door, _ := c.tryJoin(t, 1, login)
	door.Subscribe("#", 1)
	c.awaitOutput(t, 0, "tenant suspend acme --reason unpaid", "suspended acme")
	door.Refused(byte(mqtt.NotAuthorized), byte(mqtt.Banned), byte(mqtt.AdministrativeAction))
	c.joinAs(2, "backend").Publish(wire.Publish{Topic: "$tenants/acme/command", Payload: "open", QoS: 1})
	c.kill(0, 1, 2)
	c.up(0, 1, 2)
	c.moved(0) // a session that moves can get its message twice
	for node := range 3 {
		if _, ack := c.tryJoin(t, node, login); mqtt.ReasonCode(ack.Code) != mqtt.Banned {
			t.Errorf("node %d responds with %v", node+1, ack)
		}
	}
	if got := c.sendWithKey(t, 2, key, "GET clients"); !strings.HasPrefix(got, "403") {
		t.Errorf("the tenant's key gets %s", got)
	}
	c.awaitOutput(t, 1, "client show door --tenant acme", "its tenant was suspended")
	eventually(t, func(context.Context) error {
		if got := c.sendWithKey(t, 1, "", "POST tenants/acme/resume"); !strings.HasPrefix(got, "200") {
			return fmt.Errorf("resume: %s", got)
		}
		return nil
	})
	door = c.joinDevice(t, 2, "acme", "door")
	door.Deliver("command", "open")
	door.Quiet()
}

// Commands use a tenant's own names with --tenant. Without it, they point to the tenant and fail.
func TestCommandsKnowTenants(t *testing.T) {
	t.Parallel()
	c := startWithTenants(t, []string{"acme"},
		"quotas.slow.tenants=acme", "quotas.slow.clients=flood", "quotas.slow.client.message_rate=1",
		"quotas.all.tenants=*", "quotas.all.tenant.max_connections=100",
		"connectors.hook.url=http://127.0.0.1:1", "connectors.hook.out=#", "connectors.hook.paused=true")
	door := c.joinDevice(t, 0, "acme", "door")
	door.Subscribe("commands", 1)
	door.Publish(wire.Publish{Topic: "state", Payload: "shut", QoS: 1, Retain: true})
	door.Publish(wire.Publish{Topic: "$queue/jobs", Payload: "job", QoS: 1})
	for command, want := range map[string]string{
		"client list": "door", "client show door": "commands", "explain door commands": "commands",
		"retained": "shut", "history state": "shut", "queue list": "jobs", "queue peek jobs": "job",
	} {
		c.awaitOutput(t, 1, command+" --tenant acme", want)
		if out, _ := c.command(within(t), 1, strings.Fields(command+" --tenant acme")...); strings.Contains(out, "$tenants/") {
			t.Errorf("%s prints a global name:\n%s", command, out)
		}
	}
	for _, command := range []string{
		"client list door", "client show door", "client disconnect door", "client ban door", "explain door",
		"retained", "history state", "history forget state --yes", "queue show jobs",
	} {
		if out, ok := c.command(within(t), 2, strings.Fields(command)...); ok || !strings.Contains(out, "acme") {
			t.Errorf("%s: success = %v, with the output\n%s", command, ok, out)
		}
	}
	if out, ok := c.command(within(t), 2, "client", "list", "--tenant", "Acme"); ok {
		t.Errorf("a misspelled tenant gives\n%s", out)
	}
	c.awaitOutput(t, 0, "connector show hook", "$tenants/#")

	for topic, want := range map[string]string{"commands": `{"matched":true}`, "nobody": `{"matched":false}`} {
		if got := c.sendWithKey(t, 2, "", `POST messages {"topic": "$tenants/acme/`+topic+`", "qos": 1}`); !strings.Contains(got, want) {
			t.Errorf("a publish to %s gets %s", topic, got)
		}
	}
	flood := c.joinDevice(t, 1, "acme", "flood")
	for range 100 {
		flood.Write(wire.Publish{Topic: "noise", QoS: 1, ID: flood.ID()}.Bytes(wire.V5))
	}
	c.awaitOutput(t, 2, "client show flood --tenant acme", "Quotas: slow, all.", "throttled by quotas.slow.client.message_rate")
}
