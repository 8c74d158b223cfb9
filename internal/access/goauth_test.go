package access_test

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/config/mosquitto"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// newGoAuthRig imports a configuration of mosquitto-go-auth with an ACL file and more options. The
// users are in its files backend.
func newGoAuthRig(t *testing.T, acl string, options ...string) *nodetest.Rig {
	return nodetest.NewRig(t, func(r *nodetest.Rig, c *config.Config) {
		lines := append([]string{
			"listener 1883\nauth_plugin /go-auth.so\nauth_plugin_deny_special_chars false",
			"files_password_path " + r.WriteUsers("worker", "guest", "monitor", "site/7", "site/+"), "files_acl_path " + r.Write("acl", acl),
		}, options...)
		imported, err := mosquitto.Convert(r.Write("mosquitto.conf", strings.Join(lines, "\nauth_opt_")))
		if err != nil {
			t.Fatal(err)
		}
		c.Access = imported.Config.Access
	})
}

// checkSubscriptions tries each "USER FILTER", with a will that only monitor may publish.
func checkSubscriptions(r *nodetest.Rig, allowed map[string]bool) {
	for request, want := range allowed {
		user, filter, _ := strings.Cut(request, " ")
		login := nodetest.PersistentLogin("c", user)
		login.Clean, login.Props, login.Will = true, nil, &wire.Will{Topic: "will"}
		c, connack := r.Connect(login)
		if connack == mqtt.NotAuthorized && strings.Contains(user, "+") && !want {
			continue // a query could make the name a wildcard
		}
		c.Write(wire.Subscribe(wire.V5, c.ID(), []wire.Sub{{Filter: filter}}))
		code := c.Expect(wire.SUBACK).Codes[0]
		if (code == 0) != want {
			r.T.Errorf("%s gets %#x", request, code)
		}
		c.Leave()
	}
}

func checkSharedJobs(r *nodetest.Rig) {
	checkSubscriptions(r, map[string]bool{
		"worker $share/g/jobs": true, "worker $share/h/jobs": false, "guest jobs": true, "guest $share/g/jobs": false,
		"guest #": false, "monitor a/#": true, "monitor $share/g/a": true,
	})
	worker := r.Join(nodetest.PersistentLogin("worker", "worker"))
	worker.Subscribe("$share/g/jobs", 1)
	worker.Leave()
	worker = r.Join(nodetest.PersistentLogin("worker", "worker"))
	r.Join(nodetest.PersistentLogin("boss", "monitor")).Publish(wire.Publish{Topic: "jobs", QoS: 1})
	worker.Deliver("jobs", "")
}

func checkGoAuthFilters(r *nodetest.Rig) {
	checkSharedJobs(r)
	checkSubscriptions(r, map[string]bool{
		"monitor $SYS/none": true, "monitor $aws/#": true, "monitor $events/#": false, "monitor $presence/#": false, "monitor $tenants/#": false,
		"site/7 a/site/7/#": true, "site/7 a/site/8/#": false, "site/+ a/site/7/#": false,
	})
}

func TestGoAuthFileKeepsItsMeaning(t *testing.T) {
	r := newGoAuthRig(t, `# mosquitto-go-auth
topic read jobs
topic read a/%u/#
topic deny secret
user worker
topic subscribe $share/g/jobs
user monitor
topic #
`, "backends files")
	checkGoAuthFilters(r)
	code := nodetest.TryPublish(r.Join(nodetest.PersistentLogin("m", "monitor")), "secret")
	if code != mqtt.NotAuthorized {
		t.Errorf("a topic that is denied to all users gets %v", code)
	}
}

func TestGoAuthRowsKeepTheirMeaning(t *testing.T) {
	db := database.StartPostgres(t)
	db.Query(`CREATE TABLE acl (name text, topic text, rw int);
		INSERT INTO acl VALUES ('', 'jobs', 5), ('', 'a/%u/#', 5), ('worker', '$share/g/jobs', 4), ('monitor', '#', 7)`)
	_, port, _ := net.SplitHostPort(db.Addr)
	checkGoAuthFilters(newGoAuthRig(t, "", "backends files, postgres", "pg_host 127.0.0.1", "pg_port "+port, "pg_user postgres", "pg_dbname postgres", "pg_sslmode disable",
		"pg_aclquery SELECT topic FROM acl WHERE name IN ('', $1) AND rw & $2 > 0"))
}

// As in Home Assistant, the service also decides which users of the file are superusers.
func TestGoAuthServiceKeepsItsMeaning(t *testing.T) {
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch strings.TrimSpace(fmt.Sprintln(r.URL.Path, r.FormValue("username"), r.FormValue("acc"), r.FormValue("topic"))) {
		case "/super monitor", "/acl worker 4 $share/g/jobs", "/acl worker 1 jobs", "/acl guest 4 jobs", "/acl guest 1 jobs", "/acl guest 4 #", "/acl guest 1 #":
		default:
			w.WriteHeader(http.StatusForbidden)
		}
	}))
	defer service.Close()
	checkSharedJobs(newGoAuthRig(t, "user monitor\n", "backends files,http", "http_host 127.0.0.1", fmt.Sprint("http_port ", service.Listener.Addr().(*net.TCPAddr).Port),
		"http_getuser_uri /user", "http_superuser_uri /super", "http_aclcheck_uri /acl", "http_params_mode form"))
}

// An imported listener must not be reachable on more addresses than before.
func TestIPv4WildcardDoesNotBindIPv6(t *testing.T) {
	r := nodetest.NewRig(t, func(_ *nodetest.Rig, c *config.Config) {
		c.Listeners["v4"] = config.Listener{Type: "mqtt", Address: "0.0.0.0:0", Login: "required"}
	})
	if !strings.HasPrefix(r.Addr("v4").String(), "0.0.0.0:") {
		t.Errorf("the listener is bound to %v", r.Addr("v4"))
	}
}
