package access_test

import (
	"bytes"
	"crypto/tls"
	"crypto/x509/pkix"
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/testcert"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Even a tenant's superuser can neither see nor change anything outside its tenant.
func TestHostileTenant(t *testing.T) {
	r := nodetest.NewTenantRig(t, nil)
	victim, ops := r.Join(nodetest.PersistentLogin("door", "anna")), r.Join(nodetest.PersistentLogin("door", "ops"))
	victim.Subscribe("commands", 1)
	victim.Publish(wire.Publish{Topic: "state", Payload: "shut", QoS: 1, Retain: true})
	victim.Publish(wire.Publish{Topic: "$queue/jobs", Payload: "job", QoS: 1})
	victim.Leave()
	ops.Publish(wire.Publish{Topic: "$tenants/a/commands", Payload: "lock", QoS: 1})

	hostile := r.Join(nodetest.PersistentLogin("door", "ben"))
	r.Connect(nodetest.PersistentLogin("$tenants/a/door", "ben"))
	if _, code := r.Connect(nodetest.PersistentLogin("$tenants/a/door", "ops")); code != mqtt.ClientIdentifierNotValid {
		t.Errorf("the global client ID gets %v", code)
	}
	for _, topic := range []string{"commands", "$tenants/a/commands", "../a/commands", "$queue/a:jobs"} {
		nodetest.TryPublish(hostile, topic)
	}
	for _, filter := range []string{
		"#", "+/+/#", "$tenants/#", "$tenants-sys/#", "$SYS/#", "$events/#", "$share/g/$tenants/#", "$queue/jobs", "$queue/a:jobs",
		"$queue/#", "$stream/a:jobs", "$stream/$history", "$share/g/$queue/a:jobs", "$history/1h/$tenants/a/state", "$history/1h/state",
	} {
		nodetest.TrySubscribe(hostile, filter)
	}
	victim = r.Join(nodetest.PersistentLogin("door", "anna"))
	victim.Deliver("commands", "lock")
	victim.Publish(wire.Publish{Topic: "state", QoS: 1})
	victim.Subscribe("$queue/jobs", 1)
	victim.Deliver("$queue/jobs", "job")
	victim.Quiet()

	ops.Subscribe("$tenants/+/request", 1)
	hostile.Publish(wire.Publish{Topic: "request", QoS: 1, Props: []wire.Prop{wire.Text(wire.ResponseTopic, "$tenants/a/commands")}})
	if got := ops.Deliver("$tenants/b/request", "").Props.Text(wire.ResponseTopic); got != "$tenants-sys/b/$tenants/a/commands" {
		t.Errorf("a backend would respond to %s", got)
	}
	for p := hostile.Message(); p.Topic != "request"; p = hostile.Message() {
		if !strings.Contains(string(p.Payload), `"ben"`) { // its own events
			t.Errorf("received %v", p)
		}
	}
	if status, _ := r.Request("", `POST login {"user": "ben", "password": "ben"}`); status != http.StatusForbidden {
		t.Errorf("a login to the admin API gets %d", status)
	}
}

func TestTenantAPIKey(t *testing.T) {
	const token = "a token of the administrator"
	r := nodetest.NewTenantRig(t, func(c *config.Config) { c.Admin.Token = token })
	for user, name := range map[string]string{"anna": "own", "ben": "secret", "ops": "secret"} {
		c := r.Join(nodetest.PersistentLogin(name, user))
		c.Publish(wire.Publish{Topic: name, Payload: name, QoS: 1, Retain: true})
		c.Publish(wire.Publish{Topic: "$queue/" + name, Payload: name, QoS: 1})
	}
	var key adminapi.APIKey
	if _, body := r.Request(token, `POST keys/k {"role": "admin", "tenant": "a"}`); json.Unmarshal([]byte(body), &key) != nil || key.Token == "" {
		t.Fatal(body)
	}
	for _, line := range []string{"GET clients", "GET sessions", "GET queues", "GET queues/a:own/messages", "GET retained/messages?filter=$tenants/a/%23", "GET history/retained?filter=$tenants/a/%23", "GET clients/$tenants%2Fa%2Fown"} {
		if status, body := r.Request(key.Token, line); status != http.StatusOK || !strings.Contains(body, "own") || strings.Contains(body, "secret") {
			t.Errorf("%s: %d %s", line, status, body)
		}
	}
	if _, body := r.Request(key.Token, "GET tenants"); !strings.Contains(body, `[{"name":"a","state":"active","clients":1,"users":1,"keys":1,"queues":1,"messages_in":2,`) || strings.Contains(body, `"b"`) {
		t.Errorf("tenants: %s", body)
	}
	refused := []string{
		"GET /metrics", "GET clients?id=$tenants/a", "GET retained/messages?filter=$tenants/%2B/%23", "GET queues/b:secret",
		`POST messages {"topic": "secret"}`, `POST messages {"topic": "$tenants/a/x", "properties": {"response_topic": "$tenants/b/x"}}`,
	}
	// Every operation that can be called without naming the tenant must be known to be safe.
	var document struct {
		Paths map[string]map[string]struct{ Security []any }
	}
	if _, body := r.Request("", "GET openapi.json"); json.Unmarshal([]byte(body), &document) != nil || len(document.Paths) == 0 {
		t.Fatal(body)
	}
	safe := []string{"GET me", "GET tenants", "GET queues", "GET clients", "GET client-batches", "GET sessions", "POST messages", "POST message-batches", "POST requests"}
	for path, methods := range document.Paths {
		for method, operation := range methods {
			if line := strings.ToUpper(method) + " " + strings.TrimPrefix(path, "/api/v1/"); len(operation.Security) > 0 && !slices.Contains(safe, line) {
				refused = append(refused, line)
			}
		}
	}
	for _, line := range refused {
		if status, body := r.Request(key.Token, line); status != http.StatusForbidden {
			t.Errorf("%s: %d %s", line, status, body)
		}
	}
}

func TestTenantQuotaAndReassignment(t *testing.T) {
	r := nodetest.NewTenantRig(t, func(c *config.Config) {
		c.Quotas = map[string]config.Quota{"each": {Tenants: []string{"*"}, Tenant: config.TenantQuota{MaxConnections: 1}}}
	})
	anna, ben := r.Join(nodetest.PersistentLogin("x", "anna")), r.Join(nodetest.PersistentLogin("x", "ben"))
	if _, code := r.Connect(nodetest.PersistentLogin("y", "anna")); code != mqtt.QuotaExceeded {
		t.Errorf("a second connection gets %v", code)
	}
	r.Request("", `PUT users/anna {"tenant": "c"}`)
	r.Request("", `PUT users/ben {}`)
	anna.Refused(byte(mqtt.NotAuthorized))
	ben.Quiet()
}

func TestTenantAndClientIDBindings(t *testing.T) {
	const secret = "a secret of at least thirty-two bytes"
	token, _ := jwt.NewWithClaims(jwt.SigningMethodHS256, jwt.MapClaims{"sub": "carl", "org": "c", "star": "*"}).SignedString([]byte(secret))
	for _, c := range []struct {
		tenant, listenerTenant, clientID, pattern string
		// want is the global client ID, or "" for a refusal.
		user, want string
	}{
		{tenant: "${client_attrs.org}", user: "jwt", want: "$tenants/c/ben-1"},
		{tenant: "${client_attrs.other}", user: "jwt"},
		{tenant: "${cert_organization}", clientID: "common_name", user: "certificate", want: "$tenants/d/meter"},
		{tenant: "${client_attrs.star}", user: "jwt"},
		{tenant: "${tenant}"},
		{tenant: "${tenant}", user: "ops", want: "ben-1"},
		{listenerTenant: "b", want: "$tenants/b/ben-1"},
		{listenerTenant: "b", user: "anna"},
		{clientID: "username", user: "anna", want: "$tenants/a/anna"},
		{clientID: "username"},
		{pattern: "${username}-*", user: "ben", want: "$tenants/b/ben-1"},
		{pattern: "${username}", user: "ben"},
		{pattern: "${username}*"},
	} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			r := nodetest.NewTenantRig(t, func(cfg *config.Config) {
				l := cfg.Listeners["tls"]
				l.Tenant, l.ClientID = c.listenerTenant, c.clientID
				cfg.Listeners["tls"], cfg.Access.Tenant, cfg.Access.ClientIDPattern, cfg.Access.JWT.Secret = l, c.tenant, c.pattern, secret
				cfg.Access.JWT.Audience = "any"
			})
			p, certificates := nodetest.PersistentLogin("ben-1", c.user), []tls.Certificate(nil)
			if c.user == "jwt" {
				p.Password = &token
			} else if c.user == "certificate" {
				certificates = append(certificates, testcert.Issue(r.Root, pkix.Name{CommonName: "meter", Organization: []string{"d"}}))
			}
			conn, code := r.Connect(p, certificates...)
			if (code == mqtt.Success) != (c.want != "") || c.want != "" && r.Internals().Broker.Directory.Client(c.want, 0) == nil {
				t.Fatalf("got %v, want the client %q", code, c.want)
			}
			if r.MustReload(); c.want != "" {
				conn.Quiet()
			}
		})
	}
}

