package access_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/config/mosquitto"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// sourceRig is a node whose users and permissions are in an HTTP service or in PostgreSQL. Each
// user's password is its name, and it may use the topics under open/.
type sourceRig struct {
	*nodetest.Rig
	hold    func() (release func()) // delays the answers
	setDown func(bool)
	revoke  func()     // denies all topics to the user x
	waiting func() int // the number of delayed requests
}

const sourceConcurrency = 3

func newHTTPRig(t *testing.T) *sourceRig {
	var gate sync.RWMutex
	var down, revoked atomic.Bool
	var waiting atomic.Int32
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		var in struct{ Username, Password, Topic string }
		if json.NewDecoder(request.Body).Decode(&in) != nil || down.Load() || request.Header.Get("X-Key") != "secret" {
			panic(http.ErrAbortHandler)
		}
		waiting.Add(1)
		gate.RLock()
		waiting.Add(-1)
		if gate.RUnlock(); strings.HasPrefix(in.Topic, "slow/") {
			time.Sleep(20 * time.Millisecond)
		}
		allowed := in.Password == in.Username || strings.HasPrefix(in.Topic, "open/") && (in.Username != "x" || !revoked.Load())
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprintf(w, `{"result": %q, "tenant": "acme"}`, map[bool]string{true: "allow", false: "deny"}[allowed])
	}))
	t.Cleanup(service.Close)
	return &sourceRig{
		hold: func() func() { gate.Lock(); return gate.Unlock }, setDown: down.Store,
		revoke: func() { revoked.Store(true) }, waiting: func() int { return int(waiting.Load()) },
		Rig: nodetest.NewRig(t, func(r *nodetest.Rig, c *config.Config) {
			login, acl, headers := &c.Access.HTTP, &c.Access.Authorization.HTTP, []string{"X-Key: " + r.Write("key", "secret\n")}
			login.URL, login.HeaderFiles, login.MaxConcurrency = config.URL(service.URL), headers, sourceConcurrency
			acl.URL, acl.HeaderFiles, acl.MaxConcurrency = login.URL, headers, sourceConcurrency
		}),
	}
}

func newPostgresRig(t *testing.T) *sourceRig {
	db := database.StartPostgres(t)
	db.Query("CREATE TABLE state AS SELECT '' AS revoked")
	return &sourceRig{
		hold: func() func() {
			conn, err := pgconn.Connect(t.Context(), db.URL())
			if err != nil || conn.Exec(t.Context(), "BEGIN; LOCK TABLE state").Close() != nil {
				t.Fatal("cannot lock the table", err)
			}
			return func() { conn.Close(context.Background()) }
		},
		setDown: func(down bool) {
			if db.Kill(); !down {
				db.Start()
			}
		},
		revoke:  func() { db.Query("UPDATE state SET revoked = 'x'") },
		waiting: func() int { return strings.Count(db.Query("SELECT 'w' FROM pg_locks WHERE NOT granted"), "w") },
		Rig: nodetest.NewRig(t, func(_ *nodetest.Rig, c *config.Config) {
			o := &c.Access.PostgreSQL
			o.URL, o.PasswordHash, o.MaxConcurrency = config.URL(db.URL()), "sha256", sourceConcurrency
			o.UserQuery = "SELECT encode(sha256(('s' || ${username})::bytea), 'hex') AS password_hash, 's' AS salt, 'acme' AS tenant FROM state"
			o.ACLQuery = "SELECT 'allow' AS permission, 'all' AS action, 'open/#' AS topic FROM state WHERE revoked <> ${username}"
		}),
	}
}

func (r *sourceRig) await(what string, reached func() bool) {
	for deadline := time.Now().Add(20 * time.Second); !reached(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			r.T.Fatal("timed out waiting for", what)
		}
	}
}

func (r *sourceRig) countRequests() (requests, failures uint64) {
	for _, s := range r.Internals().Users.SourceStatus() {
		requests, failures = requests+s.Requests, failures+s.Failures
	}
	return requests, failures
}

