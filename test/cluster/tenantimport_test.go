package cluster

import (
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func wantRetained(c *wire.Conn, want ...string) {
	c.TB().Helper()
	got := slices.Sorted(maps.Keys(readRetained(c, "#")))
	if !slices.Equal(got, want) {
		c.TB().Errorf("%s has the retained messages %q, want %q", c.Name, got, want)
	}
}

func wantRefusedImport(t *testing.T, admin, want string, args ...string) {
	t.Helper()
	r, failure := runImport(t, admin, args...)
	if failure == "" || !strings.Contains(fmt.Sprint(failure, r.Problems), want) {
		t.Fatalf("import %v: %s%+v, want a refusal with %q", args, failure, r, want)
	}
}

// One Mosquitto has served two tenants and a user without a tenant. Each gets only its own items.
func TestImportKeepsTenantsApart(t *testing.T) {
	t.Parallel()
	usernames := []string{"a", "ab", "none"}
	file := writeMosquittoDB(t, func(address string) {
		for _, user := range usernames {
			leaveCommand(t, address, user, user)
			joinClean(t, address, "pub", user).Publish(wire.Publish{Topic: "state/" + user, Payload: "x", QoS: 1, Retain: true})
		}
		joinClean(t, address, "pub", "ab").Publish(wire.Publish{Topic: "to/a", Payload: "foreign", QoS: 1})
	})
	check := func(t *testing.T, admin, address string) {
		wantRefusedImport(t, admin, "--tenant a", file)
		wantImport(t, admin, "{2 0 0 1} {2 0 0 1} {2 0 0 1} {2 0 0 2}", "--dry-run", "--skip-invalid", "--tenant=a", "--assume-tenant", file)
		for _, flag := range []string{"--tenant=a", "--tenant=ab", "--"} {
			wantImport(t, admin, "{1 0 0 2} {1 0 0 2} {1 0 0 2} {1 0 0 3}", "--skip-invalid", flag, file)
		}
		for _, user := range usernames {
			c := mustResume(t, address, wire.V5, user, user)
			c.Deliver("to/"+user, "command")
			wantRetained(c, "state/"+user)
		}
	}
	hashes := []any{users.HashSecret([]byte("a")), users.HashSecret([]byte("ab")), users.HashSecret([]byte("none"))}
	t.Run("password file", func(t *testing.T) {
		c := start(t, 3)
		c.callAPI(within(t), 0, http.MethodPost, "/api/v1/user-import", fmt.Sprintf("username,tenant,password_hash\na,a,%s\nab,ab,%s\nnone,-,%s\n", hashes...))
		c.awaitUsers("", 3)
		check(t, c.admin[0], c.addr(1))
	})
	t.Run("PostgreSQL", func(t *testing.T) {
		db := database.StartPostgres(t)
		db.Query(fmt.Sprintf("CREATE TABLE u (name, tenant, password) AS VALUES ('a', 'a', '%s'), ('ab', 'ab', '%s'), ('none', '*', '%s')", hashes...))
		n, admin := startForImport(t, "access.postgresql.url=postgres://postgres@"+db.Addr+"/postgres?sslmode=disable",
			"access.postgresql.user_query=SELECT * FROM u WHERE name = ${username}")
		check(t, admin, n.Addr)
	})
	t.Run("token", func(t *testing.T) {
		_, admin := startForImport(t, "access.jwt.audience=any", "access.jwt.secret="+strings.Repeat("s", 32), "access.tenant=${client_attrs.org}")
		wantRefusedImport(t, admin, "may belong to a tenant", file)
		wantImport(t, admin, "{0 0 0 3} {0 0 0 3} {0 0 0 3} {0 0 0 4}", "--skip-invalid", "--tenant=a", file)
	})
}

func TestImportRemovesTheMountPoint(t *testing.T) {
	t.Parallel()
	var mounted string
	file := writeMosquittoDB(t, func(address string) {
		mounted = address
		for _, site := range []string{"a", "b"} {
			c, _ := joinPersistent(t, address, wire.V5, site, "anna")
			c.Subscribe(site+"/state", 1)
			c.Leave()
			joinClean(t, address, "pub", "").Publish(wire.Publish{Topic: site + "/state", Payload: site, QoS: 1, Retain: true})
		}
	}, "mount_point site/")
	n, admin := startForImport(t, "listeners.a.type=mqtt", "listeners.a.address="+mounted, "listeners.a.tenant=site.a")
	wantRefusedImport(t, admin, "--mount-point", file)
	wantRefusedImport(t, admin, "--mount-point", "--tenant=site.a", "--skip-invalid", file)
	wantImport(t, admin, "{0 0 0 2} {0 0 0 2} {0 0 0 2} {0 0 0 2}", "--tenant=site.a", "--mount-point=site", "--skip-invalid", file)
	wantImport(t, admin, "{0 0 0 2} {0 0 0 2} {0 0 0 2} {0 0 0 2}", "--tenant=other", "--mount-point=site/a/", "--skip-invalid", file)
	// The session under site/b/ has used the listener of another tenant.
	wantImport(t, admin, "{1 0 0 1} {0 0 0 2} {0 0 0 2} {0 0 0 2}", "--tenant=site.b", "--mount-point=site/b/", "--skip-invalid", file)
	wantRefusedImport(t, admin, "need a tenant", "--mount-point=site/a/", file)
	wantImport(t, admin, "{1 0 0 1} {1 0 0 1} {1 0 0 1} {1 0 0 1}", "--tenant=site.a", "--mount-point=site/a/", "--skip-invalid", file)
	c := mustResume(t, mounted, wire.V5, "a", "anna")
	c.Deliver("state", "a")
	joinClean(t, mounted, "pub", "").Publish(wire.Publish{Topic: "state", Payload: "live", QoS: 1})
	c.Deliver("state", "live")
	wantRetained(c, "state")
	wantRetained(joinClean(t, n.Addr, "outside", "anna"))
}

func TestImportWithoutTenantCannotReachTenants(t *testing.T) {
	t.Parallel()
	file := writeMosquittoDB(t, func(address string) {
		spy, _ := joinPersistent(t, address, wire.V5, "spy", "anna")
		spy.Subscribe("$tenants/#", 1)
		spy.Subscribe("$tenants-sys/+/#", 1)
		spy.Leave()
		pub := joinClean(t, address, "pub", "anna")
		pub.Publish(wire.Publish{Topic: "$tenants/acme/state", Payload: "x", QoS: 1, Retain: true})
		pub.Publish(wire.Publish{Topic: "$tenants-sys/acme/$aws/state", Payload: "x", QoS: 1, Retain: true})
		pub.Publish(wire.Publish{Topic: "request", Payload: "x", QoS: 1, Retain: true, Props: []wire.Prop{wire.Text(wire.ResponseTopic, "$tenants/acme/x")}})
	})
	n, admin := startForImport(t)
	wantRefusedImport(t, admin, "--tenant is empty", "--tenant=", "--skip-invalid", file)
	_, answer, err := request(within(t), http.MethodPost, "http://"+admin+"/api/v1/mosquitto-import?tenant=", "x")
	if !strings.Contains(string(answer), "tenant") {
		t.Errorf("an empty tenant gets %s, %v", answer, err)
	}
	wantImport(t, admin, "{0 0 0 3} {1 0 0 0} {0 0 0 2} {0 0 0 2}", "--skip-invalid", "--trust-publishers", "--assume-tenant", file)
	joinClean(t, n.Addr, "pub", "cleo").Publish(wire.Publish{Topic: "secret", QoS: 1})
	wantRetained(joinClean(t, n.Addr, "reader", "cleo"))
	mustResume(t, n.Addr, wire.V5, "spy", "anna").Leave() // fails if a message has arrived
}

func TestImportRefusesBridgeBacklogAndSQLite(t *testing.T) {
	t.Parallel()
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	file := writeMosquittoDB(t, func(address string) {
		joinClean(t, address, "pub", "").Publish(wire.Publish{Topic: "up", Payload: "x", QoS: 1})
	}, "connection cloud", "address "+silent.Addr().String(), "notifications false", "topic up out 1")
	_, admin := startForImport(t)
	wantRefusedImport(t, admin, "bridge with 1 unsent", file)
	wantRefusedImport(t, admin, "SQLite plugin", writeTempFile(t, "SQLite format 3\x00"))
}
