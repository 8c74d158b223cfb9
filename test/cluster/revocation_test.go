package cluster

import (
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"github.com/xdg-go/scram"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/testcert"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// The outcomes of a change for a client that publishes.
const (
	allowed = "allowed"
	denied  = "denied"
	closed  = "closed"
)

// The method "tenant" is a password login of a user with a tenant.
var loginMethods = []string{"password", "scram", "jwt", "certificate", "http", "anonymous", "postgresql", "tenant"}

// outcomes lists the outcome of each change for the login methods, in the order of loginMethods.
var outcomes = map[string][8]string{
	"none": {allowed, allowed, allowed, allowed, allowed, allowed, allowed, allowed},
	// The user, the JWT key or the CA is removed. External answers are invalidated.
	"removal":    {closed, closed, closed, closed, closed, allowed, closed, closed},
	"group":      {denied, denied, denied, denied, denied, allowed, denied, denied},
	"acl":        {denied, denied, denied, denied, denied, denied, denied, denied},
	"revocation": {closed, closed, closed, closed, closed, closed, closed, closed},
	"expiry":     {closed, closed, closed, closed, closed, closed, closed, closed},
	"ban":        {closed, closed, closed, closed, closed, closed, closed, closed},
	// The listener changes to login: required, and to login: certificate.
	"required":    {allowed, allowed, allowed, allowed, allowed, closed, allowed, allowed},
	"certificate": {closed, closed, closed, allowed, closed, closed, closed, closed},
}

// A connected client has the access that a new login with the same credentials would get, for each
// login method, kind of change and place of its session. Only an expiry publishes the will.
//
// All sockets are on n1, the only node with TLS listeners. The
// sessions are on n1 (local), n2 (proxied) and n3, which hands them over during the change.
func TestConnectedClientsFollowAccessChanges(t *testing.T) {
	t.Parallel()
	for _, move := range tier.Choose([]string{"failover"}, []string{"planned move", "failover"}) {
		t.Run(move, func(t *testing.T) {
			t.Parallel()
			r := newAccessRig(t)
			r.connectAll()
			observer := wire.Dial(t, wire.TCP, r.addr(0), wire.V5, "observer")
			observer.Join(wire.Connect{Version: wire.V5, ClientID: "observer", Clean: true})
			observer.Subscribe("#", 1)
			observer.Subscribe("$tenants/#", 1)

			time.Sleep(time.Until(r.expiry))
			if ctx := within(t); move == "failover" {
				r.list[2].Pause()
				r.applyChanges()
			} else {
				r.callAPI(ctx, 2, http.MethodPut, fmt.Sprintf("/api/v1/cluster/nodes/%d/drain", r.numberOf("n3")), "")
				r.applyChanges()
			}
			for _, c := range r.clients {
				c.sendPublishes()
			}
			if move == "failover" {
				r.kill(2)
			}

			want := map[string]int{}
			for _, c := range r.clients {
				if got := c.readOutcome(); got != c.want {
					t.Errorf("%s is %s, want %s", c.id, got, c.want)
				}
				if c.want == allowed {
					want[c.tenant().Qualify("door/")+c.id] = publishesPerClient
				} else if c.change == "expiry" {
					want[c.tenant().Qualify("wills/")+c.id] = 1
				}
			}
			expectMessages(observer, want)
			r.checkNewLogins()
		})
	}
}

// expectMessages reads until each topic has had the given number of messages. Any other topic fails
// the test. The last messages are wills after a grace period, which withheld wills would share.
func expectMessages(c *wire.Conn, want map[string]int) {
	for missing := len(want); missing > 0; {
		p, err := c.ReadWithin(10 * time.Second)
		if err != nil {
			maps.DeleteFunc(want, func(_ string, n int) bool { return n <= 0 })
			c.TB().Fatalf("%v; missing messages: %v", err, want)
		}
		c.Acknowledge(p)
		topic := p.Topic
		if _, ok := want[topic]; !ok {
			c.TB().Errorf("a message was published to %s", topic)
		} else if want[topic]--; want[topic] == 0 {
			missing--
		}
	}
	for p, err := c.ReadWithin(time.Second); err == nil; p, err = c.ReadWithin(time.Second) {
		if _, ok := want[p.Topic]; !ok {
			c.TB().Errorf("a message was published to %s", p.Topic)
		}
	}
}

// accessRig is a cluster with one client for each login method, change and place.
type accessRig struct {
	*nodes
	dir             string
	ca, removedCA   tls.Certificate
	key, removedKey ed25519.PrivateKey
	service         *httptest.Server
	database        *database.Postgres
	removed         atomic.Bool       // the HTTP service has removed its users
	listeners       map[string]string // addresses by name
	clients         []*accessClient
	expiry          time.Time // when the credentials of the change "expiry" end
}

type accessClient struct {
	*wire.Conn
	id, method, change, want string
	certificate              tls.Certificate
	password                 string
}

func (c *accessClient) tenant() tenant.ID {
	if c.method == "tenant" {
		return "acme"
	}
	return ""
}

func newAccessRig(t *testing.T) *accessRig {
	r := &accessRig{dir: t.TempDir(), ca: testcert.NewCA("devices"), removedCA: testcert.NewCA("removed"), listeners: map[string]string{}}
	r.key, r.removedKey = ed25519.NewKeyFromSeed(make([]byte, 32)), ed25519.NewKeyFromSeed([]byte(strings.Repeat("r", 32)))
	r.service = httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		var in struct{ Username, Password string }
		_ = json.NewDecoder(request.Body).Decode(&in) // an empty password is denied
		w.Header().Set("Content-Type", "application/json")
		if until, ok := strings.CutPrefix(in.Password, "until "); ok && (!r.removed.Load() || !strings.HasPrefix(in.Username, "removal")) {
			fmt.Fprintf(w, `{"result": "allow", "expire_at": %s}`, until)
		} else if in.Username == "" {
			fmt.Fprint(w, `{"result": "ignore"}`)
		} else {
			fmt.Fprint(w, `{"result": "deny"}`)
		}
	}))
	t.Cleanup(r.service.Close)
	r.database = database.StartPostgres(t)
	r.database.Query("CREATE TABLE users AS SELECT '%-postgresql-%' AS name, '' AS removed, '" + string(users.HashSecret([]byte("sesame"))) + "' AS hash")
	for _, name := range []string{"auto", "required", "certificate"} {
		r.listeners[name] = wire.FreeAddress(t)
	}
	r.nodes = start(t, 3, "access.anonymous=true", "limits.refusal_delay=0s", "mqtt.will_grace_period=1s", "node.allowed_files="+r.dir+"/*")
	for place, shard := range r.findShards() {
		for change, list := range outcomes {
			for i, method := range loginMethods {
				c := &accessClient{method: method, change: change, want: list[i]}
				for n := 0; c.id == "" || sessionstore.ShardOf(c.tenant().Qualify(c.id)) != shard; n++ {
					c.id = fmt.Sprintf("%s-%s-%s-%d", change, method, place, n)
				}
				r.clients = append(r.clients, c)
			}
		}
	}
	r.must(testcert.WriteFiles(testcert.Issue(r.ca, pkix.Name{}, "localhost"), filepath.Join(r.dir, "cert.pem"), filepath.Join(r.dir, "key.pem")))
	r.writeFiles(false, false)
	r.list[0].Stop()
	r.list[0].Spawn = func(c *exec.Cmd) error {
		c.Args = append(c.Args, "-c", filepath.Join(r.dir, "millrace.yaml"))
		return c.Start()
	}
	r.up(0)
	r.moved(0)
	r.applyFiles()
	return r
}

