package dashboard

import (
	"crypto/tls"
	"crypto/x509/pkix"
	"encoding/json"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/testcert"
)

// startTenants starts a node that has a listener for each of the tenants acme and globex.
func startTenants(t *testing.T, settings ...string) *server {
	t.Helper()
	all := []string{"access.anonymous=true"}
	for _, name := range []string{"acme", "globex"} {
		key := "listeners." + name
		all = append(all, key+".type=mqtt", key+".address=127.0.0.1:0", key+".tenant="+name)
	}
	return start(t, append(all, settings...)...)
}

// connectsTo connects a client with a persistent session to the listener of a tenant, and publishes
// a retained message to each topic.
func (s *server) connectsTo(tenant, id string, topics ...string) *client.Client {
	s.t.Helper()
	c := s.connects(id, persistent, func(o *client.Options) { o.URL = s.node.Addr(tenant).String() })
	for _, name := range topics {
		if err := c.Publish(s.t.Context(), &mqtt.Publish{QoS: 1, Retain: true, Topic: []byte(name), Payload: []byte("from " + tenant)}); err != nil {
			s.t.Fatal(err)
		}
	}
	return c
}

// floods publishes as fast as the broker allows, until the connection ends.
func floods(t *testing.T, c *client.Client) {
	go func() {
		for c.Publish(t.Context(), &mqtt.Publish{QoS: 1, Topic: []byte("noise"), Payload: make([]byte, 100)}) == nil {
		}
	}()
}

// selects chooses an option of the named list.
func (t *tab) selects(field, value string) {
	t.t.Helper()
	option := fmt.Sprintf(`[...document.querySelectorAll('[name=%s] option')].find((o) => o.value === %q)?.parentElement`, field, value)
	if !t.acts(option, fmt.Sprintf(`e.value = %q; e.dispatchEvent(new Event('change'))`, value)) {
		t.t.Fatalf("the list %s has no option %q:\n%s", field, value, t.text())
	}
}

// A tenant's page shows its usage and quotas, and can suspend, resume and delete it.
func TestTenantPage(t *testing.T) {
	s := startTenants(t, "quotas.plan.tenants=acme", "quotas.plan.tenant.max_sessions=10", "quotas.plan.tenant.max_retained_bytes=1MiB", "quotas.plan.tenant.message_rate=50")
	s.callAPI("PUT", "users/anna", `{"password": "sesame", "tenant": "acme"}`)
	s.callAPI("POST", "queues", `{"name": "acme:jobs"}`)
	meter := s.connectsTo("acme", "meter-3", "state")
	s.connectsTo("globex", "door", "state")
	floods(t, meter)
	p := open(t, s.url, "/tenants")
	p.sees("acme", "globex", "/s")
	p.saveScreenshots("tenants")
	p.types("search", "ACM\r")
	p.misses("globex")
	p.presses("acme")
	p.sees("Clients 1", "Users 1", "Queues 1", "max_sessions plan 1 10", "message_rate plan – 50/s per node")
	p.holds(`/in [1-9]/.test(document.querySelector('.chart figcaption').innerText)`)
	p.saveScreenshots("tenant")

	p.presses("Suspend…")
	p.types("reason", "unpaid\r")
	p.sees("Suspended since", "Reason: unpaid", "Clients 0")
	p.presses("Resume")
	p.misses("Suspended since")
	s.connectsTo("acme", "meter-3")

	p.presses("Delete…")
	p.sees("Permanently deletes", "stays in backups")
	p.holds(`document.querySelector('dialog button.danger').disabled && /Sessions\s+1/.test(document.querySelector('dialog').innerText)`)
	p.saveScreenshots("tenant-delete")
	p.types("typed", "acme\r")
	p.sees("Suspended since", "Users 0", "Queues 0", "Retained 0")
	p.presses("Delete…")
	p.clicks("[name=keep_suspended]")
	p.types("typed", "acme\r")
	p.holds(`/Tenant acme (was )?deleted/.test(document.body.innerText) && !document.querySelector('.figures')`)
	p.goes("/tenants/globex")
	p.sees("Clients 1")
	if left := s.callAPI("GET", "tenants", "")["items"].([]any); len(left) != 1 {
		t.Errorf("tenants after the deletion: %v", left)
	}
}