func TestTenantLabelsAreBounded(t *testing.T) {
	r := nodetest.NewRig(t, func(_ *nodetest.Rig, c *config.Config) { c.Access.Tenant = "${cert_common_name}" })
	for i := range 105 {
		r.Join(wire.Connect{ClientID: "x"}, issue(r, fmt.Sprint(i))).Ping()
	}
	if clients := r.ReadMetrics().TenantClients; len(clients) != 101 || clients["(other)"] == 0 {
		t.Errorf("clients by tenant: %v", clients)
	}
}

func TestAdminLoginWithListenerTenant(t *testing.T) {
	r := nodetest.NewTenantRig(t, func(c *config.Config) {
		c.Listeners["a"] = config.Listener{Type: "mqtt", Address: "127.0.0.1:0", Tenant: "a"}
	})
	for tenant, want := range map[string]int{"-": http.StatusForbidden, "*": http.StatusOK} {
		r.Request("", `PUT users/ops {"groups": ["millrace-admin"], "tenant": "`+tenant+`"}`)
		if status, _ := r.Request("", `POST login {"user": "ops", "password": "ops"}`); status != want {
			t.Errorf("tenant %q: status %d", tenant, status)
		}
	}
}

// An operator can see who is left on an old CA, and what happened to a revoked client.
func TestClientsByCertificate(t *testing.T) {
	r := nodetest.NewTenantRig(t, nil)
	r.Join(nodetest.PersistentLogin("old", ""), issue(r, "old"))
	r.Join(nodetest.PersistentLogin("new", ""), testcert.Issue(r.Region, pkix.Name{CommonName: "new"}))
	for query, want := range map[string]int{"issuer=factory": 1, "issuer=other": 0, "expires_within=1s": 0, "expires_within=876000h": 2} {
		if _, body := r.Request("", "GET clients?"+query); strings.Count(body, `"certificate_expires"`) != want {
			t.Errorf("%s: got %s, want %d clients", query, body, want)
		}
	}
	anna := r.Join(nodetest.PersistentLogin("door", "anna"))
	r.Settings.Access.Tenant = "${tenant}" // see TestRemovedUserKeepsItsCertificateOut
	r.MustReload()
	r.Request("", "DELETE users/anna")
	anna.Refused(byte(mqtt.NotAuthorized))
	r.AwaitResponse("GET clients?local_id=door", `"reason":"access revoked"`)

	stranger := testcert.Issue(testcert.NewCA("factory"), pkix.Name{CommonName: "stranger"})
	settings := &tls.Config{InsecureSkipVerify: true, GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &stranger, nil }}
	c, err := tls.Dial("tcp", r.Addr("tls").String(), settings)
	if err == nil { // TLS 1.3 fails later
		defer c.Close()
	}
	r.AwaitResponse("GET refusals", "TLS handshake failed")
}