func (r *accessRig) must(err error) {
	if r.t.Helper(); err != nil {
		r.t.Fatal(err)
	}
}

// findShards returns a session shard of each node, keyed by the place that the node stands for.
func (r *accessRig) findShards() map[string]int {
	places, shards := map[string]string{"n1": "local", "n2": "proxied", "n3": "moving"}, map[string]int{}
	for i := 0; len(shards) < len(places); i++ {
		id := fmt.Sprint("probe", i)
		c := wire.Dial(r.t, wire.TCP, r.addr(0), wire.V5, id)
		c.Join(wire.Connect{Version: wire.V5, ClientID: id, Props: []wire.Prop{wire.Num(wire.SessionExpiry, 600)}})
		var page adminapi.Page[adminapi.Client]
		r.must(get(within(r.t), "http://"+r.admin[0]+"/api/v1/clients?id="+id, &page))
		shards[places[page.Items[0].Node]] = sessionstore.ShardOf(id)
		c.Leave(wire.Num(wire.SessionExpiry, 0))
	}
	return shards
}

func (r *accessRig) numberOf(name string) uint64 {
	var s adminapi.Cluster
	r.must(get(within(r.t), "http://"+r.admin[0]+"/api/v1/cluster", &s))
	for _, n := range s.Nodes {
		if n.Name == name {
			return n.Number
		}
	}
	return 0
}

// scramHash is the hash of the password that all SCRAM users share. Computing it is slow.
var scramHash, _ = users.HashSCRAM([]byte("sesame"))