func TestExternalSources(t *testing.T) {
	for name, open := range map[string]func(*testing.T) *sourceRig{"http": newHTTPRig, "postgresql": newPostgresRig} {
		t.Run(name, func(t *testing.T) {
			r := open(t)
			x := r.Join(nodetest.PersistentLogin("x", "x"))
			x.Subscribe("open/#", 1)
			if p, s := nodetest.TryPublish(x, "closed"), nodetest.TrySubscribe(x, "closed"); p != mqtt.NotAuthorized || s != mqtt.NotAuthorized {
				t.Errorf("a denied topic gets %v and %v", p, s)
			}
			if _, code := r.Connect(wire.Connect{ClientID: "y", Username: new("o'neil"), Password: new("wrong")}); code != mqtt.BadUserNameOrPassword {
				t.Errorf("a wrong password gets %v", code)
			}
			echo := func() {
				x.Publish(wire.Publish{Topic: "open/x", QoS: 1})
				x.Deliver("open/x", "")
			}
			echo()
			r.checkSlow(x, echo)
			r.checkStorm()
			r.checkUnsubscribed()
			r.checkDown(x, echo)

			r.revoke()
			echo()
			r.Request("", "POST access/invalidate?user=x")
			r.Join(nodetest.PersistentLogin("z", "z")).Publish(wire.Publish{Topic: "open/z", QoS: 1})
			if code := nodetest.TryPublish(x, "open/x"); code != mqtt.NotAuthorized {
				t.Errorf("a publish after the invalidation gets %v", code)
			}
			x.Quiet()

			r.Settings = new(*r.Settings)
			r.Settings.Access.Authorization.OnDenial = "disconnect"
			r.MustReload()
			x.Write(wire.Publish{Topic: "closed"}.Bytes(wire.V5))
			x.Refused(byte(mqtt.NotAuthorized))
		})
	}
}

// Only the asking client waits, and its packets keep their order.
func (r *sourceRig) checkSlow(x *wire.Conn, echo func()) {
	slow := r.Join(nodetest.PersistentLogin("slow", "slow"))
	before, _ := r.countRequests()
	release := sync.OnceFunc(r.hold())
	defer release()
	for i := range 20 {
		slow.Write(wire.Publish{Topic: fmt.Sprint("open/", i%2), Payload: fmt.Sprint(i), QoS: 1, ID: slow.ID()}.Bytes(wire.V5))
	}
	r.await("a request", func() bool { return r.waiting() > 0 })
	echo()
	release()
	for i := range 20 {
		x.Deliver(fmt.Sprint("open/", i%2), fmt.Sprint(i))
	}
	if requests, failures := r.countRequests(); requests-failures-before > 2 {
		r.T.Errorf("%d requests for two topics", requests-before)
	}
}

func (r *sourceRig) checkStorm() {
	release := sync.OnceFunc(r.hold())
	defer release()
	var storm []*wire.Conn
	for i := range 12 {
		storm = append(storm, r.SendConnect(nodetest.PersistentLogin(fmt.Sprint(i), fmt.Sprint("u", i))))
	}
	r.await("the requests", func() bool { return r.waiting() >= sourceConcurrency })
	if n := r.waiting(); n != sourceConcurrency {
		r.T.Errorf("%d concurrent requests", n)
	}
	release()
	for _, c := range storm {
		if p := c.Expect(wire.CONNACK); p.Code != 0 {
			r.T.Errorf("got %v", p)
		}
	}
}

// An outage neither denies nor approves. ben is in the password file, so he can log in during it.
func (r *sourceRig) checkDown(x *wire.Conn, echo func()) {
	ben := r.Join(nodetest.PersistentLogin("ben", "ben"))
	ben.Subscribe("open/ben", 1)
	ben.Leave()
	r.Join(nodetest.PersistentLogin("anna", "anna")).Publish(wire.Publish{Topic: "open/ben", QoS: 1})
	r.Request("", "POST access/invalidate?user=ben")
	late := r.Join(nodetest.PersistentLogin("late", "late"))
	r.setDown(true)
	ben = r.SendConnect(nodetest.PersistentLogin("ben", "ben"))
	late.Write(wire.Publish{Topic: "open/late", QoS: 1, ID: 1}.Bytes(wire.V5))
	if packets := r.SendConnect(nodetest.PersistentLogin("new", "new")).Closed(); len(packets) > 0 {
		r.T.Errorf("a login during the outage gets %v", packets)
	}
	r.await("the alarm", func() bool {
		_, body := r.Request("", "GET overview")
		_, failures := r.countRequests()
		return failures >= 3 && strings.Contains(body, "access_source_failing")
	})
	echo()
	r.setDown(false)
	x.Deliver("open/late", "")
	ben.Expect(wire.CONNACK)
	ben.Deliver("open/ben", "")
}

