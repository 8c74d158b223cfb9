package config

import (
	"bytes"
	"errors"
	"flag"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"
)

//go:generate go test -run ^TestReferenceIsCurrent$ -update
var update = flag.Bool("update", false, "regenerate docs/reference/configuration.md")

// file writes text to a file called millrace.yaml and returns its path.
func file(t *testing.T, text string) string {
	t.Helper()
	p := filepath.Join(t.TempDir(), "millrace.yaml")
	if err := os.WriteFile(p, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return p
}

func TestDefaultsAreValid(t *testing.T) {
	c, err := Load(Source{})
	if err != nil {
		t.Fatal(err)
	}
	if got := c.Listeners["mqtt"].Address; got != ":1883" {
		t.Errorf("the default listener is on %q", got)
	}
	if err := c.Validate(); err != nil {
		t.Error(err)
	}
}

func TestFlagsOverrideEnvironmentAndFile(t *testing.T) {
	c, err := Load(Source{
		File: file(t, "limits:\n  max_inflight: 10\n  receive_maximum: 20\n  max_queued_bytes: 2GiB\n  connect_timeout: 3s\n"),
		Env:  []string{"MILLRACE_LIMITS__RECEIVE_MAXIMUM=30", "MILLRACE_LIMITS__MAX_SESSION_EXPIRY=1d12h", "MILLRACE_PORT=tcp://x"},
		Flags: []Flag{
			{"--set", "limits.max_session_expiry", "2d"},
			{"--set", "listeners.tls.type", "mqtts"},
			{"--set", "listeners.tls.tls.cert", "c"},
			{"--set", "listeners.tls.tls.key", "k"},
			{"--set", "listeners.web.type", "ws"},
			{"--set", "listeners.web.allowed_origins", "https://a, https://b"},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	l := c.Limits
	if l.MaxInflight != 10 || l.ReceiveMaximum != 30 || l.MaxSessionExpiry != 48*time.Hour ||
		l.MaxQueuedBytes != 2*GiB || l.ConnectTimeout != 3*time.Second {
		t.Errorf("limits: %+v", l)
	}
	if got := c.ListenerNames(); !reflect.DeepEqual(got, []string{"mqtt", "tls", "web"}) {
		t.Errorf("listeners: %v", got)
	}
	if got := c.Listeners["tls"]; got.Address != ":8883" || got.TLS.Cert != "c" || got.TLS.MinVersion != "1.2" {
		t.Errorf("tls: %+v", got)
	}
	if got := c.Listeners["web"]; got.Address != ":8083" || got.Path != "/mqtt" || len(got.AllowedOrigins) != 2 {
		t.Errorf("web: %+v", got)
	}
}

func TestFileListenersReplaceDefault(t *testing.T) {
	path := file(t, "listeners:\n  here: {type: unix, address: /run/m.sock}\n  there: off\n")
	c, err := Load(Source{File: path, Env: []string{"MILLRACE_LISTENERS__WEB__TYPE=ws"}})
	if err != nil {
		t.Fatal(err)
	}
	if got := c.ListenerNames(); !reflect.DeepEqual(got, []string{"here", "web"}) {
		t.Errorf("listeners: %v", got)
	}
	c, err = Load(Source{File: path, Flags: []Flag{{"--set", "listeners.here", "off"}, {"--mqtt", "listeners.mqtt.type", "mqtt"}}})
	if err != nil {
		t.Fatal(err)
	}
	if got := c.ListenerNames(); !reflect.DeepEqual(got, []string{"mqtt"}) {
		t.Errorf("listeners: %v", got)
	}
}

func TestSecretFromFile(t *testing.T) {
	p := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(p, []byte("s3cret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := Load(Source{Env: []string{"MILLRACE_ADMIN__TOKEN_FILE=" + p}})
	if err != nil {
		t.Fatal(err)
	}
	if c.Admin.Token != "s3cret" {
		t.Errorf("token %q", c.Admin.Token)
	}
	var out bytes.Buffer
	if err := c.WriteYAML(&out, true); err != nil {
		t.Fatal(err)
	}
	if strings.Contains(out.String(), "s3cret") {
		t.Error("the print-out shows the token")
	}
	for _, env := range []string{"MILLRACE_ADMIN__TOKEN_FILE=" + p + ".none", "MILLRACE_ADMIN__ADDRESS_FILE=" + p} {
		if _, err := Load(Source{Env: []string{env}}); err == nil {
			t.Errorf("%s was accepted", env)
		}
	}
}

// Each invalid input produces exactly one error, with the expected location and text.
func TestLoadRejectsInvalidSettings(t *testing.T) {
	for _, c := range []struct{ name, yaml, env, flag, want string }{
		{"unknown key", "limits:\n  max_packt_size: 1MiB\n", "", "",
			"millrace.yaml:2: limits.max_packt_size: unknown setting; closest match: max_packet_size"},
		{"history beyond its age", "history:\n  topics:\n    a:\n      filters: [a]\n      max_age: 2d\n", "", "",
			"millrace.yaml:5: history.topics.a.max_age: must not exceed history.max_age; lower this value or raise history.max_age"},
		{"OpenSSL cipher name", "listeners:\n  a: {type: mqtts, tls: {cert: c, key: k, cipher_suites: [AES128-SHA]}}\n", "", "",
			`listeners.a.tls.cipher_suites: "AES128-SHA" is not a supported cipher suite`},
		{"TLS 1.3 cipher", "listeners:\n  a: {type: mqtts, tls: {cert: c, key: k, cipher_suites: [TLS_AES_128_GCM_SHA256]}}\n", "", "",
			"is a TLS 1.3 cipher suite"},
		{"broken cipher", "listeners:\n  a: {type: mqtts, tls: {cert: c, key: k, cipher_suites: [TLS_RSA_WITH_RC4_128_SHA]}}\n", "", "",
			"uses a broken cipher"},
		{"ciphers without TLS 1.2", "listeners:\n  a: {type: mqtts, tls: {cert: c, key: k, min_version: \"1.3\", cipher_suites: [TLS_RSA_WITH_AES_128_CBC_SHA]}}\n", "", "",
			"applies only to TLS 1.2"},
		{"sync interval in a cluster", "storage: {sync_interval: 30s}\ncluster: {address: \"127.0.0.1:7946\"}\n", "", "",
			"storage.sync_interval: not supported in a cluster"},
		{"sync interval with exactly once", "storage: {sync_interval: 30s}\nconnectors:\n  a: {url: \"mqtt://b\", out: [a], exactly_once: true}\n", "", "",
			"connectors.a.exactly_once: not supported with storage.sync_interval"},
		{"unknown section", "limitz: {}\n", "", "", "millrace.yaml:1: limitz: unknown setting; closest match: limits"},
		{"key of another section", "max_packet_size: 1MiB\n", "", "",
			"millrace.yaml:1: max_packet_size: unknown setting; closest match: limits.max_packet_size"},
		{"key of another quota scope", "quotas: {a: {client: {max_connections: 1}}}\n", "", "",
			"quotas.a.client.max_connections: this setting is not valid in this section of the quota; move it to quotas.a.user or quotas.a.tenant or quotas.a.together"},
		{"nothing near", "log:\n  zzzzzzzzzz: 1\n", "", "", "millrace.yaml:2: log.zzzzzzzzzz: unknown setting; valid keys in this section: level, format"},
		{"listener key", "listeners:\n  a:\n    type: mqtt\n    adress: :1\n", "", "",
			"millrace.yaml:4: listeners.a.adress: unknown setting; closest match: address"},
		{"wrong type", "limits:\n  receive_maximum: many\n", "", "",
			`millrace.yaml:2: limits.receive_maximum: "many" is not an integer (accepted: 1 to 65535)`},
		{"quoted number", "limits:\n  receive_maximum: \"5\"\n", "", "",
			`millrace.yaml:2: limits.receive_maximum: wrong type: "5" is a quoted string; remove the quotes (accepted: 1 to 65535)`},
		{"list for a number", "limits:\n  receive_maximum: [1]\n", "", "",
			"millrace.yaml:2: limits.receive_maximum: wrong type; accepted: 1 to 65535"},
		{"text for a list", "listeners:\n  w: {type: ws, allowed_origins: x}\n", "", "",
			"millrace.yaml:2: listeners.w.allowed_origins: wrong type; accepted: list of strings"},
		{"section for a list item", "listeners:\n  w: {type: ws, allowed_origins: [{a: b}]}\n", "", "",
			"millrace.yaml:2: listeners.w.allowed_origins: wrong type; every list item must be a string"},
		{"scalar for a section", "limits: 5\n", "", "", "millrace.yaml:1: limits: expected a section of key: value settings"},
		{"no value", "limits:\n  max_inflight:\n", "", "", "millrace.yaml:2: limits.max_inflight: missing value; accepted: 1 to 65535"},
		{"yes is no bool", "sys:\n  enabled: yes\n", "", "", `millrace.yaml:2: sys.enabled: "yes" is not true or false`},
		{"out of range", "log: {level: info}\nlimits:\n  receive_maximum: 70000\n", "", "",
			"millrace.yaml:3: limits.receive_maximum: 70000 is out of range (accepted: 1 to 65535)"},
		{"size out of range", "limits:\n  max_packet_size: 1GiB\n", "", "",
			"millrace.yaml:2: limits.max_packet_size: 1GiB is out of range (accepted: 128 to 256MiB)"},
		{"size overflow", "limits:\n  max_packet_size: 9999999999TiB\n", "", "", `"9999999999TiB" is not a valid size`},
		{"duration without unit", "limits:\n  connect_timeout: 10\n", "", "", `"10" is not a valid duration; use a number with a unit`},
		{"negative duration", "limits:\n  connect_timeout: -1s\n", "", "", `"-1s" is not a valid duration`},
		{"duration out of range", "limits:\n  connect_timeout: 1h\n", "", "", "1h is out of range (accepted: 100ms to 10m)"},
		{"unknown word", "log:\n  format: jsn\n", "", "", `millrace.yaml:2: log.format: "jsn" is not valid (accepted: text, json); closest match: json`},
		{"twice", "log:\n  level: info\n  level: warn\n", "", "", "millrace.yaml:3: log.level: duplicate key; first set on line 2"},
		{"no YAML", "log:\n  - [\n", "", "", "millrace.yaml:2: invalid YAML: "},
		{"tab", "log:\n\tlevel: info\n", "", "", "millrace.yaml:2: invalid YAML: found character that cannot start any token; indent with spaces"},
		{"tab after a value", "log:\n  level: info\n\tformat: json\n", "", "", "indent with spaces"},
		{"unquoted #", "connectors:\n  a:\n    out: [#]\n", "", "", `put the topic filter in quotes, as in ["#"]`},
		{"unquoted # after an item", "connectors:\n  a:\n    out: [a, #]\n    url: mqtt://b\n", "", "", "put the topic filter in quotes"},
		{"list of listeners", "listeners:\n  - type: mqtt\n", "", "", "millrace.yaml:2: listeners: expected named entries, not a list"},
		{"scalar for listeners", "listeners: 5\n", "", "", "listeners: expected a section"},
		{"two documents", "log: {}\n---\nlog: {}\n", "", "", "found a second YAML document; the file must contain only one"},
		{"listener without type", "listeners:\n  a: {address: ':1'}\n", "", "",
			`millrace.yaml:2: listeners.a.type: missing value (accepted: mqtt, mqtts, ws, wss, unix)`},
		{"TLS without certificate", "listeners:\n  a: {type: mqtts, tls: {key: k}}\n", "", "",
			"millrace.yaml:2: listeners.a.tls.cert: missing value; a TLS listener needs a certificate"},
		{"certificate without TLS", "listeners:\n  a:\n    type: mqtt\n    tls: {cert: c}\n", "", "",
			"millrace.yaml:4: listeners.a.tls: applies only to mqtts and wss listeners, not to mqtt"},
		{"client_auth without authorities", "listeners:\n  a:\n    type: wss\n    tls: {cert: c, key: k, client_auth: require}\n", "", "",
			"millrace.yaml:4: listeners.a.tls.client_ca: missing value"},
		{"authorities that nobody uses", "listeners:\n  a:\n    type: wss\n    tls: {cert: c, key: k, client_ca: x}\n", "", "",
			"listeners.a.tls.client_auth: client_ca has no effect while client_auth is 'none'"},
		{"path without WebSocket", "listeners:\n  a: {type: mqtt, path: /x}\n", "", "", "listeners.a.path: applies only to ws and wss"},
		{"relative path", "listeners:\n  a: {type: ws, path: x}\n", "", "", `listeners.a.path: "x" must begin with /`},
		{"origins without WebSocket", "listeners:\n  a: {type: mqtt, allowed_origins: [x]}\n", "", "", "listeners.a.allowed_origins: applies only to"},
		{"unix without a path", "listeners:\n  a: {type: unix}\n", "", "", "listeners.a.address: missing value; set the path of the Unix socket"},
		{"bad address", "listeners:\n  a: {type: mqtt, address: '1883'}\n", "", "", `listeners.a.address: "1883" is not a valid address`},
		{"bad port", "listeners:\n  a: {type: mqtt, address: ':70000'}\n", "", "", `listeners.a.address: ":70000" is not a valid address`},
		{"one address twice", "listeners:\n  a: {type: mqtt}\n  b: {type: ws, address: ':1883'}\n", "", "",
			"millrace.yaml:3: listeners.b.address: :1883 is already used by listeners.a"},
		{"address of admin", "listeners:\n  a: {type: mqtt, address: '127.0.0.1:18083'}\n", "", "", "is already used by admin"},
		{"every address and one", "listeners:\n  a: {type: mqtt}\n  b: {type: ws, address: '127.0.0.1:1883'}\n", "", "",
			"millrace.yaml:3: listeners.b.address: 127.0.0.1:1883 conflicts with listeners.a, which listens on :1883"},
		{"one and every IPv4 address", "listeners:\n  a: {type: mqtt, address: 'localhost:1'}\n  b: {type: ws, address: '0.0.0.0:1'}\n", "", "",
			"listeners.b.address: 0.0.0.0:1 conflicts with listeners.a, which listens on localhost:1"},
		{"one socket twice", "listeners:\n  a: {type: unix, address: /run/s}\n  b: {type: unix, address: /run//s}\n", "", "",
			"listeners.b.address: /run//s conflicts with listeners.a"},
		{"bad listener name", "listeners:\n  b: {type: mqtt}\n  'A b': {type: mqtt}\n", "", "", "a listener name must be 1 to 64 characters from a-z 0-9 _ -"},
		{"no listener", "listeners: {}\n", "", "", "listeners: no listener is configured"},
		{"unknown variable", "", "MILLRACE_LIMITS__MAX_INFLIGH=1", "",
			"MILLRACE_LIMITS__MAX_INFLIGH: limits.max_infligh: unknown setting; closest match: max_inflight"},
		{"variable out of range", "", "MILLRACE_LIMITS__MAX_INFLIGHT=0", "",
			"MILLRACE_LIMITS__MAX_INFLIGHT: limits.max_inflight: 0 is out of range"},
		{"variable of a section", "", "MILLRACE_LISTENERS__MQTT=x", "", "MILLRACE_LISTENERS__MQTT: listeners.mqtt: this is a section"},
		{"one underscore", "", "MILLRACE_LIMITS_MAX_PACKET_SIZE=1MiB", "",
			"MILLRACE_LIMITS_MAX_PACKET_SIZE: unknown setting; closest match: MILLRACE_LIMITS__MAX_PACKET_SIZE; write two underscores for each dot in limits.max_packet_size"},
		{"one underscore and misspelt", "", "MILLRACE_LIMIT_MAX_PACKETSIZE=1MiB", "", "closest match: MILLRACE_LIMITS__MAX_PACKET_SIZE;"},
		{"no section", "", "MILLRACE_DATA_DIR=x", "", "MILLRACE_DATA_DIR: unknown setting; closest match: MILLRACE_NODE__DATA_DIR;"},
		{"one underscore, listener", "", "MILLRACE_LISTENERS_TLS_ADDRESS=:1", "", "closest match: MILLRACE_LISTENERS__TLS__ADDRESS;"},
		{"one underscore, certificate", "", "MILLRACE_LISTENERS_MY_WSS_TLS_CERT=x", "", "closest match: MILLRACE_LISTENERS__MY_WSS__TLS__CERT;"},
		{"unknown flag key", "", "", "limits.max_inflihgt=1", "--set: limits.max_inflihgt: unknown setting; closest match: max_inflight"},
		{"flag of a listener", "", "", "listeners.mqtt.adress=:1", "--set: listeners.mqtt.adress: unknown setting; closest match: address"},
		{"flag too deep", "", "", "limits.max_inflight.x=1", "unknown setting"},
	} {
		t.Run(c.name, func(t *testing.T) {
			src := Source{File: file(t, c.yaml)}
			if c.env != "" {
				src.Env = []string{c.env}
			}
			if key, value, ok := strings.Cut(c.flag, "="); ok {
				src.Flags = []Flag{{"--set", key, value}}
			}
			_, err := Load(src)
			if err == nil {
				t.Fatal("accepted")
			}
			if got := strings.ReplaceAll(err.Error(), filepath.Dir(src.File)+"/", ""); !strings.Contains(got, c.want) || strings.Count(got, "\n") > 0 {
				t.Errorf("got  %s\nwant %s", got, c.want)
			}
			if one := new(Error); !errors.As(err, &one) {
				t.Errorf("%T is no *Error", err)
			}
		})
	}
}

// MILLRACE_ variables that are not settings do not prevent a node from starting.
func TestUnrelatedVariablesAreIgnored(t *testing.T) {
	_, err := Load(Source{Env: []string{
		// read by the CLI commands
		"MILLRACE_CONFIG=x", "MILLRACE_BROKER=x", "MILLRACE_PASSWORD=x", "MILLRACE_ADMIN_URL=x", "MILLRACE_ADMIN_TOKEN=x",
		"MILLRACE_SERVICE_HOST=10.0.0.1", "MILLRACE_SERVICE_PORT=1883", "MILLRACE_SERVICE_PORT_MQTT=1883", "MILLRACE_PORT=tcp://10.0.0.1:1883",
		// injected by Kubernetes
		"MILLRACE_PORT_1883_TCP=tcp://10.0.0.1:1883", "MILLRACE_PORT_1883_TCP_PROTO=tcp", "MILLRACE_ADMIN_PORT_18083_TCP_ADDR=10.0.0.1",
		"MILLRACE_VERSION=1", "MILLRACE_HOME=/opt", "MILLRACE_IMAGE_TAG=x", "MILLRACE=1", "MILLRACE_=1",
	}})
	if err != nil {
		t.Error(err)
	}
}

// A reload applies the settings that have the reload tag. Every reload reports the remaining
// changes as requiring a restart.
func TestReloaded(t *testing.T) {
	load := func(text string) *Config {
		c, err := Load(Source{File: file(t, text)})
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	old := load("listeners:\n  a: {type: mqtt}\n  b: {type: ws}\n")
	next := load("listeners:\n  a: {type: mqtt, max_connections: 5}\n  c: {type: wss, tls: {cert: c, key: k}}\nlimits:\n  max_inflight: 7\n" +
		"log: {level: debug, format: json}\nqueues:\n  declared:\n    q: {partitions: 2}\n")
	now, taken, restart := old.Reloaded(next)
	if got := strings.Join(taken, " "); got != "limits.max_inflight queues.declared log.level" || now.Limits.MaxInflight != 7 || now.Log.Level != "debug" {
		t.Errorf("taken: %s", got)
	}
	const want = "listeners.a.max_connections listeners.b listeners.c log.format"
	if got := strings.Join(restart, " "); got != want || now.Log.Format != "text" || old.Limits.MaxInflight == 7 {
		t.Errorf("need a restart: %s", got)
	}
	if _, taken, restart = now.Reloaded(next); len(taken) > 0 || strings.Join(restart, " ") != want {
		t.Errorf("the second time: taken %s, need a restart: %s", taken, restart)
	}
}

func TestAllErrorsAtOnceInOrder(t *testing.T) {
	_, err := Load(Source{File: file(t, "limits:\n  max_inflight: 0\n  x: 1\nlog:\n  level: loud\n")})
	if err == nil {
		t.Fatal("accepted")
	}
	lines := strings.Split(err.Error(), "\n")
	if len(lines) != 3 {
		t.Fatalf("%d errors: %v", len(lines), err)
	}
	for i, want := range []string{":2: limits.max_inflight", ":3: limits.x", ":5: log.level"} {
		if !strings.Contains(lines[i], want) {
			t.Errorf("error %d is %q, want %q", i, lines[i], want)
		}
	}
}

// Validate accepts a configuration whose derived settings are empty, and does not modify it.
func TestValidateAcceptsEmptyDerivedSettings(t *testing.T) {
	c := Default()
	c.Listeners = map[string]Listener{"w": {Type: TypeWS}}
	if err := c.Validate(); err != nil {
		t.Error(err)
	}
	if c.Node.Name != "" || c.Listeners["w"].Address != "" {
		t.Error("Validate changed the settings")
	}
	if whole := c.Completed(); whole.Node.Name == "" || whole.Listeners["w"].Address != ":8083" || whole.Listeners["w"].Path != "/mqtt" {
		t.Errorf("%+v", whole)
	}
	c.Limits.MaxInflight = -1
	if c.Validate() == nil {
		t.Error("a value out of range is valid")
	}
}

// The output of WriteYAML loads as the same settings, with and without comments.
func TestWriteYAMLRoundTrips(t *testing.T) {
	c, err := Load(Source{
		Env: []string{"MILLRACE_NODE__NAME=a: 'b' #c"},
		Flags: []Flag{
			{"--set", "listeners.web.type", "ws"}, {"--set", "listeners.web.allowed_origins", "*,https://x"},
			{"--set", "limits.max_keep_alive", "1m30s"}, {"--set", "limits.max_queued_bytes", "1536"},
			{"--set", "mqtt.response_information", "true"},
		},
	})
	if err != nil {
		t.Fatal(err)
	}
	for _, comments := range []bool{false, true} {
		var out bytes.Buffer
		if err := c.WriteYAML(&out, comments); err != nil {
			t.Fatal(err)
		}
		again, err := Load(Source{File: file(t, out.String())})
		if err != nil {
			t.Fatalf("%v in\n%s", err, out.String())
		}
		if !equalValues(reflect.ValueOf(*again), reflect.ValueOf(*c)) {
			t.Errorf("comments %v: read back\n%+v\nwant\n%+v", comments, again, c)
		}
	}
}

// Every setting has a comment that ends with a period, and every numeric setting has a range.
func TestEverySettingIsDocumented(t *testing.T) {
	var walk func(path string, v reflect.Value)
	walk = func(path string, v reflect.Value) {
		for _, f := range fields(v) {
			key := joinKey(path, f.key)
			if f.key == "" || !strings.HasSuffix(f.doc, ".") {
				t.Errorf("%s: documentation %q", key, f.doc)
			}
			switch f.value.Kind() {
			case reflect.Struct:
				walk(key, f.value)
			case reflect.Int, reflect.Int64:
				if f.tag.Get("min") == "" || f.tag.Get("max") == "" {
					t.Errorf("%s has no range", key)
				}
			}
		}
	}
	walk("", reflect.ValueOf(Default()).Elem())
	walk("listeners", reflect.ValueOf(defaultListener(TypeMQTT)))
}

func TestReferenceIsCurrent(t *testing.T) {
	const page = "../../docs/reference/configuration.md"
	var want bytes.Buffer
	if err := WriteReference(&want); err != nil {
		t.Fatal(err)
	}
	if *update {
		if err := os.WriteFile(page, want.Bytes(), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	if !bytes.Equal(got, want.Bytes()) {
		t.Errorf("%s is not current: make docs", page)
	}
}

func TestSizesAndDurations(t *testing.T) {
	for text, want := range map[string]Size{"0": 0, "512": 512, "64KiB": 64 * KiB, "2 MiB": 2 * MiB, "1GB": 1e9, "10B": 10, "1_000": 1000} {
		got, err := ParseSize(text)
		if err != nil || got != want {
			t.Errorf("ParseSize(%q) = %d, %v", text, got, err)
		}
		if again, err := ParseSize(got.String()); err != nil || again != got {
			t.Errorf("%q is printed as %q", text, got)
		}
	}
	for text, want := range map[string]time.Duration{"0": 0, "1d12h": 36 * time.Hour, "7d": 7 * day, "1.5s": 1500 * time.Millisecond} {
		got, err := ParseDuration(text)
		if err != nil || got != want {
			t.Errorf("ParseDuration(%q) = %v, %v", text, got, err)
		}
		if again, err := ParseDuration(FormatDuration(got)); err != nil || again != got {
			t.Errorf("%q is printed as %q", text, FormatDuration(got))
		}
	}
	for _, text := range []string{"", "d", "-1d", "1x", "+1s", "200000d", "106751d24h"} {
		if got, err := ParseDuration(text); err == nil {
			t.Errorf("ParseDuration(%q) = %v", text, got)
		}
	}
}

// No file content causes a panic, or is accepted with an out-of-range value.
func FuzzFile(f *testing.F) {
	f.Add("limits:\n  max_inflight: 5\nlisteners:\n  a: {type: mqtt}\n")
	f.Add("a: &a [*a]\nlimits: *a\n")
	f.Add("listeners: {x: off, y: [1]}\n? [a]\n: b\n")
	f.Fuzz(func(t *testing.T, text string) {
		c := Default()
		ps := newErrorCollector()
		decode(c, "f", []byte(text), ps)
		c.complete()
		c.check(ps)
		if ps.err() == nil && c.Validate() != nil {
			t.Error("accepted, but not valid")
		}
	})
}