// writeFiles writes the configuration of n1 from before or after the changes. The users and ACL
// rules, which the cluster replicates, change only if shared is true as well.
func (r *accessRig) writeFiles(changed, shared bool) {
	var userLines strings.Builder
	var staff []string
	var revoked []tls.Certificate
	for _, c := range r.clients {
		is := func(change string) bool { return shared && c.change == change }
		hash := map[string]users.PasswordHash{"password": users.HashSecret([]byte("sesame")), "tenant": users.HashSecret([]byte("sesame")), "scram": scramHash}[c.method]
		switch {
		case hash != "" && is("removal"):
		case hash != "" && is("group"):
			fmt.Fprintln(&userLines, &users.User{Name: c.id, Hash: hash, Tenant: string(c.tenant())})
		case hash != "":
			fmt.Fprintln(&userLines, &users.User{Name: c.id, Hash: hash, Groups: []string{"staff"}, Tenant: string(c.tenant())})
		case !is("group"):
			staff = append(staff, c.id)
		}
		if changed && c.change == "revocation" {
			revoked = append(revoked, c.certificate)
		}
	}
	rules := fmt.Sprintf("groups: {staff: [%s]}\nrules:\n  - {allow: publish, topics: ['wills/#']}\n", strings.Join(staff, ", "))
	cas, keys := testcert.PEM(r.ca), publicKeyPEM(r.key)
	if shared {
		rules += "  - {clients: 'acl-*', deny: publish}\n"
	}
	if !changed {
		cas, keys = append(cas, testcert.PEM(r.removedCA)...), append(keys, publicKeyPEM(r.removedKey)...)
	}
	config := fmt.Sprintf("access: {users: DIR/users, rules: DIR/rules.yaml, crl: DIR/crl.pem, certificate_user: common_name, jwt: {audience: any, keys: DIR/keys.pem}, http: {url: %q},\n", r.service.URL)
	config += fmt.Sprintf("  postgresql: {url: %q, user_query: 'SELECT hash FROM users WHERE ${username} LIKE name AND ${username} NOT LIKE removed'}}\n", r.database.URL())
	config += "listeners:\n  mqtt: {type: mqtt, tenant: '*'}\n"
	for name, address := range r.listeners {
		config += fmt.Sprintf("  %s: {type: mqtts, tenant: '*', address: %q, login: %s, tls: {cert: DIR/cert.pem, key: DIR/key.pem, client_ca: DIR/ca.pem, client_auth: optional}}\n",
			name, address, map[bool]string{false: "auto", true: name}[changed])
	}
	for name, text := range map[string]string{
		"users": userLines.String(), "rules.yaml": rules + "  - {groups: staff, allow: all}\n  - {anonymous: true, allow: all, topics: ['#', '$tenants/#']}\n", "ca.pem": string(cas),
		"keys.pem": string(keys), "crl.pem": string(testcert.RevocationList(r.ca, revoked...)), "millrace.yaml": strings.ReplaceAll(config, "DIR", r.dir),
	} {
		r.must(os.WriteFile(filepath.Join(r.dir, name), []byte(text), 0o600))
	}
}

func publicKeyPEM(key ed25519.PrivateKey) []byte {
	der, _ := x509.MarshalPKIXPublicKey(key.Public()) // cannot fail for this key type
	return pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der})
}

// applyFiles makes the first node's files the cluster settings.
func (r *accessRig) applyFiles() {
	r.callAPI(within(r.t), 0, http.MethodPost, "/api/v1/config", `{"own": true, "confirm_risks": true}`)
}

// applyChanges makes all changes. Those of n1's own settings are first, because they need no
// election and therefore take effect before a paused node has lost its sessions.
func (r *accessRig) applyChanges() {
	r.removed.Store(true)
	r.database.Query("UPDATE users SET removed = 'removal%'")
	r.writeFiles(true, false)
	r.callAPI(within(r.t), 0, http.MethodPost, "/api/v1/reload", "")
	r.writeFiles(true, true)
	r.applyFiles()
	r.callAPI(within(r.t), 0, http.MethodPost, "/api/v1/access/invalidate?node=n1", "")
	for _, c := range r.clients {
		if c.change == "ban" {
			kind := map[bool]string{false: "user", true: "client"}[c.method == "anonymous"]
			r.callAPI(within(r.t), 0, http.MethodPut, "/api/v1/bans/"+kind+"/"+c.id, "{}")
		}
	}
}