// A deletion that takes long shows its step and its error, and then that it has ended.
func TestTenantDeletionProgress(t *testing.T) {
	p := open(t, start(t).url, "/tenants")
	p.sees("No tenants")
	evaluate[bool](p, `!!(window.realFetch = fetch)`)
	detail, err := json.Marshal(adminapi.TenantDetail{
		Tenant: adminapi.Tenant{Name: "acme", State: adminapi.TenantDeleting, Since: adminapi.Date(time.Now())},
		Limits: []adminapi.TenantLimit{}, Deletion: &adminapi.TenantDeletion{Step: "queues", Error: "no quorum"},
	})
	if err != nil {
		t.Fatal(err)
	}
	p.responds("tenants/acme", string(detail))
	p.goes("/tenants/acme")
	p.sees("Deleting since", "Step 3 of 7: queues", "No quorum. Retrying")
	p.misses("Resume", "Delete…")
	p.saveScreenshots("tenant-deleting")
	evaluate[bool](p, `!!(window.fetch = realFetch)`)
	p.sees("Tenant acme was deleted")
}

// The selected tenant applies to clients, queues and topics, which then have their local names.
func TestTenantSelector(t *testing.T) {
	s := startTenants(t)
	if err := s.connectsTo("acme", "meter-3", "hall/lamp").SubscribeTo(t.Context(), 1, "commands/+"); err != nil {
		t.Fatal(err)
	}
	s.connectsTo("acme", "pump")
	s.connectsTo("globex", "meter-3", "garden/lamp")
	s.connects("backend")
	for _, name := range []string{"acme2:mail", "acme:jobs", "globex:tasks"} {
		s.callAPI("POST", "queues", fmt.Sprintf(`{"name": %q}`, name))
	}
	p := open(t, s.url, "/clients/meter-3")
	p.sees("Found in a tenant: meter-3 acme meter-3 globex")
	p.saveScreenshots("client-in-tenant")
	p.goes("/clients")
	p.sees("backend", "Total: 4 connected")
	p.saveScreenshots("clients")
	p.types("id", "meter-3\r")
	p.misses("backend", "pump")
	p.sees("meter-3 acme", "meter-3 globex")

	p.selects("tenant", "acme")
	p.sees("pump", "Total: 2 connected")
	p.misses("backend", "meter-3 globex", "$tenants")
	p.presses("More filters")
	p.types("topic", "commands/on\r")
	p.misses("pump")
	p.sees("meter-3")
	p.saveScreenshots("clients-of-tenant")
	p.presses("Queues")
	p.sees("jobs")
	p.misses("acme:jobs", "mail", "tasks")
	p.saveScreenshots("queues-of-tenant")
	p.presses("Topics")
	p.sees("hall/lamp from acme")
	p.misses("garden", "$tenants")
	p.presses("Retained messages")
	p.sees("hall /")
	p.saveScreenshots("retained-of-tenant")
	p.presses("Clear…")
	p.types("filter", "#")
	p.confirms("Clear", "deletes 1 retained message", "1 retained message cleared")
	p.selects("tenant", "globex")
	p.sees("garden /")
}

// A flooding device leads the busiest clients, and its page shows its quota and its certificate.
func TestThrottledDeviceWithCertificate(t *testing.T) {
	ca, dir := testcert.NewCA("Factory CA"), t.TempDir()
	cert, key, roots := filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem"), filepath.Join(dir, "ca.pem")
	if err := testcert.WriteFiles(testcert.Issue(ca, pkix.Name{CommonName: "broker"}, "127.0.0.1"), cert, key); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(roots, testcert.PEM(ca), 0o600); err != nil {
		t.Fatal(err)
	}
	s := startTenants(t, "listeners.acme.type=mqtts", "listeners.acme.tls.cert="+cert, "listeners.acme.tls.key="+key, "listeners.acme.tls.client_ca="+roots,
		"listeners.acme.tls.client_auth=require", "quotas.meters.clients=meter-*", "quotas.meters.client.message_rate=20")
	own := testcert.IssueUntil(ca, pkix.Name{CommonName: "meter-3"}, time.Now().Add(10*24*time.Hour+time.Hour))
	floods(t, s.connects("meter-3", func(o *client.Options) {
		o.URL = "mqtts://" + s.node.Addr("acme").String()
		o.TLS = &tls.Config{RootCAs: testcert.Pool(ca), Certificates: []tls.Certificate{own}}
	}))
	s.connectsTo("globex", "door")
	p := open(t, s.url, "/clients?view=busiest")
	p.sees("meter-3 acme throttled")
	p.saveScreenshots("busiest")
	p.presses("meter-3")
	p.sees("Tenant acme", "quotas.meters.client.message_rate", "Quotas meters", "Certificate issuer CN=Factory CA", "in 10 d")
	p.saveScreenshots("device")
	p.goes("/clients?expires_within=30d&issuer=" + url.QueryEscape("Factory CA"))
	p.sees("meter-3")
	p.misses("door")
}
