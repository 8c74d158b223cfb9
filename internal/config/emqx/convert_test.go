package emqx

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
)

const conf = `## as the package has it, and what people write below
node {
  name = "emqx@127.0.0.1"
  cookie = "secret"   # of Erlang
  data_dir = "/var/lib/emqx"
}
cluster { name = emqxcl, discovery_strategy = static
  static.seeds = ["emqx@10.0.0.1", "emqx@10.0.0.2"] }
dashboard.listeners.http.bind = 18083
listeners.tcp.default { bind = "0.0.0.0:1883", max_connections = 1024000 }
listeners.tcp.internal { bind = "127.0.0.1:11883"
  enable_authn = false // for programs of this machine
  access_rules = ["allow all"]
}
listeners.ssl.default = {
  bind: 8883,
  ssl_options {
    certfile = "${EMQX_ETC_DIR}/certs/cert.pem"
    keyfile = "/etc/key.pem"
    cacertfile = "/etc/ca.pem", verify = verify_peer
    fail_if_no_peer_cert = true, versions = ["tlsv1.3"]
  }
}
listeners.ws.default.enable = false
listeners.ws.browser { bind = 9001, websocket { mqtt_path = "/ws" } }
mqtt {
  max_packet_size = 10MB
  max_inflight = 32
  max_mqueue_len = infinity
  session_expiry_interval = 1d
  server_keepalive = disabled
  shared_subscription_strategy = round_robin
  ignore_loop_deliver = true
  upgrade_qos = false
}
mqtt.max_inflight = 64 ## counts instead of the one above
retainer { backend { max_retained_messages = 5000 }, msg_expiry_interval = 0s }
authentication = [
  { mechanism = password_based, backend = built_in_database, enable = true
    password_hash_algorithm { name = sha256, salt_position = suffix } }
  { mechanism = password_based, backend = http, method = post, url = "http://auth:80/mqtt"
    body { user = "${username}", pass = "${password}" }
    headers { "content-type" = "application/json", authorization = """Bearer "x" """ } }
  { mechanism = jwt, use_jwks = false, secret = "s3cret", verify_claims { cid = "${clientid}" }, enable = false }
]
sysmon.os.cpu_check_interval = 60s
authorization { no_match = allow, sources = [] }
`

// A typical emqx.conf converts to equivalent settings, with a note for each option that is not
// imported.
func TestConf(t *testing.T) {
	dir := t.TempDir()
	r, err := Conf(strings.Replace(conf, "/var/lib/emqx", dir, 1), filepath.Join(dir, "emqx.conf"), Deployment{})
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "millrace.yaml")
	if err := os.WriteFile(file, []byte(r.YAML()), 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := config.Load(config.Source{File: file})
	if err != nil {
		t.Fatalf("%v\n%s", err, r.YAML())
	}
	l := c.Listeners
	if got := c.ListenerNames(); !slices.Equal(got, []string{"browser", "internal", "mqtt", "mqtts"}) {
		t.Errorf("listeners %v", got)
	}
	for what, right := range map[string]bool{
		"tcp":            l["mqtt"].Address == "0.0.0.0:1883" && l["mqtt"].MaxConnections == 1024000 && l["mqtt"].Login == "auto",
		"without login":  l["internal"].Address == "127.0.0.1:11883" && l["internal"].Login == "off",
		"certificates":   l["mqtts"].TLS.Cert == dir+"/certs/cert.pem" && l["mqtts"].TLS.ClientCA == "/etc/ca.pem" && l["mqtts"].TLS.ClientAuth == "require" && l["mqtts"].TLS.MinVersion == "1.3",
		"websocket":      l["browser"].Type == "ws" && l["browser"].Path == "/ws",
		"limits":         c.Limits.MaxPacketSize == 10*config.MiB && c.Limits.MaxInflight == 64 && c.Limits.MaxQueuedMessages == 1e8 && c.Limits.MQTT3SessionExpiry.Hours() == 24 && c.Limits.MaxSessionExpiry == config.Auto && c.Limits.MaxRetainedMessages == 5000,
		"shared":         c.MQTT.SharedStrategy == "round_robin",
		"logins":         c.Access.Anonymous == "false" && c.Access.JWT.Secret == "",
		"login service":  c.Access.HTTP.URL == "http://auth:80/mqtt" && slices.Equal(c.Access.HTTP.Fields, []string{"user=${username}", "pass=${password}"}) && c.Access.HTTP.Authorization == `Bearer "x" `,
		"nothing hidden": c.Access.Rules == "",
	} {
		if !right {
			t.Errorf("%s: wrong in\n%s", what, r.YAML())
		}
	}
	for _, want := range []string{
		"emqx.conf:7: cluster.discovery_strategy: the imported configuration is for a single node", "emqx.conf:9: dashboard.listeners.http.bind: ", "mqtt.ignore_loop_deliver: ignored: ",
		"authentication.1.backend: users in the EMQX database are not imported", "listeners.wss.default: listener not imported", "emqx.conf:28: mqtt.max_inflight: replaced by",
		"emqx.conf:46: sysmon.os.cpu_check_interval: ignored",
	} {
		if !slices.ContainsFunc(r.Notes, func(n string) bool { return strings.Contains(n, want) }) {
			t.Errorf("no note %q among\n%s", want, strings.Join(r.Notes, "\n"))
		}
	}
}