func TestSuspensionAppliesToEveryLoginMethod(t *testing.T) {
	const secret = "a secret of at least thirty-two bytes"
	token, _ := jwt.NewWithClaims(jwt.SigningMethodHS256, jwt.MapClaims{"sub": "carl"}).SignedString([]byte(secret))
	r := nodetest.NewTenantRig(t, func(c *config.Config) {
		l := c.Listeners["tls"]
		l.Tenant = "a"
		c.Listeners["tls"], c.Access.JWT.Secret, c.Access.JWT.Audience = l, secret, "any"
	})
	withToken := nodetest.PersistentLogin("token", "jwt")
	withToken.Password = &token
	logins := map[string]func() (*wire.Conn, mqtt.ReasonCode){
		"password": func() (*wire.Conn, mqtt.ReasonCode) { return r.Connect(nodetest.PersistentLogin("password", "anna")) },
		"token":    func() (*wire.Conn, mqtt.ReasonCode) { return r.Connect(withToken) },
		"certificate": func() (*wire.Conn, mqtt.ReasonCode) {
			return r.Connect(wire.Connect{ClientID: "meter"}, issue(r, "meter"))
		},
		"listener": func() (*wire.Conn, mqtt.ReasonCode) { return r.Connect(wire.Connect{Clean: true}) },
	}
	expect := func(want mqtt.ReasonCode) (all []*wire.Conn) {
		for method, login := range logins {
			c, code := login()
			if code != want {
				t.Errorf("%s: got %v, want %v", method, code, want)
			}
			all = append(all, c)
		}
		return all
	}
	connected := expect(mqtt.Success)
	r.Request("", "POST tenants/a/suspend {}")
	for _, c := range connected {
		c.Closed()
	}
	expect(mqtt.Banned)
	r.Request("", "POST tenants/a/resume")
	expect(mqtt.Success)
}

