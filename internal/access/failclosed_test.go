package access_test

import (
	"crypto/x509/pkix"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/testcert"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func TestFormerBackendLosesItsTenants(t *testing.T) {
	r := nodetest.NewTenantRig(t, nil)
	ops := r.Join(nodetest.PersistentLogin("ops", "ops"))
	ops.Subscribe("$tenants/#", 1)
	ops.Subscribe("$events/clients/+/disconnected", 1)
	r.Join(nodetest.PersistentLogin("door", "anna")).Leave()
	if p := ops.Message(); !strings.Contains(string(p.Payload), `"tenant":"a"`) {
		t.Errorf("the backend got %v", p)
	}
	ops.Unsubscribe("$events/clients/+/disconnected")
	r.ExpectStatus("", `PUT users/ops {"tenant": "-", "superuser": true}`, http.StatusOK)
	ops.Refused(byte(mqtt.NotAuthorized))
	anna := r.Join(nodetest.PersistentLogin("door", "anna"))
	anna.Publish(wire.Publish{Topic: "queued", QoS: 1})
	for _, p := range []wire.Connect{nodetest.PersistentLogin("ops", "ops"), {ClientID: "ops", Clean: true}} {
		if _, code := r.Connect(p); code != mqtt.NotAuthorized {
			t.Errorf("a client without a tenant gets %v for the session", code)
		}
	}
	r.ExpectStatus("", `PUT users/ops {"tenant": "*"}`, http.StatusOK)
	r.Join(nodetest.PersistentLogin("ops", "ops")).Deliver("$tenants/a/queued", "")
}

func TestQueueKeepsTenantMessagesFromOutsiders(t *testing.T) {
	r := nodetest.NewTenantRig(t, nil)
	outsider := r.Join(nodetest.PersistentLogin("outsider", ""))
	outsider.Subscribe("$share/g/$queue/all", 1)
	r.ExpectStatus("", `PATCH queues/all {"capture": ["$tenants/#"]}`, http.StatusOK)
	r.Join(nodetest.PersistentLogin("door", "anna")).Publish(wire.Publish{Topic: "code", Payload: "1234", QoS: 1})
	r.ExpectStatus("", `PATCH queues/all {"capture": ["other"]}`, http.StatusOK)
	for _, filter := range []string{"$stream/all", "$queue/all.dlq"} {
		if code := nodetest.TrySubscribe(outsider, filter); code != mqtt.NotAuthorized {
			t.Errorf("%s gets %v", filter, code)
		}
	}
	ops := r.Join(nodetest.PersistentLogin("ops", "ops"))
	ops.Subscribe("$share/g/$queue/all", 1)
	ops.Deliver("$queue/all", "1234")
	outsider.Quiet()
}

// With its own source-topic property, such a message would look like a tenant's.
func TestOutsiderCannotPublishAmongTenantMessages(t *testing.T) {
	r := nodetest.NewTenantRig(t, nil)
	ops, outsider := r.Join(nodetest.PersistentLogin("ops", "ops")), r.Join(nodetest.PersistentLogin("outsider", ""))
	ops.Publish(wire.Publish{Topic: "$queue/all", QoS: 1})
	r.ExpectStatus("", `PATCH queues/all {"capture": ["$tenants/#"]}`, http.StatusOK)
	for _, topic := range []string{"$queue/all", "$queue/all/x", "$queue/all.dlq"} {
		if code := nodetest.TryPublish(outsider, topic); code != mqtt.NotAuthorized {
			t.Errorf("%s gets %v", topic, code)
		}
	}
	ops.Publish(wire.Publish{Topic: "$queue/all", QoS: 1})
	outsider.Publish(wire.Publish{Topic: "$queue/other", QoS: 1})
}

func TestListenerDoesNotOverrideTheClaimOfAnother(t *testing.T) {
	r := nodetest.NewTenantRig(t, func(c *config.Config) {
		for name, tenant := range map[string]string{"mqtt": "${cert_organization}", "tls": "b"} {
			l := c.Listeners[name]
			l.Tenant = tenant
			c.Listeners[name] = l
		}
	})
	certificate := testcert.Issue(r.Root, pkix.Name{CommonName: "meter", Organization: []string{"a"}})
	if _, code := r.Connect(wire.Connect{ClientID: "x"}, certificate); code != mqtt.NotAuthorized {
		t.Errorf("a certificate of another tenant gets %v", code)
	}
}

