package cluster

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/connector"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// An adminCheck runs operations through one node, and checks their effect on another without
// waiting.
type adminCheck struct {
	name string
	run  func(*adminRig)
	// exclusive is set for a check that disturbs the others. Those checks run last, in order.
	exclusive  bool
	operations []string // as in the OpenAPI description, without /api/v1/
}

// adminChecks must cover every operation of the admin API other than GET.
var adminChecks = []adminCheck{
	{"keys", (*adminRig).checkKeys, false, []string{"POST keys/{key}", "DELETE keys/{key}"}},
	{"users", (*adminRig).checkUsers, false, []string{"PUT users/{user}", "DELETE users/{user}", "DELETE user-messages", "POST user-import", "POST login", "DELETE login"}},
	{"rules", (*adminRig).checkRules, false, []string{"PUT access/rules", "POST config"}},
	{"invalidation", (*adminRig).checkInvalidation, false, []string{"POST access/invalidate"}},
	{"bans", (*adminRig).checkBanAndPurge, false, []string{"PUT bans/{kind}/{value}", "DELETE bans/{kind}/{value}"}},
	{"tenants", (*adminRig).checkTenants, false, []string{"POST tenants/{tenant}/suspend", "POST tenants/{tenant}/resume", "DELETE tenants/{tenant}"}},
	{"sessions", (*adminRig).checkSessions, false, []string{"DELETE clients/{client}", "POST sessions/{client}/purge", "DELETE sessions/{client}"}},
	{"commands", (*adminRig).checkCommands, false, []string{
		"POST message-batches", "POST requests", "DELETE sessions/{client}/messages/{message}", "DELETE queues/{queue}/partitions/{partition}/messages/{offset}",
	}},
	{"messages", (*adminRig).checkMessages, false, []string{"POST messages", "DELETE retained", "DELETE history/messages"}},
	{"traces", (*adminRig).checkTraces, false, []string{"POST traces", "DELETE traces/{trace}"}},
	{"import", (*adminRig).checkImport, false, []string{"POST mosquitto-import"}},
	{"queues", (*adminRig).checkQueues, false, []string{
		"POST queues", "PATCH queues/{queue}", "DELETE queues/{queue}", "POST queues/{queue}/pause", "POST queues/{queue}/resume", "POST queues/{queue}/purge",
	}},
	{"groups", (*adminRig).checkGroups, false, []string{
		"POST queues/{queue}/messages", "POST queues/{queue}/redrive", "POST queues/{queue}/discard", "POST queues/{queue}/groups/{group}/seek", "DELETE queues/{queue}/groups/{group}",
	}},
	{"backlogs", (*adminRig).checkBacklogs, false, []string{"POST shared-groups/purge", "POST shared-groups/redrive", "POST shared-groups/delete"}},
	{"alarms", (*adminRig).checkAlarms, false, []string{"POST alarms/dismiss"}},
	{"connectors", (*adminRig).checkConnectors, false, []string{"POST connectors/{connector}/sync"}},
	{"description", (*adminRig).checkReadOperations, true, nil},
	{"placement", (*adminRig).checkPlacement, true, []string{
		"POST cluster/transfer", "POST cluster/rebalance", "PUT cluster/nodes/{node}/drain", "DELETE cluster/nodes/{node}/drain",
	}},
	{"standbys", (*adminRig).checkStandbyRemoval, true, []string{"DELETE cluster/standbys/{standby}"}},
	{"removal", (*adminRig).checkRemoval, true, []string{"DELETE cluster/nodes/{node}"}},
	{"repair", (*adminRig).checkRepair, true, []string{"POST cluster/repair"}},
}

// readOnlyOperations use POST, but change nothing that other nodes depend on.
var readOnlyOperations = []string{"POST reload", "POST backup", "POST connectors/{connector}/try", "POST connectors/{connector}/try-draft", "POST connectors/{connector}/preview"}

