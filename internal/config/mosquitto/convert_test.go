package mosquitto

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/config/imported"
)

// convert imports the text of a mosquitto.conf and loads the resulting YAML as a node would.
func convert(t *testing.T, text string) (*config.Config, *imported.Result) {
	t.Helper()
	dir := t.TempDir()
	for name, text := range map[string]string{
		"m.conf": strings.ReplaceAll(text, "DIR", dir), "more/b.conf": "max_queued_messages 77\n", "more/a.conf": "max_queued_messages 5\nper_listener_settings false\n", "more/c.txt": "nonsense\n",
	} {
		path := filepath.Join(dir, name)
		os.MkdirAll(filepath.Dir(path), 0o700)
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	r, err := Convert(filepath.Join(dir, "m.conf"))
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(dir, "millrace.yaml")
	if err := os.WriteFile(file, []byte(r.YAML()), 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := config.Load(config.Source{File: file})
	if err != nil {
		t.Fatalf("%v\n%s", err, r.YAML())
	}
	return c, r
}

func TestConvert(t *testing.T) {
	c, r := convert(t, `
# a plant
per_listener_settings false
persistent_client_expiration 14d
max_inflight_messages 0
include_dir DIR/more
listener 1884 10.0.0.1
listener 8883
certfile /c.pem
keyfile /k.pem
cafile /ca.pem
require_certificate true
use_identity_as_username true
listener 9001
protocol websockets
max_connections 100
listener 0 /run/m.sock
allow_anonymous false
password_file /etc/passwd m
acl_file /etc/acl
log_type warning
log_type error
pid_file /run/x
connection up
address other:1883
topic # both
`)
	if len(c.Listeners) != 4 {
		t.Fatalf("listeners %v", c.ListenerNames())
	}
	tls, ws := c.Listeners["mqtts"], c.Listeners["ws"]
	for what, ok := range map[string]bool{
		"plain":     c.Listeners["mqtt"].Address == "10.0.0.1:1884",
		"tls":       tls.Address == ":8883" && tls.TLS.Cert == "/c.pem" && tls.TLS.ClientCA == "/ca.pem" && tls.TLS.ClientAuth == config.ClientAuthRequire,
		"websocket": ws.Address == ":9001" && ws.MaxConnections == 100,
		"unix":      c.Listeners["unix"].Address == "/run/m.sock",
		"access":    c.Access.Anonymous == "false" && c.Access.Users == "/etc/passwd m" && c.Access.Rules == "/etc/acl" && c.Access.CertificateUser == "common_name",
		"limits":    c.Limits.MaxSessionExpiry == 14*24*time.Hour && c.Limits.MaxInflight == 65535 && c.Limits.MaxQueuedMessages == 77,
		"log":       c.Log.Level == "warn",
	} {
		if !ok {
			t.Errorf("%s:\n%s", what, r.YAML())
		}
	}
	if host, _ := os.Hostname(); !strings.Contains(r.YAML(), `"`+host+`.up"`) || strings.Contains(r.YAML(), "max_queued_bytes") {
		t.Errorf("Mosquitto's defaults are missing in\n%s", r.YAML())
	}
	notes := strings.Join(r.Notes, "\n")
	if len(r.Notes) != 7 || !strings.Contains(notes, "must support MQTT 5.0") || !strings.Contains(notes, "connectors.up.paused=true") ||
		!strings.Contains(notes, "`millrace config apply FILE` ends the pause") || !strings.Contains(notes, "`millrace connector pause up` before you stop Mosquitto") ||
		!strings.Contains(notes, "remove the connector's live_only setting") || !strings.Contains(notes, "m.conf:23: pid_file: ignored") || !strings.Contains(notes, "a.conf:1: max_queued_messages: replaced by") {
		t.Errorf("%d notes:\n%s", len(r.Notes), notes)
	}
}

// A bridge becomes a connector.
func TestConvertBridges(t *testing.T) {
	c, r := convert(t, `
listener 1883
connection Site 7
address old.example
topic sensors/# out 1 "" site7/
topic cmd/# both 1
topic all in
remote_username s7
remote_password secret
bridge_protocol_version mqttv311
connection cloud
address [2001:db8::1]:8884
bridge_cafile /ca.pem
topic # out 2 home/ there/
connection listens
address other
topic x in 1 there/ ""
`)
	site, cloud, listens := c.Connectors["site-7"], c.Connectors["cloud"], c.Connectors["listens"]
	if len(c.Connectors) != 3 || site.URL != "mqtt://old.example:1883" || !slices.Equal(site.Out, []string{"sensors/# -> site7/sensors/#", "cmd/#"}) ||
		site.Username != "s7" || site.PasswordFile != "site-7.password" || !slices.Equal(site.In, []string{"cmd/#", "all"}) {
		t.Errorf("%+v in\n%s", site, r.YAML())
	}
	if cloud.URL != "mqtts://[2001:db8::1]:8884" || cloud.TLS.CA != "/ca.pem" || !slices.Equal(cloud.Out, []string{"home/# -> there/#"}) {
		t.Errorf("%+v in\n%s", cloud, r.YAML())
	}
	if len(listens.Out) != 0 || !slices.Equal(listens.In, []string{"x -> there/x"}) {
		t.Errorf("%+v in\n%s", listens, r.YAML())
	}
	if notes := strings.Join(r.Notes, "\n"); len(r.Notes) != 13 || !strings.Contains(notes, "must support MQTT 5.0") || strings.Contains(notes+r.YAML(), "secret") {
		t.Errorf("%d notes:\n%s", len(r.Notes), notes)
	}
}

// Without a listener line, Mosquitto listens on loopback and accepts anonymous clients.
func TestConvertDefaultsToLoopbackListener(t *testing.T) {
	c, _ := convert(t, "persistence true\n")
	if l := c.Listeners["mqtt"]; len(c.Listeners) != 1 || l.Address != "127.0.0.1:1883" || c.Access.Anonymous != "true" {
		t.Errorf("%+v", c)
	}
	c, _ = convert(t, "listener 1883\nplugin /usr/lib/mosquitto_dynamic_security.so\nplugin_opt_config_file /d.json\n")
	if c.Access.Users != "/d.json" || c.Access.Rules != "/d.json" || c.Access.Anonymous != "false" {
		t.Errorf("%+v", c.Access)
	}
}

// Inert options before the first listener line do not open the default listener, and a listener
// that requires authentication does not inherit anonymous access from another.
func TestListenersKeepSeparateAuthentication(t *testing.T) {
	c, _ := convert(t, "protocol mqtt\nmax_connections -1\npersistence_location /var/lib/mosquitto/\nlistener 1883\nprotocol mqtt\n")
	if l := c.Listeners["mqtt"]; len(c.Listeners) != 1 || l.Address != ":1883" || c.Node.DataDir != "/var/lib/millrace" {
		t.Errorf("%+v", c)
	}
	c, _ = convert(t, "per_listener_settings true\nlistener 1 127.0.0.1\nallow_anonymous true\nlistener 2\npassword_file /p\n")
	if c.Access.Anonymous != "false" || c.Access.Users != "/p" || c.Listeners["mqtt"].Login != "off" || c.Listeners["mqtt-2"].Login != "auto" {
		t.Errorf("%+v, %+v", c.Access, c.Listeners)
	}
	c, _ = convert(t, "allow_anonymous true\npassword_file /p\nlistener 1\nlistener_allow_anonymous false\nlistener 2\n")
	if c.Access.Anonymous != "true" || c.Listeners["mqtt"].Login != "required" || c.Listeners["mqtt-2"].Login != "auto" {
		t.Errorf("%+v, %+v", c.Access, c.Listeners)
	}
}

// A connection line ends neither the current listener nor the global options.
func TestOptionsAfterConnection(t *testing.T) {
	c, r := convert(t, `
listener 8883
connection up
address other:8883
certfile /c.pem
password_file /passwd
topic a
keyfile /k.pem
cafile /ca.pem
require_certificate true
acl_file /acl
listener 1883
bridge_capath /etc/ssl/certs
`)
	tls, up := c.Listeners["mqtts"].TLS, c.Connectors["up"]
	if c.Access.Users != "/passwd" || c.Access.Rules != "/acl" || tls.ClientAuth != config.ClientAuthRequire || tls.ClientCA != "/ca.pem" ||
		up.URL != "mqtts://other:8883" || up.TLS.CA != "/etc/ssl/certs" {
		t.Errorf("got\n%s", r.YAML())
	}
}

// Bridges whose names become the same must not share a connector, and with it their credentials.
func TestBridgesWithSimilarNames(t *testing.T) {
	c, r := convert(t, "connection A\naddress a\ntopic t\nremote_username u\nconnection a\naddress b\ntopic t\n")
	if len(c.Connectors) != 2 || c.Connectors["a-2"].Username != "" {
		t.Errorf("got\n%s", r.YAML())
	}
}

func TestBridgeKeepsAllAddresses(t *testing.T) {
	c, r := convert(t, "connection far\naddresses a:1 b [::1]:3\ntopic t\n")
	if c.Connectors["far"].URL != "mqtt://a:1,b:1883,[::1]:3" {
		t.Errorf("got\n%s", r.YAML())
	}
}

func TestPersistenceFalseKeepsPayloadsOffDisk(t *testing.T) {
	if c, r := convert(t, "persistence false\n"); c.Sessions.Durable || c.History.Enabled {
		t.Errorf("got\n%s", r.YAML())
	}
}

// A file that a node cannot enforce is refused, with the line that causes it.
func TestConvertRefuses(t *testing.T) {
	const (
		mutual = "certfile /c\nkeyfile /k\ncafile /a\nrequire_certificate true\n"
		bridge = "connection a\naddress a\ntopic a\n"
	)
	for text, want := range map[string]string{
		"per_listener_settings true\nlistener 1\npassword_file /a\nlistener 2\npassword_file /b\n":              ":4: listener: this listener has different users or ACL rules",
		"per_listener_settings true\nlistener 1\npassword_file /a\nacl_file /r\nlistener 2\npassword_file /a\n": ":5: listener: this listener has different users or ACL rules",
		"listener 1\n" + mutual + "listener 2\n" + mutual + "use_identity_as_username 1\n":                      ":6: listener: this listener and the listener at",

		"per_listener_settings true\nacl_file /r\nlistener 1\n":      ":2: acl_file: no listener line precedes this option",
		"listener 1\nacl_file /r\nper_listener_settings true\n":      ":3: per_listener_settings: this option affects acl_file, which is set earlier",
		"listener 1\nacl_file /r\nacl_file /s\n":                     ":2: acl_file: this option is set again",
		"listener 1\nacl_file /r.yaml\n":                             ":2: acl_file: Millrace would parse this file in the wrong format because of its extension .yaml",
		"listener 1\nacl_file\n":                                     ":2: acl_file: the value is missing",
		"listener 1\nallow_anonymous no\n":                           ":2: allow_anonymous: \"no\" is not a boolean",
		"listener 1\nfrobnicate 7\n":                                 ":2: frobnicate: unknown",
		"listener 1\ninclude_dir /does/not/exist\n":                  ":2: include_dir: ",
		"listener 1\nmount_point a/\nacl_file acl\n":                 ":2: mount_point: Mosquitto's ACL rules include the mount point",
		"listener 1\npsk_hint x\n":                                   ":2: psk_hint: ",
		"listener 1\nlistener 2\nmax_qos 0\n":                        ":3: max_qos: the value differs",
		"listener 1\nrequire_certificate true\n":                     ":2: require_certificate: this listener lacks certfile",
		"listener 1\n" + mutual + "capath /d\n":                      ":6: capath: ",
		"listener 1\nauth_plugin /go-auth.so\nauth_opt_backends a\n": `:3: auth_opt_backends: the backend "a" is not supported`,
		"listener 1\nauth_plugin /other.so\nauth_opt_backends a\n":   ":2: auth_plugin: plugins are not supported",
		"listener 1\nplugin /mosquitto_dynamic_security.so\n":        ":2: plugin: plugin_opt_config_file is missing",
		"listener 1\nmax_inflight_messages 70000\n":                  ":2: max_inflight_messages: cannot be translated",
		"bridge_cafile /a\n" + bridge:                                ":1: bridge_cafile: no connection line precedes this option",
		bridge + "frobnicate 7\n":                                    ":4: frobnicate: unknown",
		bridge + "bridge_psk 00\nbridge_identity a\n":                ":4: bridge_psk: ",
		bridge + "bridge_certfile /c\nbridge_keyfile /k\n":           ":4: bridge_certfile: without bridge_cafile",
		bridge + "bridge_cafile /a\nbridge_tls_version tlsv1.3\n":    ":5: bridge_tls_version: ",
		"connection a\naddress a\n":                                  ":1: connection: the bridge needs an 'address' line and a 'topic' line",
	} {
		file := filepath.Join(t.TempDir(), "m.conf")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := Convert(file); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
}

// A bridge keeps what Mosquitto does during an outage, its status topic and its protocol version.
func TestBridgeKeepsItsMeaning(t *testing.T) {
	c, _ := convert(t, `
connection clean
address far:1883
cleansession true
bridge_protocol_version mqttv311
bridge_outgoing_retain false
notification_topic sites/7/online
topic W/# out 1
topic N/# in 1
connection mixed
address far:1883
notification_topic bridge/state
notifications_local_only true
topic set/# out 0 home/ site/
topic log/# out 1
topic $aws/things/+/delta in
`)
	clean, mixed := c.Connectors["clean"], c.Connectors["mixed"]
	if !clean.CleanSession || clean.Version != "3.1.1" || !clean.StripRetain || !slices.Equal(clean.LiveOnly, []string{"W/#"}) ||
		clean.StatusTopic != "sites/7/online" || clean.RemoteStatusTopic != "sites/7/online" {
		t.Errorf("the clean bridge became %+v", clean)
	}
	if mixed.CleanSession || !slices.Equal(mixed.LiveOnly, []string{"home/set/#", "$aws/things/+/delta"}) || mixed.StatusTopic != "bridge/state" || mixed.RemoteStatusTopic != "" {
		t.Errorf("the mixed bridge became %+v", mixed)
	}
}