// Each listener authenticates as it does in EMQX, and ACL rules are never left out.
func TestConfAccess(t *testing.T) {
	const (
		database = "authentication = [{mechanism = password_based, backend = built_in_database}]\n"
		noRules  = "authorization { no_match = allow, sources = [] }\n"
		noWS     = "listeners.ws.default = marked_for_deletion\n"
		acl      = "authorization.sources = [{type = file, path = \"/acl.conf\"}]\n"
	)
	for _, c := range []struct {
		name  string
		files map[string]string // additional files; the imported one is etc/emqx.conf
		text  string
		want  string // access.anonymous, access.rules, and the login of each listener
	}{
		{name: "no authentication", text: noRules + noWS, want: "true - mqtt:auto"},
		{name: "global chain", text: noRules + database, want: "false - mqtt:auto ws:auto"},
		{name: "chain of the only listener", text: noRules + noWS + "listeners.tcp.default." + database, want: "false - mqtt:auto"},
		{name: "chain of one listener", text: noRules + "listeners.ws.default." + database, want: "false - mqtt:off ws:auto"},
		{name: "empty chain of a listener", text: noRules + database + "listeners.ws.default.authentication = []", want: "false - mqtt:auto ws:auto"},
		{name: "rules apply without authentication", text: acl + database + "listeners.tcp.default.enable_authn = false", want: "true rules.yaml mqtt:auto ws:required"},
		{name: "quick_deny_anonymous", text: noRules + noWS + "listeners.tcp.default.enable_authn = quick_deny_anonymous", want: "false - mqtt:auto"},
		{name: "no_match", text: noWS + "authorization { no_match = deny, sources = [] }", want: "true rules.yaml mqtt:auto"},
		{name: "default source", files: map[string]string{"etc/acl.conf": "{deny, all}."}, text: noWS, want: "true rules.yaml mqtt:auto"},
		{name: "default source on another machine", text: noWS, want: "true rules.yaml mqtt:auto"},
		{name: "include", files: map[string]string{"etc/auth.conf": database}, text: noRules + noWS + `include "auth.conf"`, want: "false - mqtt:auto"},
		{name: "base.hocon", files: map[string]string{"etc/base.hocon": database}, text: noRules + noWS, want: "false - mqtt:auto"},
		{name: "cluster.hocon", files: map[string]string{"data/configs/cluster.hocon": database + acl}, text: noWS, want: "false rules.yaml mqtt:auto"},
		{name: "JSON", text: `{"authorization": {"no_match": "allow", "sources": []}, "authentication": [{"mechanism": "jwt", "secret": "s"}]}`, want: "false - mqtt:auto ws:auto"},
	} {
		dir := t.TempDir()
		for name, text := range c.files {
			name = filepath.Join(dir, name)
			if err := errors.Join(os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, []byte(text), 0o600)); err != nil {
				t.Fatal(err)
			}
		}
		r, err := Conf(c.text, filepath.Join(dir, "etc", "emqx.conf"), Deployment{})
		if err != nil {
			t.Errorf("%s: %v", c.name, err)
			continue
		}
		got := r.Config.Access.Anonymous + " " + cmp.Or(r.Config.Access.Rules, "-")
		for _, name := range r.Config.ListenerNames() {
			got += " " + name + ":" + r.Config.Listeners[name].Login
		}
		if got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}