func TestEmptyTenantIsRejected(t *testing.T) {
	r := nodetest.NewTenantRig(t, nil)
	for _, line := range []string{"GET users?tenant=", `PUT users/anna {"tenant": ""}`, `POST keys/k {"role": "admin", "tenant": ""}`, `POST keys/k {"role": "admin", "tenant": null}`} {
		r.ExpectStatus("", line, http.StatusBadRequest)
	}
	for _, text := range []string{`access: {tenant: ""}`, `access: {tenant: }`, `listeners: {mqtt: {type: mqtt, tenant: ""}}`} {
		if _, err := config.Parse("file", []byte(text)); err == nil {
			t.Errorf("%s is accepted", text)
		}
	}
}

func TestTenantHasItsOwnSharedGroups(t *testing.T) {
	r := nodetest.NewTenantRig(t, nil)
	ops, anna := r.Join(nodetest.PersistentLogin("x", "ops")), r.Join(nodetest.PersistentLogin("x", "anna"))
	ops.Subscribe("$share/billing/$tenants/a/usage", 1)
	anna.Subscribe("$share/billing/usage", 1)
	anna.Publish(wire.Publish{Topic: "usage", QoS: 1})
	ops.Deliver("$tenants/a/usage", "")
	anna.Deliver("usage", "")
}

func TestClientIDDoesNotEscapeTenantQuota(t *testing.T) {
	r := nodetest.NewTenantRig(t, func(c *config.Config) {
		c.Quotas = map[string]config.Quota{
			"beacons": {Clients: []string{"beacon-*"}},
			"each":    {Tenants: []string{"*"}, Tenant: config.TenantQuota{MaxConnections: 1}},
		}
	})
	r.Join(nodetest.PersistentLogin("beacon-1", "anna"))
	if _, code := r.Connect(nodetest.PersistentLogin("beacon-2", "anna")); code != mqtt.QuotaExceeded {
		t.Errorf("a second connection gets %v", code)
	}
}

func TestTenantWithRules(t *testing.T) {
	r := nodetest.NewTenantRig(t, nil)
	r.Settings.Access.Rules = r.Write("rules.yaml", "rules: [{deny: publish, topics: locked}, {allow: all}]")
	r.MustReload()
	anna, key := r.Join(nodetest.PersistentLogin("x", "anna")), r.RequestToken(`POST keys/k {"role": "admin", "tenant": "a"}`)
	anna.Publish(wire.Publish{Topic: "$aws/1", Payload: "open", QoS: 1, Retain: true})
	r.ExpectStatus(key, "GET retained/message?topic=$tenants-sys/a/$aws/1", http.StatusOK)
	r.ExpectStatus(key, "GET clients?id=$tenants-sys/a/", http.StatusForbidden)
	nodetest.TryPublish(anna, "locked")
	if body := r.ExpectStatus(key, "GET clients/$tenants%2Fa%2Fx", http.StatusOK); strings.Contains(body, r.Dir) || !strings.Contains(body, "locked") {
		t.Errorf("the tenant sees %s", body)
	}
	// The retained message does not belong to another tenant's user of the same name.
	r.ExpectStatus("", `PUT users/anna {"tenant": "c"}`, http.StatusOK)
	r.ExpectStatus("", `PUT users/ben {"tenant": "a"}`, http.StatusOK)
	ben := r.Join(nodetest.PersistentLogin("y", "ben"))
	ben.Subscribe("$aws/#", 1)
	ben.Subscribe("$SYS/retained/end", 1)
	if p := ben.Message(); p.Topic != "$SYS/retained/end" {
		t.Errorf("got %v", p)
	}
}

