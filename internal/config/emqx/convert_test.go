package emqx

import (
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
  exclusive_subscription = true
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
`

// What a file of EMQX says is what a node does, and what it leaves out is told.
func TestConf(t *testing.T) {
	r, err := Conf(conf, "/etc/emqx/emqx.conf")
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
		"tcp":            l["mqtt"].Address == ":1883" && l["mqtt"].MaxConnections == 1024000 && l["mqtt"].Login == "auto",
		"without login":  l["internal"].Address == "127.0.0.1:11883" && l["internal"].Login == "off",
		"certificates":   l["mqtts"].TLS.Cert == "/etc/emqx/certs/cert.pem" && l["mqtts"].TLS.ClientCA == "/etc/ca.pem" && l["mqtts"].TLS.ClientAuth == "require" && l["mqtts"].TLS.MinVersion == "1.3",
		"websocket":      l["browser"].Type == "ws" && l["browser"].Path == "/ws",
		"limits":         c.Limits.MaxPacketSize == 10*config.MiB && c.Limits.MaxInflight == 64 && c.Limits.MaxQueuedMessages == 1e8 && c.Limits.MaxSessionExpiry.Hours() == 24 && c.Limits.MaxRetainedMessages == 5000,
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
		"emqx.conf:7: cluster.discovery_strategy: name the nodes", "emqx.conf:9: dashboard: left out: the page", "mqtt.exclusive_subscription: $exclusive/",
		"authentication.1.backend: EMQX has the users", "listeners.wss.default: left out: it has no certificate",
	} {
		if !slices.ContainsFunc(r.Notes, func(n string) bool { return strings.Contains(n, want) }) {
			t.Errorf("no note %q among\n%s", want, strings.Join(r.Notes, "\n"))
		}
	}
	if len(r.Notes) != 6 { // these, and node.data_dir
		t.Errorf("%d notes:\n%s", len(r.Notes), strings.Join(r.Notes, "\n"))
	}
}

// What would let in more than EMQX did is refused, and so is what cannot be read, with its line.
func TestConfRefused(t *testing.T) {
	for text, want := range map[string]string{
		"listeners.tcp.default {\n mountpoint = \"a/\"\n}":                                "c:2: listeners.tcp.default.mountpoint: its clients",
		"listeners.tcp.default.access_rules = [\"deny 10.0.0.0/8\", \"allow all\"]":       "c:1: listeners.tcp.default.access_rules.1: no listener refuses",
		"authentication { mechanism = jwt, secret = a, verify_claims { plant = \"7\" } }": "verify_claims.plant: tokens without",
		"a = 1\nb {\n c = 2\n":            "c:4: } is missing",
		"a = 1\nb = \"c\nd = 3":           "a text does not end",
		"a = 1\nb\nc = 2":                 "has no value",
		"a = [1, }":                       "a.2 has no value",
		strings.Repeat("a {", 100):        "too deeply",
		"a = " + strings.Repeat("[", 100): "too deeply",
	} {
		if r, err := Conf(text, "c"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%.60s: %v, want %q; %v", text, err, want, r)
		}
	}
}

func FuzzConf(f *testing.F) {
	f.Add(conf)
	f.Add("a { b.\"c d\" = \"\"\"~\n x~\"\"\" }")
	f.Fuzz(func(t *testing.T, text string) {
		if r, err := Conf(text, "c"); err == nil {
			r.YAML()
		}
	})
}