func TestDeletedTenantStaysSuspended(t *testing.T) {
	r := nodetest.NewTenantRig(t, func(c *config.Config) { c.Access.Tenant = "${tenant}" })
	if _, body := r.Request("", "DELETE tenants/a"); !strings.Contains(body, `"state":"suspended"`) {
		t.Fatal(body)
	}
	r.Request("", `PUT users/anna {"password":"anna","tenant":"a"}`)
	if _, code := r.Connect(nodetest.PersistentLogin("door", "anna")); code != mqtt.Banned {
		t.Errorf("a client of the deleted tenant gets %v", code)
	}
	r.Request("", "POST tenants/a/resume")
	r.Join(nodetest.PersistentLogin("door", "anna"))
}

func TestTenantDeletionKeepsCertificatesOut(t *testing.T) {
	r := nodetest.NewTenantRig(t, nil)
	if status, body := r.Request("", "DELETE tenants/a?keep_suspended=true"); status != http.StatusConflict {
		t.Fatalf("got %d %s", status, body)
	}
	r.Settings.Access.Tenant = "${tenant}"
	r.MustReload()
	if _, body := r.Request("", "DELETE tenants/a?keep_suspended=false"); !strings.Contains(body, `"state":"deleted"`) {
		t.Fatal(body)
	}
	if _, code := r.Connect(wire.Connect{ClientID: "door"}, issue(r, "anna")); code == mqtt.Success {
		t.Error("the certificate of a deleted user is accepted")
	}
}

func TestRemovedUserKeepsItsCertificateOut(t *testing.T) {
	r := nodetest.NewTenantRig(t, nil)
	if status, body := r.Request("", "DELETE users/anna"); status != http.StatusConflict {
		t.Fatalf("got %d %s", status, body)
	}
	r.Settings.Access.Tenant = "${tenant}"
	r.MustReload()
	if status, body := r.Request("", "DELETE users/anna"); status >= http.StatusMultipleChoices {
		t.Fatalf("got %d %s", status, body)
	}
	if _, code := r.Connect(wire.Connect{ClientID: "door"}, issue(r, "anna")); code == mqtt.Success {
		t.Error("the certificate of a removed user is accepted")
	}
}