func TestEveryAdminChangeAppliesOnOtherNodes(t *testing.T) {
	rig := newAdminRig(t, 3, 50*time.Millisecond)
	rig.checkAllOperationsAreListed()
	run := func(c adminCheck) {
		t.Run(c.name, func(t *testing.T) {
			r := *rig
			r.t, r.routes, r.called = t, http.NewServeMux(), map[string]bool{}
			for _, operation := range c.operations {
				r.routes.Handle(routePattern(operation), http.NotFoundHandler())
			}
			c.run(&r)
			for _, operation := range c.operations {
				if !r.called[routePattern(operation)] {
					t.Errorf("the check lists %s, but does not run it", operation)
				}
			}
		})
	}
	var running sync.WaitGroup
	for _, c := range adminChecks {
		if c.exclusive {
			running.Wait()
			run(c)
		} else {
			running.Go(func() { run(c) })
		}
	}
	running.Wait()
}

func routePattern(operation string) string { return strings.Replace(operation, " ", " /api/v1/", 1) }

func (r *adminRig) checkAllOperationsAreListed() {
	unused := slices.Clone(readOnlyOperations)
	for _, c := range adminChecks {
		unused = append(unused, c.operations...)
	}
	for path, methods := range r.description.Paths {
		for method := range methods {
			operation := strings.ToUpper(method) + " " + strings.TrimPrefix(path, "/api/v1/")
			if i := slices.Index(unused, operation); i >= 0 {
				unused = slices.Delete(unused, i, i+1)
			} else if method != "get" {
				r.t.Errorf("%s is not in adminChecks; add a check of its effect on another node", operation)
			}
		}
	}
	if len(unused) > 0 {
		r.t.Errorf("the API does not have the listed operations %q", unused)
	}
}

// adminRig is a cluster with ACL rules, HTTP authentication and a paused connector.
type adminRig struct {
	t *testing.T
	c *nodes
	// by, other and last are the indexes of the nodes with the numbers 1, 2 and 3. Changes go
	// through node 1, which normally leads the catalog and so applies them first.
	by, other, last int
	revoked         *atomic.Bool    // the HTTP service denies the user "external"
	routes          *http.ServeMux  // the operations that the check lists
	called          map[string]bool // by pattern in routes
	description     *description    // nil while it is being loaded
}

const baseRules = `rules:
  - allow: all
    topics: ['open/#', 'state/#', 'flight/#', 'options/#', '$queue/#']
`

func newAdminRig(t *testing.T, n int, latency time.Duration) *adminRig {
	r := &adminRig{t: t, revoked: new(atomic.Bool), routes: http.NewServeMux(), called: map[string]bool{}}
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		body, _ := io.ReadAll(q.Body)
		if r.revoked.Load() || !strings.Contains(string(body), "external") {
			w.WriteHeader(http.StatusForbidden)
		} else {
			w.WriteHeader(http.StatusNoContent)
		}
	}))
	t.Cleanup(service.Close)
	r.c = startWithLatency(t, n, latency, func() []string {
		rules := filepath.Join(t.TempDir(), "rules.yaml")
		r.must(os.WriteFile(rules, []byte(baseRules), 0o600))
		return []string{
			"access.rules=" + rules, "access.anonymous=true", "limits.refusal_delay=0s",
			"access.http.url=" + service.URL, "access.cache.login_ttl=1h",
			"connectors.hook.url=" + service.URL, "connectors.hook.out=open/hook", "connectors.hook.paused=true",
		}
	})
	index := map[uint64]int{}
	for _, node := range decodeAs[adminapi.Cluster](r, r.read("cluster")).Nodes {
		index[node.Number] = int(node.Name[1] - '1')
	}
	r.by, r.other, r.last = index[1], index[2], index[3]
	r.description = r.loadDescription()
	return r
}

type adminResponse struct {
	status            int
	body, unconfirmed string
}