// Syntax errors, and options whose loss would weaken access control, are refused with their line.
func TestConfRefused(t *testing.T) {
	for text, want := range map[string]string{
		"listeners.tcp.default {\n mountpoint = \"${clientid}/\"\n}":                                                      "c:2: listeners.tcp.default.mountpoint: the placeholder ${clientid} is not supported",
		"listeners.tcp.default.access_rules = [\"deny 10.0.0.0/8\", \"allow all\"]":                                       "c:1: listeners.tcp.default.access_rules.1: Millrace listeners do not filter clients by IP address",
		"authentication = [{mechanism = password_based, backend = mysql}]":                                                "c:1: authentication.1.mechanism: this authenticator is not supported",
		"authentication = [{mechanism = jwt, secret = a, precondition = b}]":                                              "c:1: authentication.1.precondition: unknown",
		"authentication {mechanism = jwt, secret = a}\nlisteners.ws.default.authentication {mechanism = jwt, secret = b}": "c:2: listeners.ws.default.authentication.mechanism: listeners.ws.default authenticates differently",
		"authorization.sources = [{type = redis}]":                                                                        "c:1: authorization.sources.1.type: only one ACL file",
		"authorization.no_match = refuse":                                                                                 "c:1: authorization.no_match: expected allow or deny",
		"listeners.tcp.default.ssl_options.verify = verify_peer":                                                          "c:1: listeners.tcp.default.ssl_options.verify: a tcp listener accepts plaintext",
		"listeners.ssl.default.ssl_options {certfile = c, keyfile = k, enable_crl_check = true}":                          "enable_crl_check: CRLs are not fetched",
		"mqtt.use_username_as_clientid = true":                                                                            "c:1: mqtt.use_username_as_clientid: ",
		"zones.a.mqtt.max_inflight = 1":                                                                                   "c:1: zones.a.mqtt.max_inflight: zones are not supported",
		"\nfrobnicate.a = 1":                                                                                              "c:2: frobnicate.a: unknown",
		"allow_anonymous = false":                                                                                         "c:1: allow_anonymous: this is an EMQX 4 configuration",
		"include \"missing.conf\"":                                                                                        "c:1: include: ",
		"authorization.no_match = ${x}":                                                                                   "substitutions are not supported",
		"authentication { mechanism = jwt, secret = a, verify_claims { plant = \"7\" } }":                                 "verify_claims.plant: this claim cannot be verified",
		"a = 1\nb {\n c = 2\n":                                                                                            "c:4: missing closing }",
		"a = 1\nb = \"c\nd = 3":                                                                                           "unterminated string",
		"a = 1\nb\nc = 2":                                                                                                 "has no value",
		`listeners.tcp.default.mountpoint = "a/b/", listeners.ws.default.mountpoint = "a.b/"`:                             "could give the same tenant",
		`listeners.tcp.default.mountpoint = "${username}/", authorization.no_match = deny`:                                "only from a verified value",
		`authorization.sources = [{type = http, url = "http://a/${zone}"}]`:                                               "the placeholder ${zone}",
		"authorization.deny_action = ban":                                                                                 "deny_action: unknown",
		"authentication {mechanism = password_based, backend = postgresql, password_hash_algorithm.name = md5}":           "this algorithm is not supported",
		"a = [1, }":                       "a.2 has no value",
		strings.Repeat("a {", 100):        "too deeply",
		"a = " + strings.Repeat("[", 100): "too deeply",
	} {
		if r, err := Conf(text, "c", Deployment{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.60s: %v, want %q; %v", text, err, want, r)
		}
	}
}

func FuzzConf(f *testing.F) {
	f.Add(conf)
	f.Add("a { b.\"c d\" = \"\"\"~\n x~\"\"\" }")
	f.Fuzz(func(t *testing.T, text string) {
		if r, err := Conf(text, "c", Deployment{}); err == nil {
			r.YAML()
		}
	})
}

func TestConfVerifiesUserName(t *testing.T) {
	r, err := Conf(`authentication {mechanism = jwt, secret = a, verify_claims {name = "${username}"}}`, "c", Deployment{})
	if err != nil {
		t.Fatal(err)
	}
	if jwt := r.Config.Access.JWT; jwt.UserClaim != "name" || !jwt.MatchUser {
		t.Errorf("got %+v, want match_user with the claim name", jwt)
	}
}

func TestConfExternalSources(t *testing.T) {
	const database = `server = "db:5432", database = mqtt, username = emqx, password = "p@ss"`
	r, err := Conf(`
authentication = [{mechanism = password_based, backend = postgresql, `+database+`
  query = "SELECT password_hash, salt FROM u WHERE username = ${username}"
  password_hash_algorithm {name = pbkdf2, mac_fun = sha512, iterations = 1000}}]
authorization {no_match = allow, deny_action = disconnect, cache {ttl = 10s}, sources = [
  {type = http, url = "http://auth/acl/${clientid}", body {t = "${topic}"}
   headers {X-Key = k, content-type = "application/x-www-form-urlencoded"}}
  {type = postgresql, `+database+`, query = "SELECT * FROM acl"}]}
mqtt.use_username_as_clientid = true
listeners.tcp.default.mountpoint = "site/a/"`, "c", Deployment{})
	if err != nil {
		t.Fatal(err)
	}
	a, l := r.Config.Access, r.Config.Listeners
	z, db := a.Authorization, a.PostgreSQL
	got := fmt.Sprintln(string(db.URL), db.PasswordHash, db.Iterations, db.ACLQuery, z.Order, z.NoMatch, z.OnDenial, a.Cache.TTL,
		[]string(z.HTTP.Fields), []string(z.HTTP.Headers), z.HTTP.Encoding, l["mqtt"].ClientID, l["mqtt"].Tenant, l["ws"].Tenant)
	const want = "postgres://emqx:p%40ss@db:5432/mqtt?sslmode=disable pbkdf2-sha512 1000 SELECT * FROM acl [rules http postgresql] allow disconnect 10s " +
		"[t=${topic}] [x-key: k] form username site.a \n"
	if got != want {
		t.Errorf("got  %swant %s", got, want)
	}
}

func TestIndentedString(t *testing.T) {
	for text, want := range map[string]string{"~\n  SELECT a\n    FROM b~": "SELECT a\n  FROM b", "~/certs": "~/certs"} {
		if got := unindent(text); got != want {
			t.Errorf("%q: got %q, want %q", text, got, want)
		}
	}
}