func TestDeletedTenantLeavesNothingWithABackend(t *testing.T) {
	r := nodetest.NewTenantRig(t, func(c *config.Config) { c.Access.CertificateUser = "none" })
	backend := r.Join(nodetest.PersistentLogin("backend", "ops"))
	for _, filter := range []string{"$tenants/#", "$tenants-sys/a/#", "$events/clients/$tenants%2Fa%2Fdoor/#", "$share/workers/$tenants/+/jobs"} {
		backend.Subscribe(filter, 1)
	}
	backend.Leave()
	r.Join(nodetest.PersistentLogin("door", "anna")).Subscribe("secret", 1)
	for _, topic := range []string{"$tenants/a/state", "$tenants/a/jobs", "$tenants/b/state"} {
		if status, body := r.Request("", `POST messages {"qos":1,"payload":"x","topic":"`+topic+`"}`); status >= http.StatusMultipleChoices {
			t.Fatalf("got %d %s", status, body)
		}
	}
	if _, body := r.Request("", "DELETE tenants/a?keep_suspended=false"); !strings.Contains(body, `"state":"deleted"`) {
		t.Fatal(body)
	}
	backend = r.Join(nodetest.PersistentLogin("backend", "ops"))
	backend.Deliver("$tenants/b/state", "x")
	r.Request("", `POST messages {"qos":1,"payload":"last","topic":"$tenants/b/jobs"}`)
	backend.Deliver("$tenants/b/jobs", "last")
	backend.Deliver("$tenants/b/jobs", "last")
}

func TestTakeoverDoesNotLiftTheRateLimit(t *testing.T) {
	const sent = 500
	r := nodetest.NewTenantRig(t, func(c *config.Config) {
		c.Quotas = map[string]config.Quota{"each": {Tenants: []string{"*"}, Tenant: config.TenantQuota{MessageRate: 1}}}
	})
	reader := r.Join(nodetest.PersistentLogin("reader", "ops"))
	reader.Subscribe("$tenants/a/state", 0)
	flood := bytes.Repeat(wire.Publish{Topic: "state", Payload: "x"}.Bytes(wire.V5), sent)
	old := r.Join(nodetest.PersistentLogin("door", "anna"))
	for range 20 {
		written := make(chan error)
		go func() { written <- old.TryWrite(flood) }() // races with the takeover
		next := r.Join(nodetest.PersistentLogin("door", "anna"))
		<-written
		old = next
	}
	r.Request("", `POST messages {"payload":"end","topic":"$tenants/a/state"}`)
	for received := 0; string(reader.Message().Payload) != "end"; received++ {
		if received == sent {
			t.Fatalf("%d messages pass a limit of one per second", received)
		}
	}
}

// A delayed message cannot make a tenant store more than its quota, and blocks no publish.
func TestQuotaLimitsTheSettledMessagesOfAQueue(t *testing.T) {
	const limit, size = 64 << 10, 16 << 10
	r := nodetest.NewTenantRig(t, func(c *config.Config) {
		c.Quotas = map[string]config.Quota{"each": {Tenants: []string{"*"}, Tenant: config.TenantQuota{MaxQueueBytes: limit}}}
	})
	writer, reader := r.Join(nodetest.PersistentLogin("writer", "anna")), r.Join(nodetest.PersistentLogin("reader", "anna"))
	reader.Subscribe("$queue/jobs", 1)
	publish := func(payload string, props ...wire.Prop) bool {
		writer.Write(wire.Publish{Topic: "$queue/jobs", Payload: payload, QoS: 1, ID: writer.ID(), Props: props}.Bytes(wire.V5))
		return !mqtt.ReasonCode(writer.Await(wire.PUBACK).Code).IsError()
	}
	publish("pins the log", wire.User("delay", "8760h"))
	payload := strings.Repeat("x", size)
	for range 20 * limit / size {
		if !publish(payload) {
			t.Fatal("settled messages count against the quota")
		}
		reader.Deliver("$queue/jobs", payload)
		reader.Ping() // the broker has read the acknowledgement
	}
	(&nodetest.DiskRig{T: t}).WaitUntil("the settled messages are freed", func() bool {
		var queue adminapi.Queue
		_, body := r.Request("", "GET queues/a:jobs")
		return json.Unmarshal([]byte(body), &queue) == nil && queue.Bytes > 0 && queue.Bytes <= 2*limit
	})
}