// send makes a request such as "GET queues". token may be empty.
func (r *adminRig) send(node int, token, operation, body string) adminResponse {
	r.t.Helper()
	method, path, _ := strings.Cut(routePattern(operation), " ")
	q, err := http.NewRequestWithContext(within(r.t), method, "http://"+r.c.admin[node]+path, strings.NewReader(body))
	r.must(err)
	if token != "" {
		q.Header.Set("Authorization", "Bearer "+token)
	}
	_, pattern := r.routes.Handler(q)
	r.called[pattern] = true
	response, err := http.DefaultClient.Do(q)
	r.must(err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	r.must(err)
	if r.description != nil {
		if err := r.description.check(q, body, response, text); err != nil {
			r.t.Errorf("%s does not match the description: %v", operation, err)
		}
	}
	return adminResponse{response.StatusCode, string(text), response.Header.Get(adminapi.UnconfirmedHeader)}
}

func (r *adminRig) must(err error) {
	r.t.Helper()
	if err != nil {
		r.t.Fatal(err)
	}
}

// change makes a request that must succeed and that all nodes must confirm.
func (r *adminRig) change(operation, body string) string {
	r.t.Helper()
	got := r.send(r.by, "", operation, body)
	if got.status/100 != 2 || got.unconfirmed != "" {
		r.t.Fatalf("%s: got %+v", operation, got)
	}
	return got.body
}

// read returns the other node's response to a GET request.
func (r *adminRig) read(path string) string {
	r.t.Helper()
	return r.send(r.other, "", "GET "+path, "").body
}

// expect checks that the other node's response to a GET request contains text.
func (r *adminRig) expect(path, text string) {
	r.t.Helper()
	if got := r.read(path); !strings.Contains(got, text) {
		r.t.Errorf("GET %s: got %s, want %s", path, got, text)
	}
}

// await is like expect for an effect that is not that of an admin change.
func (r *adminRig) await(path, text string) {
	r.t.Helper()
	eventually(r.t, func(context.Context) error {
		if got := r.read(path); !strings.Contains(got, text) {
			return fmt.Errorf("GET %s: got %s, want %s", path, got, text)
		}
		return nil
	})
}

func (r *adminRig) expectToken(token string, status int) {
	r.t.Helper()
	if got := r.send(r.other, token, "GET me", ""); got.status != status {
		r.t.Errorf("a request with the token: got %+v, want status %d", got, status)
	}
}

// expectLogin checks whether the other node accepts a client. Its client ID is the username.
func (r *adminRig) expectLogin(user, password string, accepted bool) {
	r.t.Helper()
	c := wire.Dial(r.t, wire.TCP, r.c.addr(r.other), wire.V5, user)
	defer c.Close()
	c.Write(wire.Connect{Version: wire.V5, ClientID: user, Clean: true, Username: &user, Password: &password}.Bytes())
	if got := c.Expect(wire.CONNACK); (got.Code == 0) != accepted {
		r.t.Errorf("login as %s with %q: got %v, want accepted = %v", user, password, got, accepted)
	}
}

// join connects a client, by default with MQTT 3.1.1.
func (r *adminRig) join(node int, p wire.Connect) *wire.Conn {
	r.t.Helper()
	c := wire.Dial(r.t, wire.TCP, r.c.addr(node), cmp.Or(p.Version, wire.V311), p.ClientID)
	c.Join(p)
	return c
}

func decodeAs[T any](r *adminRig, text string) (v T) {
	r.t.Helper()
	r.must(json.Unmarshal([]byte(text), &v))
	return v
}

func (r *adminRig) checkKeys() {
	key := decodeAs[adminapi.APIKey](r, r.change("POST keys/k", `{"role": "viewer"}`))
	r.expectToken(key.Token, http.StatusOK)
	r.change("DELETE keys/k", "")
	r.expectToken(key.Token, http.StatusUnauthorized)
}

func (r *adminRig) checkUsers() {
	r.change("POST user-import", "username,password\nclara,old\n")
	r.expectLogin("clara", "old", true)
	thief := r.join(r.other, wire.Connect{Version: wire.V5, ClientID: "thief", Username: new("clara"), Password: new("old"), Props: []wire.Prop{wire.Num(0x11, 1)}})
	r.change("PUT users/clara", `{"password": "new"}`)
	expectClosed(thief)
	device := r.join(r.other, wire.Connect{Version: wire.V5, ClientID: "of-clara", Username: new("clara"), Password: new("new"), Props: []wire.Prop{wire.Num(0x11, 1)}})
	r.change("PUT users/clara", `{"password": "new", "groups": ["millrace-viewer"]}`)
	device.Write(wire.Pingreq())
	device.Expect(wire.PINGRESP)
	r.expectLogin("clara", "old", false)
	login := decodeAs[adminapi.LoggedIn](r, r.change("POST login", `{"user": "clara", "password": "new"}`))
	r.expectToken(login.Token, http.StatusOK)
	r.send(r.by, login.Token, "DELETE login", "")
	r.expectToken(login.Token, http.StatusUnauthorized)
	c := r.join(r.other, wire.Connect{Version: wire.V5, ClientID: "clara", Clean: true, Username: new("clara"), Password: new("new")})
	c.Publish(wire.Publish{Topic: "open/of-clara", Payload: "x", QoS: 1, Retain: true})
	r.change("DELETE user-messages?user=clara", "")
	if got := r.read("retained?filter=open/of-clara"); strings.Contains(got, "of-clara") {
		r.t.Errorf("a purged message is still retained: %s", got)
	}
	r.change("DELETE users/clara", "")
	expectClosed(c)
}

// expectClosed checks that the broker has closed the connection already.
func expectClosed(c *wire.Conn) {
	c.TB().Helper()
	_ = c.TryWrite(wire.Pingreq()) // fails if the socket is closed
	if p, err := c.ReadWithin(testTimeout); err == nil && p.Type != wire.DISCONNECT {
		c.TB().Errorf("the connection is still served: got %v", p)
	}
}

func (r *adminRig) checkRules() {
	device := r.join(r.other, wire.Connect{ClientID: "granted", Clean: true})
	grant := func(topic string) string { return baseRules + "  - allow: all\n    topics: [" + topic + "]\n" }
	expectGrant := func(topic string) {
		device.Publish(wire.Publish{Topic: topic, Payload: "reading", QoS: 1, Retain: true})
		r.expect("retained/message?topic="+topic, "reading")
	}
	file := decodeAs[adminapi.RuleFile](r, r.change("GET access/rules", ""))
	r.change("PUT access/rules", fmt.Sprintf(`{"version": %q, "text": %q, "confirm": true}`, file.Version, grant("first")))
	expectGrant("first")
	r.change("POST config", fmt.Sprintf(`{"rules": %q, "confirm_risks": true}`, grant("second")))
	expectGrant("second")
}

func (r *adminRig) checkInvalidation() {
	r.expectLogin("external", "secret", true)
	r.revoked.Store(true)
	r.change("POST access/invalidate?user=external", "")
	r.expectLogin("external", "secret", false)
}

func (r *adminRig) checkBanAndPurge() {
	intruder := r.join(r.other, wire.Connect{ClientID: "intruder", Clean: true})
	intruder.Publish(wire.Publish{Topic: "open/valve", Payload: "open", QoS: 1, Retain: true})
	r.change("PUT bans/client/intruder", `{"purge": true}`)
	r.expect("retained/message?topic=open/valve", "not_found")
	expectClosed(intruder)
	r.change("DELETE bans/client/intruder", "")
	r.join(r.other, wire.Connect{ClientID: "intruder", Clean: true})
}

func (r *adminRig) checkTenants() {
	r.change("PUT users/tina", `{"password": "secret", "tenant": "acme"}`)
	key := decodeAs[adminapi.APIKey](r, r.change("POST keys/portal", `{"role": "viewer", "tenant": "acme"}`))
	device := r.join(r.other, wire.Connect{ClientID: "meter", Username: new("tina"), Password: new("secret")})
	device.Publish(wire.Publish{Topic: "open/meter", Payload: "7", QoS: 1, Retain: true})
	r.change("POST tenants/acme/suspend", "{}")
	expectClosed(device)
	r.expectLogin("tina", "secret", false)
	r.change("POST tenants/acme/resume", "")
	r.expectLogin("tina", "secret", true)
	r.change("DELETE tenants/acme?wait=1m", "")
	r.expectToken(key.Token, http.StatusUnauthorized)
	r.expect("retained/message?topic=$tenants/acme/open/meter", "not_found")
	r.expect("tenants/acme", `"suspended"`)
	r.change("POST tenants/acme/resume", "")
	r.expect("tenants/acme", "not_found")
}

func (r *adminRig) checkSessions() {
	device := r.join(r.other, wire.Connect{ClientID: "device"})
	device.Subscribe("open/command", 1)
	r.change("DELETE clients/device", "")
	expectClosed(device)
	r.expect("clients/device", `"connected":false`)
	r.change("POST messages", `{"topic": "open/command", "payload": "stale", "qos": 1}`)
	if purged := decodeAs[adminapi.Purged](r, r.change("POST sessions/device/purge", "")); purged.Dropped != 1 {
		r.t.Errorf("the purge has deleted %d messages, want 1", purged.Dropped)
	}
	r.expect("clients/device", `"subscriptions":1,"in_flight":0,"waiting":0`)
	r.change("DELETE sessions/device", "")
	r.expect("sessions?id=device", `{"items":[]}`)
}

func (r *adminRig) checkCommands() {
	device := r.join(r.last, wire.Connect{ClientID: "charger"})
	device.Subscribe("open/charger", 1)
	const command = `{"topic": "open/charger", "client": "charger", "reply_topic": "open/answer", "timeout": "1m"}`
	response := make(chan adminResponse, 1)
	sender := *r
	sender.called = map[string]bool{}
	// Exits with the request.
	go func() { response <- sender.send(r.by, "", "POST requests", command) }()
	device.Message()
	if got := r.send(r.other, "", "POST requests", command); got.status != http.StatusConflict {
		r.t.Errorf("a second request on the reply topic: got %+v", got)
	}
	device.Publish(wire.Publish{Topic: "open/answer", Payload: "fine", QoS: 1})
	if got := <-response; !strings.Contains(got.body, `"payload":"fine"`) {
		r.t.Errorf("the request: got %+v", got)
	}
	device.Leave()
	r.await("clients/charger", `"connected":false`)
	if got := r.change("POST requests", command); !strings.Contains(got, `"queued"`) {
		r.t.Errorf("a request to the offline client: got %s", got)
	}
	waiting := decodeAs[adminapi.Page[adminapi.SessionMessage]](r, r.read("sessions/charger/messages")).Items
	r.change("DELETE sessions/charger/messages/"+waiting[0].ID, "")
	r.expect("sessions/charger/messages", `"items":[]`)

	r.change("POST queues", `{"name": "rollout", "settings": {"capture": ["open/rollout"]}}`)
	r.change("POST message-batches", `{"messages": [{"topic": "open/rollout", "payload": "first"}, {"topic": "open/rollout"}]}`)
	r.await("queues/rollout/messages", "first")
	first := decodeAs[adminapi.Page[adminapi.Message]](r, r.read("queues/rollout/messages")).Items[0]
	r.change(fmt.Sprint("DELETE queues/rollout/partitions/0/messages/", first.Offset), "")
	r.expect("queues/rollout", `"depth":1`)
}

func (r *adminRig) checkMessages() {
	r.change("POST messages", `{"topic": "open/note", "payload": "hello", "retain": true}`)
	r.expect("retained/message?topic=open/note", "hello")
	r.change("DELETE retained?filter=open/note", "")
	r.expect("retained/message?topic=open/note", "not_found")
	r.await("history/messages?filter=open/note", "hello")
	r.change("DELETE history/messages?filter=open/note", "")
	r.expect("history/messages?filter=open/note", `"items":[]`)
}

func (r *adminRig) checkTraces() {
	own := fmt.Sprint("traces?node=n", r.other+1)
	trace := decodeAs[adminapi.Trace](r, r.change("POST traces", `{"client": "traced"}`))
	r.expect(own, "traced")
	r.change(fmt.Sprint("DELETE traces/", trace.ID), "")
	r.expect(own, `"items":[]`)
}

func (r *adminRig) checkImport() {
	file, err := os.ReadFile("../../internal/store/mosquittodb/testdata/2.0.20.db")
	r.must(err)
	r.change("POST mosquitto-import?trust_publishers=true&skip_invalid=true&anonymous=*", string(file))
	r.expect("retained/message?topic=/zero", `"payload":"0"`)
	r.expect("sessions?id=flight", `"id":"flight"`)
}

func (r *adminRig) checkQueues() {
	c := r.join(r.other, wire.Connect{ClientID: "producer", Clean: true})
	r.change("POST queues", `{"name": "q", "settings": {"capture": ["open/created"]}}`)
	c.Publish(wire.Publish{Topic: "open/created", QoS: 1})
	r.change("PATCH queues/q", `{"capture": ["open/altered"]}`)
	c.Publish(wire.Publish{Topic: "open/altered", QoS: 1})
	r.expect("queues/q", `"depth":2`)
	r.change("POST queues/q/pause", "")
	r.expect("queues/q", `"paused":true`)
	r.change("POST queues/q/resume", "")
	r.expect("queues/q", `"paused":false`)
	r.change("POST queues/q/purge", "")
	r.expect("queues/q", `"depth":0`)
	r.change("DELETE queues/q", "")
	r.expect("queues/q", "not_found")
}

func (r *adminRig) checkGroups() {
	r.change("POST queues", `{"name": "jobs", "settings": {"max_deliveries": 1}}`)
	r.change("POST queues/jobs/messages", `{"payload": "job"}`)
	r.expect("queues/jobs", `"depth":1`)
	r.change("POST queues/jobs/messages", `{"payload": "poison"}`)
	worker := r.join(r.other, wire.Connect{Version: wire.V5, ClientID: "worker", Clean: true})
	worker.Subscribe("$queue/jobs", 1)
	for range 2 {
		worker.Write(wire.AckCode(wire.PUBACK, worker.Await(wire.PUBLISH).ID, 0x80))
	}
	r.await("queues/jobs.dlq", `"depth":2`)
	r.await("queues/jobs", `"consumers":1`)
	r.await("queues/jobs/partitions", `"leader_name":"n`)
	r.expect("queues/jobs.dlq/messages", `"value":"worker"},{"key":"dlq-cause","value":"0x80"`)
	r.change("POST queues/jobs.dlq/discard", `{"letters": [{"partition": 0, "offset": 1}]}`)
	r.expect("queues/jobs.dlq", `"depth":1`)
	worker.Leave()
	r.await("queues/jobs/groups", `"members":0,"lag":0`)
	r.change("POST queues/jobs.dlq/redrive", "{}")
	r.expect("queues/jobs/groups", `"lag":1`)
	r.change("POST queues/jobs/groups/default/seek", `{"to": "latest"}`)
	r.expect("queues/jobs/groups", `"lag":0`)
	r.change("DELETE queues/jobs/groups/default", "")
	r.expect("queues/jobs/groups", `"items":[]`)
}

func (r *adminRig) checkBacklogs() {
	worker := r.join(r.other, wire.Connect{Version: wire.V311, ClientID: "member"})
	worker.Subscribe("$share/g/open/job", 1)
	worker.Leave()
	r.change("POST messages", `{"topic": "open/job", "payload": "x", "qos": 1}`)
	r.expect("shared-groups", `"depth":1`)
	r.change("POST shared-groups/purge", `{"name": "$share/g/open/job"}`)
	r.expect("shared-groups", `"depth":0`)
	reader := r.join(r.other, wire.Connect{Version: wire.V311, ClientID: "reader"})
	reader.Subscribe("$share/g$dlq/open/job", 1)
	r.change("POST shared-groups/redrive", `{"name": "$share/g/open/job"}`)
	r.change("DELETE sessions/member", "")
	r.change("POST shared-groups/delete", `{"name": "$share/g/open/job"}`)
	if got := r.read("shared-groups"); strings.Contains(got, "$share/g/") {
		r.t.Errorf("the backlog still exists: %s", got)
	}
}

func (r *adminRig) checkAlarms() {
	r.change("POST queues", `{"name": "tiny", "settings": {"max_depth": 1, "overflow": "drop_oldest"}}`)
	for range 2 {
		r.change("POST queues/tiny/messages", `{"payload": "x"}`)
	}
	eventually(r.t, func(context.Context) error {
		all := decodeAs[adminapi.Overview](r, r.read("overview")).Alarms
		if !slices.ContainsFunc(all, func(a adminapi.Alarm) bool { return a.Code == "messages_lost" && len(a.Nodes) == 3 }) {
			return fmt.Errorf("not every node raises the alarm: %v", all)
		}
		return nil
	})
	r.change("POST alarms/dismiss", `{"subject": "tiny"}`)
	if got := r.read("overview"); strings.Contains(got, "messages_lost") {
		r.t.Errorf("the alarm is still active: %s", got)
	}
}

func (r *adminRig) checkConnectors() {
	r.change("POST messages", `{"topic": "open/hook", "payload": "x", "retain": true}`)
	r.change("POST connectors/hook/sync", "")
	r.expect("queues/"+connector.QueueOf("hook"), `"depth":2`)
}

// Leaders move in the background, so this checks that the other node knows where they belong: once
// it reports no pending moves, they must be there.
func (r *adminRig) checkPlacement() {
	leads := func() int {
		r.c.moved(r.other)
		all := decodeAs[adminapi.Cluster](r, r.read("cluster")).Nodes
		return all[slices.IndexFunc(all, func(n adminapi.ClusterNode) bool { return n.Number == 3 })].Leads
	}
	r.change("PUT cluster/nodes/3/drain", "")
	r.expect("cluster", `"drained":true`)
	r.change("DELETE cluster/nodes/3/drain", "")
	if got := r.read("cluster"); strings.Contains(got, "drained") {
		r.t.Errorf("the node is still drained: %s", got)
	}
	r.change("POST cluster/transfer", `{"from": 3}`)
	if n := leads(); n != 0 {
		r.t.Errorf("after the transfer, the node leads %d partitions", n)
	}
	r.change("POST cluster/rebalance", "")
	if leads() == 0 {
		r.t.Error("after the rebalance, the node leads no partition")
	}
}

func (r *adminRig) expectNodes(want int) {
	r.t.Helper()
	if got := decodeAs[adminapi.Cluster](r, r.read("cluster")).Nodes; len(got) != want {
		r.t.Errorf("got the nodes %+v, want %d", got, want)
	}
}

func (r *adminRig) checkStandbyRemoval() {
	tier.SkipInGate(r.t, "copies a cluster over slow links")
	standby, _ := r.c.addStandby(r.t, "far")
	r.await("cluster", `"name":"far"`)
	standby.Kill()
	r.change("DELETE cluster/standbys/far", "")
	if got := decodeAs[adminapi.Cluster](r, r.read("cluster")).Standbys; len(got) > 0 {
		r.t.Errorf("the other node still has the standbys %+v", got)
	}
}

func (r *adminRig) checkRemoval() {
	tier.SkipInGate(r.t, "moves all replicas of a node over slow links")
	r.change("DELETE cluster/nodes/3", "")
	r.expectNodes(2)
}

// A repair that leaves two nodes needs four.
func (r *adminRig) checkRepair() {
	tier.SkipInGate(r.t, "forms and repairs a second cluster")
	own := newAdminRig(r.t, 4, 50*time.Millisecond)
	own.routes, own.called = r.routes, r.called
	own.c.kill(slices.DeleteFunc(own.c.all(), func(i int) bool { return i == own.by || i == own.other })...)
	eventually(r.t, func(context.Context) error { // until the nodes count as lost
		if got := own.send(own.by, "", "POST cluster/repair", `{"nodes": [3, 4]}`); got.status != http.StatusOK {
			return fmt.Errorf("the plan of the repair: %+v", got)
		}
		return nil
	})
	own.change("POST cluster/repair", `{"nodes": [3, 4], "apply": true}`)
	own.expectNodes(2)
}