func TestRowsOfOneUser(t *testing.T) {
	t.Parallel()
	db := database.StartPostgres(t)
	db.Query(fmt.Sprintf(`CREATE TABLE account AS SELECT unnest(ARRAY['eve', 'door', 'locked', 'broken', '+', '$events', '%%c']) AS username,
		'%s' AS password_hash, 'millrace-admin' AS groups, '/#' AS suffix`, users.HashSecret([]byte("sesame"))))
	db.Query("UPDATE account SET password_hash = '!locked' WHERE username = 'locked'; UPDATE account SET suffix = '/#/x' WHERE username = 'broken'")
	r := &sourceRig{Rig: nodetest.NewRig(t, func(_ *nodetest.Rig, c *config.Config) {
		o := &c.Access.PostgreSQL
		o.URL, c.Access.Cache.LoginTTL, c.Limits.RefusalDelay = config.URL(db.URL()), time.Hour, 0
		o.UserQuery = "SELECT * FROM account WHERE username = split_part(${username}, '@', 1)"
		o.ACLQuery = "SELECT 'allow' AS permission, 'all' AS action, username || suffix AS topic FROM account WHERE username = ${username}"
	})}
	login := func(user string) wire.Connect {
		return wire.Connect{Clean: true, Username: &user, Password: new("sesame")}
	}
	if _, code := r.Connect(login("locked")); code != mqtt.BadUserNameOrPassword {
		t.Errorf("a locked account gets %v", code)
	}
	broken := r.Join(login("broken"))
	before, _ := r.countRequests()
	broken.Write(wire.Publish{Topic: "broken/x", QoS: 1, ID: 1}.Bytes(wire.V5))
	r.await("a retry", func() bool { requests, _ := r.countRequests(); return requests > before+1 })
	if _, failures := r.countRequests(); failures > 0 {
		t.Errorf("the rows of two users count as %d failures of the database", failures)
	}
	db.Query("UPDATE account SET suffix = '/#'")
	if code := mqtt.ReasonCode(broken.Await(wire.PUBACK).Code); code.IsError() {
		t.Errorf("after the repair of its row, the publish gets %v", code)
	}
	for _, user := range []string{"+", "$events", "%c"} {
		if _, code := r.Connect(login(user)); code != mqtt.NotAuthorized {
			t.Errorf("the user %s gets %v", user, code)
		}
	}

	alias, token := r.Join(login("door@home")), r.RequestToken(`POST login {"user": "eve@home", "password": "sesame"}`)
	r.ExpectStatus("", "POST access/invalidate", http.StatusOK)
	r.ExpectStatus(token, "GET me", http.StatusOK)
	db.Query("DELETE FROM account")
	r.ExpectStatus("", "POST access/invalidate?user=door", http.StatusOK)
	alias.Refused(byte(mqtt.NotAuthorized))
	r.ExpectStatus("", "POST access/invalidate?user=EVE", http.StatusOK)
	r.ExpectStatus(token, "GET me", http.StatusUnauthorized)
}

func TestOnlyAnExplicitAnswerDenies(t *testing.T) {
	t.Parallel()
	var answer atomic.Value // "STATUS BODY"
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		var status int
		var body string
		fmt.Sscan(answer.Load().(string), &status, &body)
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(status)
		fmt.Fprint(w, body)
	}))
	defer service.Close()
	r := &sourceRig{Rig: nodetest.NewRig(t, func(_ *nodetest.Rig, c *config.Config) {
		c.Access.HTTP.URL, c.Access.Authorization.HTTP.URL = config.URL(service.URL), config.URL(service.URL)
		c.Access.Anonymous, c.Limits.MaxSubscriptions = "false", 5
	})}
	answer.Store("204")
	c := r.Join(nodetest.PersistentLogin("no name", ""))
	for _, broken := range []string{"404", "302", "200 {}"} {
		answer.Store(broken)
		_, before := r.countRequests()
		c.Write(wire.Publish{Topic: broken, QoS: 1, ID: c.ID()}.Bytes(wire.V5))
		r.await("a failure", func() bool { _, failures := r.countRequests(); return failures > before })
		answer.Store("204")
		if code := mqtt.ReasonCode(c.Await(wire.PUBACK).Code); code.IsError() {
			t.Errorf("after %s, the publish gets %v", broken, code)
		}
	}

	before, _ := r.countRequests()
	filters := make([]wire.Sub, 200)
	for i := range filters {
		filters[i].Filter = fmt.Sprint(i)
	}
	c.Write(wire.Subscribe(wire.V5, c.ID(), filters))
	codes := c.Await(wire.SUBACK).Codes
	if requests, _ := r.countRequests(); requests-before > 25 || codes[4] != 0 || mqtt.ReasonCode(codes[199]) != mqtt.QuotaExceeded {
		t.Errorf("%d requests, and the codes %v", requests-before, codes)
	}

	// A node without the service must not serve this node's clients.
	other := nodetest.NewRig(t, nil)
	encoded, _ := r.Internals().Access.Encode(&access.ClientIdentity{ClientID: "x"})
	forwarded, _ := other.Internals().Access.Decode(encoded)
	if _, err := other.Internals().Access.Review(forwarded); err == nil {
		t.Error("a node without the source accepts the client")
	}

	answer.Store(fmt.Sprintf(`200 {"result":"allow","expire_at":%d}`, time.Now().Unix()+3600))
	r.ExpectStatus("", "POST access/invalidate", http.StatusOK)
	c.Refused(byte(mqtt.NotAuthorized))
}
