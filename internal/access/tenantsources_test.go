package access_test

import (
	"crypto/tls"
	"crypto/x509/pkix"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/golang-jwt/jwt/v5"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/testcert"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// tenantSourceCases gives the client's tenant when one source is absent, empty, a, b and *. That is
// done once with no other source, once while a second source gives a, and once while it gives *.
// The second source is the listener. A dash is no tenant, and x a refused client or setting.
var tenantSourceCases = []struct{ method, source, alone, withA, withAll string }{
	{"anonymous", "certificate", "x x a b x", "x x a x x", "x x a b x"},
	{"password", "user", "- x a b *", "a x a x a", "* x a b *"},
	{"password", "certificate", "x x a b x", "x x a x x", "x x a b x"},
	{"scram", "user", "- x a b *", "a x a x a", "* x a b *"},
	{"scram", "certificate", "x x a b x", "x x a x x", "x x a b x"},
	{"certificate", "user", "- x a b *", "a x a x a", "* x a b *"},
	{"certificate", "certificate", "x x a b x", "x x a x x", "x x a b x"},
	{"jwt", "user", "- x x x -", "a x a x a", "* x x x *"},
	{"jwt", "attribute", "x x a b x", "x x a x x", "x x a b x"},
	{"jwt", "certificate", "x x a b x", "x x a x x", "x x a b x"},
	{"http", "answer", "- x a b *", "a x a x a", "* x a b *"},
	{"http", "attribute", "x x a b x", "x x a x x", "x x a b x"},
	{"http", "certificate", "x x a b x", "x x a x x", "x x a b x"},
	{"postgresql", "answer", "- x a b *", "a x a x a", "* x a b *"},
	{"postgresql", "certificate", "x x a b x", "x x a x x", "x x a b x"},
}

func TestSourcesOfATenant(t *testing.T) {
	t.Parallel()
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, request *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		fmt.Fprint(w, request.Header.Get("X-Answer"))
	}))
	defer service.Close()
	hash, _ := users.HashSCRAM([]byte("carl"))
	r := &tenantSourceRig{Rig: nodetest.NewTenantRig(t, nil), service: service.URL, database: database.StartPostgres(t).URL(), hash: hash}
	for _, c := range tenantSourceCases {
		for listener, want := range map[string]string{"": c.alone, "a": c.withA, "*": c.withAll} {
			var got []string
			for _, value := range []*string{nil, new(""), new("a"), new("b"), new("*")} {
				got = append(got, r.try(c.method, listener, map[string]*string{c.source: value}))
			}
			if strings.Join(got, " ") != want {
				t.Errorf("%s login, source %s, listener %q: got %v, want [%s]", c.method, c.source, listener, got, want)
			}
		}
	}
	// Without the listener, a login's own tenant meets the one in its credentials.
	for _, c := range [][3]string{{"password", "user", "certificate"}, {"certificate", "user", "certificate"}, {"jwt", "user", "attribute"},
		{"http", "answer", "attribute"}, {"postgresql", "answer", "certificate"}} {
		for own, want := range map[string]string{"a": "a", "b": "x", "*": "a"} {
			if got := r.try(c[0], "", map[string]*string{c[1]: &own, c[2]: new("a")}); got != want {
				t.Errorf("%v with %s and a: got %s, want %s", c, own, got, want)
			}
		}
	}
}

type tenantSourceRig struct {
	*nodetest.Rig
	service, database string
	hash              users.PasswordHash
	clients           int
}