// connectAll connects the clients. Those whose credentials expire are last. If the machine is too
// slow for their lifetime, they get a longer one.
func (r *accessRig) connectAll() {
	for _, c := range r.clients {
		if c.change != "expiry" && !r.logIn(r.giveCredentials(c)) {
			r.t.Fatalf("%s cannot connect", c.id)
		}
	}
	for lifetime := 2 * time.Second; ; lifetime *= 2 {
		r.expiry = time.Now().Add(lifetime).Truncate(time.Second)
		refused := slices.IndexFunc(r.clients, func(c *accessClient) bool { return c.change == "expiry" && !r.logIn(r.giveCredentials(c)) })
		if refused < 0 && time.Until(r.expiry) > lifetime/4 {
			return
		} else if lifetime > testTimeout {
			r.t.Fatal("the clients with expiring credentials cannot connect")
		}
	}
}

// giveCredentials creates the certificate and the password of a client. A certificate without a
// common name does not authenticate its client.
func (r *accessRig) giveCredentials(c *accessClient) *accessClient {
	ca, key, until, subject := r.ca, r.key, time.Now().Add(time.Hour), pkix.Name{Organization: []string{"test"}}
	if c.change == "removal" {
		key = r.removedKey
	} else if c.change == "expiry" {
		until = r.expiry
	}
	switch c.password = "sesame"; c.method {
	case "certificate":
		if subject.CommonName = c.id; c.change == "removal" {
			ca = r.removedCA
		}
	case "jwt":
		var err error
		c.password, err = jwt.NewWithClaims(jwt.SigningMethodEdDSA, jwt.MapClaims{"sub": c.id, "exp": until.Unix()}).SignedString(key)
		r.must(err)
		until = time.Now().Add(time.Hour)
	case "http":
		c.password, until = fmt.Sprint("until ", until.Unix()), time.Now().Add(time.Hour)
	}
	c.certificate = testcert.IssueUntil(ca, subject, until)
	return c
}

// logIn connects a client with a persistent session and a will, and reports whether it is accepted.
// A slow disk can move the session at any time. A CONNECT then gets no CONNACK
// (docs/high-availability/failover.md), so the client connects once more.
func (r *accessRig) logIn(c *accessClient) bool {
	accepted, err := r.tryLogIn(c)
	if err != nil {
		accepted, err = r.tryLogIn(c)
	}
	if err != nil {
		r.t.Fatalf("%s got no CONNACK in two attempts: %v", c.id, err)
	}
	return accepted
}

func (r *accessRig) tryLogIn(c *accessClient) (accepted bool, err error) {
	address, ok := r.listeners[c.change]
	if !ok {
		address = r.listeners["auto"]
	}
	socket, err := tls.Dial("tcp", address, &tls.Config{
		// With TLS 1.2, a refused certificate fails the handshake.
		RootCAs: testcert.Pool(r.ca), ServerName: "localhost", MaxVersion: tls.VersionTLS12,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &c.certificate, nil },
	})
	if err != nil {
		return false, nil
	}
	c.Conn = wire.New(r.t, socket, wire.V5, c.id)
	connect := wire.Connect{Version: wire.V5, ClientID: c.id, Will: &wire.Will{Topic: "wills/" + c.id, QoS: 1}, Props: []wire.Prop{wire.Num(wire.SessionExpiry, 600)}}
	switch c.method {
	case "scram":
		return c.proveIdentity(func(p []wire.Prop) []byte {
			connect.Props = append(connect.Props, p...)
			return connect.Bytes()
		})
	case "password", "jwt", "http", "postgresql", "tenant":
		connect.Username, connect.Password = &c.id, &c.password
	}
	c.Write(connect.Bytes())
	p, err := c.Answer()
	if err == nil && p.Type != wire.CONNACK {
		r.t.Fatalf("%s: want CONNACK, got %v", c.id, p)
	}
	return p.Code == 0, err
}

// proveIdentity runs a SCRAM exchange. begin returns its first packet.
func (c *accessClient) proveIdentity(begin func([]wire.Prop) []byte) (accepted bool, err error) {
	user, _ := scram.SHA256.NewClient(c.id, c.password, "") // cannot fail for ASCII
	exchange := user.NewConversation()
	step := func(challenge string) []wire.Prop {
		response, _ := exchange.Step(challenge) // the broker refuses an empty response
		return []wire.Prop{wire.Text(wire.AuthMethod, "SCRAM-SHA-256"), wire.Text(wire.AuthData, response)}
	}
	c.Write(begin(step("")))
	p := c.Read()
	if p.Type == wire.AUTH {
		c.Write(wire.Auth(byte(mqtt.ContinueAuthentication), step(p.Props.Text(wire.AuthData))...))
		p, err = c.Answer()
	}
	return p.Type != wire.DISCONNECT && p.Code == 0, err
}