func TestWillsCannotExceedRetainedQuota(t *testing.T) {
	const limit = 16 << 10
	r := nodetest.NewTenantRig(t, func(c *config.Config) {
		c.Quotas = map[string]config.Quota{"each": {Tenants: []string{"*"}, Tenant: config.TenantQuota{MaxRetainedBytes: limit}}}
	})
	for i := range 20 {
		login := nodetest.PersistentLogin("door", "anna")
		login.Will = &wire.Will{Topic: fmt.Sprint("state/", i), Payload: strings.Repeat("x", 4<<10), Retain: true}
		c := r.Join(login)
		c.Publish(wire.Publish{Topic: login.Will.Topic, Payload: "x", Retain: true})
		c.Write(wire.Disconnect(wire.V5, byte(mqtt.DisconnectWithWill)))
		c.Closed()
	}
	if got := r.Internals().Broker.Retained.Store().UsageOf("a").Bytes; got < limit/2 || got > limit*8/7 {
		t.Errorf("the tenant retains %d bytes", got)
	}
}

// A message that is too large for the rest of the store does not make a route wait.
func TestLargeRetainedMessageOfATenantStopsNoRoute(t *testing.T) {
	r := nodetest.NewTenantRig(t, func(c *config.Config) { c.Limits.MaxRetainedBytes = 64 << 10 })
	c := r.Join(nodetest.PersistentLogin("door", "anna"))
	c.Write(wire.Publish{Topic: "large", Payload: strings.Repeat("x", 70<<10), QoS: 1, ID: c.ID(), Retain: true}.Bytes(wire.V5))
	if ack := c.Await(wire.PUBACK); !strings.Contains(ack.Props.Text(wire.ReasonString), "its share") {
		t.Errorf("got %v, want a rejection that concerns only the tenant", ack)
	}
}

// A backend or a bridge cannot keep a deletion from finishing.
func TestTenantDeletionOutrunsRetainedMessages(t *testing.T) {
	r := nodetest.NewTenantRig(t, func(c *config.Config) { c.Access.CertificateUser = "none" })
	ops := r.Join(nodetest.PersistentLogin("feed", "ops"))
	publish := func(i int) {
		ops.Write(wire.Publish{Topic: fmt.Sprint("$tenants/a/", i), Payload: "x", QoS: 1, ID: ops.ID(), Retain: true}.Bytes(wire.V5))
		ops.Await(wire.PUBACK)
	}
	publish(0)
	r.Request("", "DELETE tenants/a?wait=0s")
	for i := 0; r.Internals().Bans.Suspended()["a"].Deleting; i++ {
		if i == 100_000 {
			t.Fatal("the deletion does not finish")
		}
		publish(i)
	}
}

func TestQueueSubscriptionsCountForTheirTenant(t *testing.T) {
	r := nodetest.NewTenantRig(t, func(c *config.Config) {
		c.Quotas = map[string]config.Quota{"each": {Tenants: []string{"*"}, Tenant: config.TenantQuota{MaxSubscriptions: 2}}}
	})
	anna := r.Join(nodetest.PersistentLogin("x", "anna"))
	anna.Write(wire.Subscribe(wire.V5, anna.ID(), []wire.Sub{{Filter: "$share/a/$queue/q", Options: 1}, {Filter: "$share/b/$queue/q", Options: 1}, {Filter: "$share/c/$queue/q", Options: 1}}))
	if got := anna.Expect(wire.SUBACK).Codes; string(got) != "\x01\x01\x97" {
		t.Errorf("got the codes %x", got)
	}
	if code := nodetest.TrySubscribe(anna, "t"); code != mqtt.QuotaExceeded {
		t.Errorf("a third subscription gets %v", code)
	}
	anna.Unsubscribe("$share/a/$queue/q")
	anna.Subscribe("t", 1)
	if memory := r.Internals().Store.Queues.MemoryByTenant(); memory["a"] == 0 || len(memory) != 1 {
		t.Errorf("the consumer groups use %v", memory)
	}
}