// try configures the sources, logs in, and returns a result as in tenantSourceCases.
func (r *tenantSourceRig) try(method, listener string, sources map[string]*string) string {
	r.clients++
	p := wire.Connect{ClientID: fmt.Sprint("c", r.clients), Clean: true, Username: new("carl"), Password: new("carl")}
	cfg := new(*r.Settings)
	cfg.Listeners = maps.Clone(cfg.Listeners)
	l, a := cfg.Listeners["tls"], &cfg.Access
	l.Tenant, a.CertificateUser = listener, "none"
	cfg.Listeners["tls"] = l
	user, column, subject := "carl:"+string(r.hash), "", pkix.Name{CommonName: "carl"}
	claims := jwt.MapClaims{"sub": "carl"}
	answer := map[string]any{"result": "allow", "client_attrs": claims}
	for source, value := range sources {
		a.Tenant += map[string]string{"attribute": "${client_attrs.org}", "certificate": "${cert_organization}"}[source]
		switch {
		case value == nil:
		case source == "user":
			user += "::" + *value
		case source == "attribute":
			claims["org"] = *value
		case source == "certificate":
			subject.Organization = []string{*value}
		case source == "answer":
			answer["tenant"], column = *value, ", '"+*value+"' AS tenant"
		}
	}
	switch method {
	case "anonymous":
		p.Username, p.Password = nil, nil
	case "certificate":
		a.CertificateUser = "common_name"
	case "jwt":
		a.JWT.Audience, a.JWT.Secret = "any", "a secret of at least thirty-two bytes"
		*p.Username = "token"
		*p.Password, _ = jwt.NewWithClaims(jwt.SigningMethodHS256, claims).SignedString([]byte(a.JWT.Secret))
	case "http":
		text, _ := json.Marshal(answer)
		user, a.HTTP.URL, a.HTTP.Headers = "", config.URL(r.service), []string{"X-Answer: " + string(text)}
	case "postgresql":
		user, a.PostgreSQL.URL = "", config.URL(r.database)
		a.PostgreSQL.UserQuery = "SELECT '" + string(r.hash) + "' AS password_hash" + column + " WHERE ${username} <> ''"
	}
	protections := map[string]bool{
		"access.tenant": a.Tenant != "", "access.certificate_user": method == "certificate", "access.jwt": method == "jwt",
		"access.http.url": method == "http", "access.postgresql.user_query": method == "postgresql", "listeners.tls.tenant": listener == "a",
	}
	maps.DeleteFunc(protections, func(_ string, isInEffect bool) bool { return isInEffect })
	cfg.Node.RunWithout = slices.Collect(maps.Keys(protections))
	r.Write("users", "# The tenant has this user or none.\n"+user+"\n")
	if r.Reload(cfg) != nil {
		return "x"
	}
	connect := r.Connect
	if method == "scram" {
		connect = func(p wire.Connect, certificates ...tls.Certificate) (*wire.Conn, mqtt.ReasonCode) {
			return connectWithSCRAM(r.Rig, p, certificates...)
		}
	}
	c, code := connect(p, testcert.Issue(r.Root, subject))
	defer c.Close()
	if code != mqtt.Success {
		return "x"
	}
	for _, name := range []string{"a", "b"} {
		if r.Internals().Broker.Directory.Client("$tenants/"+name+"/"+p.ClientID, 0) != nil {
			return name
		}
	}
	if nodetest.TrySubscribe(c, "$tenants/#").IsError() {
		return "-"
	}
	return "*"
}

func connectWithSCRAM(r *nodetest.Rig, p wire.Connect, certificates ...tls.Certificate) (*wire.Conn, mqtt.ReasonCode) {
	exchange, first, _ := scram.Auth{User: *p.Username, Pass: *p.Password}.AsSha256Mechanism().Authenticate(r.T.Context(), "")
	p.Username, p.Password = nil, nil
	p.Props = []wire.Prop{wire.Text(wire.AuthMethod, "SCRAM-SHA-256"), wire.Text(wire.AuthData, string(first))}
	c := r.SendConnect(p, certificates...)
	_, proof, _ := exchange.Challenge([]byte(c.Expect(wire.AUTH).Props.Text(wire.AuthData)))
	c.Write(wire.Auth(byte(mqtt.ContinueAuthentication), p.Props[0], wire.Text(wire.AuthData, string(proof))))
	return c, mqtt.ReasonCode(c.Expect(wire.CONNACK).Code)
}