const publishesPerClient = 5

// sendPublishes sends messages without waiting, so that they are pending when the session moves.
// It ignores errors, because the connection may be closed.
func (c *accessClient) sendPublishes() {
	for range publishesPerClient {
		_ = c.TryWrite(wire.Publish{Topic: "door/" + c.id, QoS: 1, ID: c.ID()}.Bytes(wire.V5))
	}
}

// readOutcome returns the outcome of sendPublishes. It lists all outcomes if they differ.
func (c *accessClient) readOutcome() string {
	var all []string
	for len(all) < publishesPerClient && !slices.Contains(all, closed) {
		switch p, err := c.Answer(); {
		case err != nil || p.Type == wire.DISCONNECT:
			all = append(all, closed)
		case p.Code == byte(mqtt.NotAuthorized):
			all = append(all, denied)
		default:
			all = append(all, allowed)
		}
	}
	return strings.Join(slices.Compact(all), ", then ")
}

// checkNewLogins checks that the same credentials have the same outcome on a new connection.
func (r *accessRig) checkNewLogins() {
	for _, c := range r.clients {
		got := closed
		if r.logIn(c) {
			c.sendPublishes()
			got = c.readOutcome()
		}
		if got != c.want {
			r.t.Errorf("a new connection of %s is %s, want %s", c.id, got, c.want)
		}
	}
}

// A proxied client is treated like a local one in the remaining ways that depend on its login.
func TestProxiedClientsKeepTheirLogin(t *testing.T) {
	t.Parallel()
	r := newAccessRig(t)
	find := func(prefix string) *accessClient {
		c := r.clients[slices.IndexFunc(r.clients, func(c *accessClient) bool { return strings.HasPrefix(c.id, prefix) })]
		if !r.logIn(r.giveCredentials(c)) {
			t.Fatalf("%s cannot connect", c.id)
		}
		return c
	}

	// It can re-authenticate.
	if accepted, err := find("none-scram-proxied").proveIdentity(func(p []wire.Prop) []byte { return wire.Auth(byte(mqtt.ReAuthenticate), p...) }); !accepted || err != nil {
		t.Error("re-authentication failed")
	}

	// Rules that are added later withdraw its retained messages.
	r.must(os.WriteFile(filepath.Join(r.dir, "rules.yaml"), []byte("rules:\n  - {allow: all}\n"), 0o600))
	r.applyFiles()
	for _, method := range loginMethods {
		find("acl-" + method + "-proxied").Publish(wire.Publish{Topic: "door/" + method, Payload: "open", QoS: 1, Retain: true})
	}

	// A node whose own files cannot be reloaded still applies a change from another node.
	r.callAPI(within(t), 1, http.MethodPut, "/api/v1/users/visitor", `{"password": "sesame"}`)
	removed := wire.Dial(t, wire.TCP, r.addr(0), wire.V5, "visitor")
	removed.Join(wire.Connect{ClientID: "visitor", Clean: true, Username: new("visitor"), Password: new("sesame")})
	r.must(os.Remove(filepath.Join(r.dir, "crl.pem")))
	r.callAPI(within(t), 1, http.MethodDelete, "/api/v1/users/visitor", "")
	removed.Refused(byte(mqtt.NotAuthorized))

	r.writeFiles(false, true)
	r.applyFiles()
	c := find("none-anonymous-local")
	c.Subscribe("door/#", 1)
	c.Subscribe("$tenants/#", 1)
	c.Publish(wire.Publish{Topic: "door/last", QoS: 1})
	c.Deliver("door/last", "")
}

// A purge finds the retained messages of an anonymous client on every node.
func TestPurgeOfAnonymousClientReachesAllNodes(t *testing.T) {
	t.Parallel()
	c := start(t, 3)
	join := func(node int, id string) *wire.Conn {
		conn := wire.Dial(t, wire.TCP, c.addr(node), wire.V5, id)
		conn.Join(wire.Connect{Version: wire.V5, ClientID: id, Clean: true})
		return conn
	}
	join(0, "intruder").Publish(wire.Publish{Topic: "state/intruder", Payload: "open", QoS: 1, Retain: true})
	join(0, "friend").Publish(wire.Publish{Topic: "state/friend", Payload: "shut", QoS: 1, Retain: true})
	c.callAPI(within(t), 0, http.MethodPut, "/api/v1/bans/client/intruder", `{"purge": true}`)
	for node := range 3 {
		reader := join(node, fmt.Sprint("reader", node))
		reader.Subscribe("state/intruder", 1)
		reader.Subscribe("state/friend", 1)
		reader.Deliver("state/friend", "shut")
	}
}