func TestUserRemovalKeepsCertificatesInTheirTenant(t *testing.T) {
	r := nodetest.NewTenantRig(t, nil)
	if status, body := r.Request("", "DELETE users/anna"); status != http.StatusConflict || !strings.Contains(body, "access.tenant") {
		t.Fatalf("got %d %s", status, body)
	}
	r.Settings.Access.Tenant = "${tenant}"
	r.MustReload()
	if status, body := r.Request("", "DELETE users/anna"); status != http.StatusNoContent {
		t.Fatalf("got %d %s", status, body)
	}
}

func withTenantQuota(q config.TenantQuota) func(*config.Config) {
	return func(c *config.Config) {
		c.Quotas = map[string]config.Quota{"each": {Tenants: []string{"*"}, Tenant: q}}
	}
}

// A backend that responds to a tenant creates queues within that tenant's quota.
func TestQueuesOfATenantCountWhoeverCreatesThem(t *testing.T) {
	r := nodetest.NewTenantRig(t, withTenantQuota(config.TenantQuota{MaxQueues: 1}))
	ops := r.Join(nodetest.PersistentLogin("backend", "ops"))
	if first, second := nodetest.TryPublish(ops, "$queue/a:one"), nodetest.TryPublish(ops, "$queue/a:two"); first.IsError() || second != mqtt.QuotaExceeded {
		t.Errorf("the publishes get %v and %v", first, second)
	}
}

func TestBacklogsOfATenantAreLimited(t *testing.T) {
	anna := nodetest.NewTenantRig(t, withTenantQuota(config.TenantQuota{MaxQueues: 1})).Join(nodetest.PersistentLogin("worker", "anna"))
	if first, second := nodetest.TrySubscribe(anna, "$share/one/t"), nodetest.TrySubscribe(anna, "$share/two/t"); first.IsError() || second != mqtt.QuotaExceeded {
		t.Errorf("the subscriptions get %v and %v", first, second)
	}
}

// Wills are billed, and rejected messages are not.
func TestTenantIsBilledForWhatItPublishes(t *testing.T) {
	r := nodetest.NewTenantRig(t, withTenantQuota(config.TenantQuota{MaxMessageSize: 100}))
	ops := r.Join(nodetest.PersistentLogin("backend", "ops"))
	ops.Subscribe("$tenants/a/#", 1)
	login := nodetest.PersistentLogin("door", "anna")
	login.Will = &wire.Will{Topic: "gone", Payload: "12345", QoS: 1}
	door := r.Join(login)
	if code := nodetest.TryPublish(door, strings.Repeat("x", 101)); code != mqtt.QuotaExceeded {
		t.Errorf("a large message gets %v", code)
	}
	door.Close()
	ops.Deliver("$tenants/a/gone", "12345")
	ops.Ping()
	for end := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
		_, body := r.Request("", "GET tenants/a")
		if strings.Contains(body, `"messages_in":1,`) && strings.Contains(body, `"bytes_in":5,`) {
			return
		} else if time.Now().After(end) {
			t.Fatal(body)
		}
	}
}

// The pages of one list share a survey, which neither a tenant's key nor a new list may get.
func TestPagesOfTenants(t *testing.T) {
	const token = "a token of the administrator"
	r := nodetest.NewTenantRig(t, func(c *config.Config) { c.Admin.Token = token })
	var key adminapi.APIKey
	if _, body := r.Request(token, `POST keys/k {"role": "viewer", "tenant": "a"}`); json.Unmarshal([]byte(body), &key) != nil {
		t.Fatal(body)
	}
	list := func(token, query string) (page adminapi.Page[adminapi.Tenant]) {
		if _, body := r.Request(token, "GET tenants?"+query); json.Unmarshal([]byte(body), &page) != nil {
			t.Fatal(body)
		}
		return page
	}
	next := "after=" + url.QueryEscape(list(token, "limit=1").Next)
	if page := list(token, next); len(page.Items) == 0 || page.Items[0].Name != "b" {
		t.Errorf("the second page: %+v", page)
	}
	if page := list(key.Token, next); len(page.Items) != 0 {
		t.Errorf("the second page for the first tenant's key: %+v", page)
	}
	r.Join(nodetest.PersistentLogin("door", "anna"))
	if page := list(token, "limit=1"); page.Items[0].Clients != 1 {
		t.Errorf("a new list is stale: %+v", page)
	}
}