// An imported mosquitto-go-auth configuration works with the plugin's tables and HTTP requests.
func TestImportedGoAuth(t *testing.T) {
	db := database.StartPostgres(t)
	db.Query(`CREATE EXTENSION pgcrypto;
		CREATE TABLE account AS SELECT 'x' AS name, crypt('x', gen_salt('bf', 4)) AS hash UNION SELECT 'root', 'PBKDF2$sha512$100$c2FsdHNhbHQ=$sydVnpuBFWo4uKIezbRCc0NuVcPBLKUPGaEUdTHkCpo=';
		CREATE TABLE acl AS SELECT 'up/%u' AS topic, 2 AS rw UNION SELECT 'down/#', 1 UNION SELECT 'down/#', 4`)
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/acl" || r.FormValue("topic") != "web" || r.FormValue("acc") != "2" {
			w.WriteHeader(http.StatusForbidden)
		}
	}))
	defer service.Close()
	r := nodetest.NewRig(t, func(r *nodetest.Rig, c *config.Config) {
		_, port, _ := net.SplitHostPort(db.Addr)
		imported, err := mosquitto.Convert(r.Write("mosquitto.conf", strings.Join([]string{
			"listener 1883\nauth_plugin /go-auth.so", "backends postgres, http", "hasher pbkdf2",
			"pg_host 127.0.0.1", "pg_port " + port, "pg_user postgres", "pg_dbname postgres", "pg_sslmode disable",
			"pg_userquery SELECT hash FROM account WHERE name = $1", "pg_superquery SELECT count(*) WHERE $1 = 'root'",
			"pg_aclquery SELECT topic FROM acl WHERE $1 = 'x' AND rw = $2",
			"http_host 127.0.0.1", fmt.Sprint("http_port ", service.Listener.Addr().(*net.TCPAddr).Port),
			"http_getuser_uri /user", "http_aclcheck_uri /acl", "http_params_mode form",
		}, "\nauth_opt_")))
		if err != nil {
			t.Fatal(err)
		}
		c.Access = imported.Config.Access
	})
	x, root := r.Join(nodetest.PersistentLogin("x", "x")), r.Join(nodetest.PersistentLogin("root", "root"))
	x.Subscribe("down/+", 1)
	root.Publish(wire.Publish{Topic: "down/1", QoS: 1})
	x.Deliver("down/1", "")
	for topic, allowed := range map[string]bool{"up/x": true, "web": true, "up/y": false, "down/1": false} {
		if code := nodetest.TryPublish(x, topic); (code != mqtt.NotAuthorized) != allowed {
			t.Errorf("%s gets %v", topic, code)
		}
	}
	if _, code := r.Connect(nodetest.PersistentLogin("y", "y")); code != mqtt.BadUserNameOrPassword {
		t.Errorf("an unknown user gets %v", code)
	}
}

// A delivery that has begun is completed after an UNSUBSCRIBE [MQTT-3.10.4-3].
func (r *sourceRig) checkUnsubscribed() {
	c := r.Join(nodetest.PersistentLogin("leaver", "anna"))
	c.Subscribe("open/left", 1)
	c.Publish(wire.Publish{Topic: "open/left", QoS: 1})
	c.Expect(wire.PUBLISH)
	c.Unsubscribe("open/left")
	c.Leave()
	r.Join(nodetest.PersistentLogin("leaver", "anna")).Deliver("open/left", "")
}

func TestLongSubscribeDoesNotDelayInvalidation(t *testing.T) {
	r := newHTTPRig(t)
	x := r.Join(nodetest.PersistentLogin("x", "x"))
	x.Subscribe("open/#", 1)
	filters := make([]wire.Sub, 5000)
	for i := range filters {
		filters[i].Filter = fmt.Sprint("slow/", i)
	}
	x.Write(wire.Subscribe(wire.V5, x.ID(), filters))
	r.await("the lookup", func() bool { n, _ := r.countRequests(); return n > 3 })
	r.revoke()
	r.Request("", "POST access/invalidate?user=x")
	r.Join(nodetest.PersistentLogin("z", "z")).Publish(wire.Publish{Topic: "open/z", QoS: 1})
	if p, err := x.ReadWithin(200 * time.Millisecond); err == nil {
		t.Errorf("received %v", p)
	}
}

func TestNoMatchAllowFailsClosed(t *testing.T) {
	db := database.StartPostgres(t)
	db.Query("CREATE TABLE acl AS SELECT 'deny' AS permission, 'all' AS action, unnest(ARRAY['cfg/${clientid}/#', 'caf%c3%a9']) AS topic")
	c := nodetest.NewRig(t, func(_ *nodetest.Rig, c *config.Config) {
		c.Access.PostgreSQL.URL, c.Access.PostgreSQL.ACLQuery, c.Access.Authorization.NoMatch = config.URL(db.URL()), "TABLE acl", "allow"
	}).Join(nodetest.PersistentLogin("x/y", "anna"))
	c.Subscribe("other", 1)
	for _, filter := range []string{"cfg/x/y/z", "caf%c3%a9", "$events/#", "$tenants/#", "$tenants-sys/#", "$stream/j", "$share/g/$queue/j"} {
		if code := nodetest.TrySubscribe(c, filter); code != mqtt.NotAuthorized {
			t.Errorf("%s gets %v", filter, code)
		}
	}
}
