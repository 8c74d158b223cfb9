package clients

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/config"
	mosquittoconf "github.com/millrace-mq/millrace/internal/config/mosquitto"
	"github.com/millrace-mq/millrace/test/support/testcert"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// imported holds Mosquitto configurations from distribution packages and typical user setups.
//   - @1, @2 and so on are ports, followed by the protocol if it is not MQTT over TCP.
//   - DIR is a directory with passwd, acl and a certificate.
//   - A line that starts with ~ is not supported by the installed Mosquitto; a line that starts
//     with ! is its supported equivalent.
//   - The text after --- is a file in DIR/conf.d.
var imported = map[string]string{
	"Debian, with a file in conf.d": `
pid_file DIR/mosquitto.pid
persistence true
persistence_location DIR/
log_dest file DIR/log
include_dir DIR/conf.d
---
listener @1
allow_anonymous false
password_file DIR/passwd`,
	"Debian, as it comes": `
pid_file DIR/mosquitto.pid
persistence true
persistence_location DIR/
log_dest file DIR/log
!port @1
!bind_address 127.0.0.1
!allow_anonymous true`,
	"Home Assistant": `
protocol mqtt
user root
log_dest stdout
log_type error
log_type warning
log_timestamp_format %Y-%m-%d %H:%M:%S
persistence true
persistence_location DIR/
listener @1
protocol mqtt
listener @2ws
protocol websockets
listener @3tls
protocol mqtt
cafile DIR/cert.pem
certfile DIR/cert.pem
keyfile DIR/key.pem
require_certificate false`,
	"the container of 2.1": `
listener @1
allow_anonymous true
~listener 9883
~protocol http_api
~http_dir /usr/share/mosquitto/dashboard`,
	"OpenWrt": `
log_dest syslog
port @1
per_listener_settings false
acl_file DIR/acl
allow_anonymous true
log_type error
max_inflight_messages 20
password_file DIR/passwd
queue_qos0_messages false
persistent_client_expiration 14d
autosave_interval 1800
persistence 1
listener @2ws 127.0.0.1
protocol websockets
max_qos 2`,
	"free on the machine, passwords for others": `
per_listener_settings true
listener @1 127.0.0.1
allow_anonymous true
listener @2
allow_anonymous false
password_file DIR/passwd
acl_file DIR/acl`,
	"everybody but for one port": `
!per_listener_settings true
~allow_anonymous true
~password_file DIR/passwd
~listener @1
~listener_allow_anonymous false
~listener @2
!listener @1
!allow_anonymous false
!password_file DIR/passwd
!listener @2
!allow_anonymous true
!password_file DIR/passwd`,
	"the plugins of 2.1": `
listener @1
allow_anonymous false
~global_plugin /usr/lib/mosquitto_password_file.so
~plugin_opt_password_file DIR/passwd
~plugin /usr/lib/mosquitto_acl_file.so
~plugin_opt_acl_file DIR/acl
!password_file DIR/passwd
!acl_file DIR/acl`,
	"plugins by their names": `
~plugin_load pwfile /usr/lib/mosquitto_password_file.so
~plugin_opt_password_file DIR/passwd
~plugin_load aclfile /usr/lib/mosquitto_acl_file.so
~plugin_opt_acl_file DIR/acl
~listener @1
~listener_allow_anonymous false
~plugin_use pwfile
~plugin_use aclfile
~listener @2 127.0.0.1
~listener_allow_anonymous true
!per_listener_settings true
!listener @1
!allow_anonymous false
!password_file DIR/passwd
!acl_file DIR/acl
!listener @2 127.0.0.1
!allow_anonymous true`,
	"passwords and rules": `
listener @1
listener @2ws
protocol websockets
allow_anonymous true
password_file DIR/passwd
acl_file DIR/acl`,
	"nothing but a port": `
listener @1`,
}

// importTopics returns the topics to probe, including the subtopics that the ACL rules distinguish.
func importTopics() (all []string) {
	for _, first := range []string{"open", "ann", "bob", "c1", "secret", "in", "other"} {
		for _, rest := range []string{"", "/", "/a", "/a/b", "/a/b/c", "/x", "/ann", "/c1/x"} {
			all = append(all, first+rest)
		}
	}
	return all
}

const importRules = `topic readwrite open/#
topic deny open/a/b
topic write in/+
user ann
topic read secret
topic read in/#
topic readwrite ann/#
topic deny ann/x
user bob
topic readwrite other/+/b
pattern readwrite %c/#
pattern read secret/%u
pattern readwrite in/%c/+
`

// listenPort is a listener port in a configuration.
type listenPort struct{ number, transport string }

// conf writes a configuration with newly allocated ports, either for Mosquitto or for the import.
func conf(p *pair, text string, mosquitto bool) (file string, ports []listenPort) {
	p.Helper()
	side, skip, drop := "here", "~", regexp.MustCompile(`(?m)^!.*\n?`)
	if mosquitto {
		side, skip, drop = "there", "!", regexp.MustCompile(`(?m)^~.*\n?`)
	}
	text = strings.ReplaceAll(drop.ReplaceAllString(text, ""), "\n"+skip, "\n")
	text = regexp.MustCompile(`@\d(ws|tls)?`).ReplaceAllStringFunc(text, func(at string) string {
		_, number, _ := net.SplitHostPort(wire.FreeAddress(p))
		ports = append(ports, listenPort{number, cmp.Or(at[2:], wire.TCP)})
		return ports[len(ports)-1].number
	})
	text = strings.ReplaceAll(strings.ReplaceAll(text, "DIR/conf.d", "DIR/"+side+".d"), "DIR", p.dir)
	text, more, _ := strings.Cut(text, "---")
	if err := os.Mkdir(filepath.Join(p.dir, side+".d"), 0o700); err != nil {
		p.Fatal(err)
	}
	p.write(side+".d/local.conf", more)
	return p.write(side+".conf", text), ports
}

// An imported configuration has the same ports as Mosquitto, accepts the same clients on each, and
// grants them the same permissions.
func TestImportedConfigurationsMatchMosquitto(t *testing.T) {
	needMosquitto(t)
	for name, text := range imported {
		t.Run(name, func(t *testing.T) {
			if !strings.HasPrefix(name, "Debian") && name != "passwords and rules" {
				tier.SkipInGate(t, "each configuration takes several seconds")
			}
			t.Parallel()
			p := &pair{T: t, dir: t.TempDir()}
			p.write("passwd", hashed(t))
			p.write("acl", importRules)
			if err := testcert.WriteFiles(testcert.SelfSigned("127.0.0.1"), filepath.Join(p.dir, "cert.pem"), filepath.Join(p.dir, "key.pem")); err != nil {
				t.Fatal(err)
			}
			there, theirs := conf(p, text, true)
			here, ours := conf(p, text, false)
			runMosquitto(p, there, theirs)
			find := runImported(p, here)
			asked := 0
			for i, port := range theirs {
				number := "1883"
				if len(ours) > 0 {
					number = ours[i].number
				}
				want, got := answers(p, port.transport, "127.0.0.1:"+port.number), answers(p, port.transport, find(number))
				for k := range max(len(want), len(got)) {
					if asked++; k >= len(want) || k >= len(got) || want[k] != got[k] {
						t.Errorf("port %d: Mosquitto has %q, the node %q", i+1, want[min(k, len(want)-1)], got[min(k, len(got)-1)])
						break
					}
				}
			}
			if asked < 200 && asked > 12*len(theirs) { // unless every connection was refused
				t.Errorf("%d questions are too few", asked)
			}
		})
	}
}

func runMosquitto(p *pair, file string, ports []listenPort) {
	p.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		p.Fatal(err)
	}
	more := "set_tcp_nodelay true\n" // avoids a 40 ms delay for each response
	if !strings.Contains(string(text), "user root") {
		more += "user root\n" // lets mosquitto read the test directory
	}
	more += "log_dest stderr\nlog_type error\n" // shows the reason if Mosquitto does not start
	// Without socket_domain, Mosquitto 2.0.11 with libwebsockets 4.1.6 passes a malformed IPv6
	// address to bind if a WebSocket listener has an IPv4 address, which can fail.
	text = []byte(more + strings.ReplaceAll(string(text), "\nprotocol websockets", "\nprotocol websockets\nsocket_domain ipv4"))
	c := exec.Command("mosquitto", "-c", p.write("m.conf", string(text)))
	c.Dir = p.dir // mosquitto writes its persistence file here
	var log strings.Builder
	c.Stderr = &log
	if err := c.Start(); err != nil {
		p.Fatal(err)
	}
	running, exited := context.WithCancel(context.Background())
	go func() { // ends with the process
		c.Wait()
		exited()
	}()
	p.Cleanup(func() {
		c.Process.Kill()
		if <-running.Done(); p.Failed() {
			p.Logf("Mosquitto (%v) logged:\n%.3000s", c.ProcessState, log.String())
		}
	})
	for _, port := range ports {
		for deadline := time.Now().Add(testTimeout); ; time.Sleep(10 * time.Millisecond) {
			if c, err := net.Dial("tcp", "127.0.0.1:"+port.number); err == nil {
				c.Close()
				break
			} else if running.Err() != nil || time.Now().After(deadline) {
				p.Fatalf("Mosquitto does not start with\n%s", text)
			}
		}
	}
}

// runImported starts a node with an imported mosquitto.conf. The node listens on ephemeral ports;
// find maps a configured port to the listener's real address.
func runImported(p *pair, file string) (find func(port string) string) {
	p.Helper()
	r, err := mosquittoconf.Convert(file)
	if err != nil {
		p.Fatal(err)
	}
	cfg, err := config.Load(config.Source{File: p.write("millrace.yaml", r.YAML())})
	if err != nil {
		p.Fatalf("%v\n%s", err, r.YAML())
	}
	for name, c := range cfg.Connectors {
		if c.PasswordFile != "" {
			c.PasswordFile = p.write(c.PasswordFile, "secret")
			cfg.Connectors[name] = c
		}
	}
	names := map[string]string{}
	for name, l := range cfg.Listeners {
		_, number := port(l.Address)
		names[number], l.Address = name, "127.0.0.1:0"
		cfg.Listeners[name] = l
	}
	cfg.Admin.Address = ""
	n, err := millrace.Start(p.Context(), cfg, slog.New(slog.DiscardHandler), millrace.InMemory())
	if err != nil {
		p.Fatalf("%v\n%s", err, r.YAML())
	}
	p.Cleanup(func() { n.Stop(context.Background()) })
	return func(port string) string {
		if names[port] == "" {
			p.Fatalf("no listener has port %s:\n%s", port, r.YAML())
		}
		return n.Addr(names[port]).String()
	}
}

// answers returns the responses that various kinds of client receive on a port.
func answers(p *pair, transport, address string) (all []string) {
	p.Helper()
	text := func(s string) *string { return &s }
	for _, version := range []byte{wire.V311, wire.V5} {
		for _, who := range []struct {
			name           string
			user, password *string
		}{
			{"nobody", nil, nil}, {"ann", text("ann"), text("ann")}, {"ann with a wrong password", text("ann"), text("x")},
			{"ann without a password", text("ann"), nil}, {"a stranger", text("eve"), text("eve")}, {"bob", text("bob"), text("bob")},
		} {
			c := wire.Dial(p, transport, address, version, who.name)
			c.Write(wire.Connect{Version: version, ClientID: "c1", Clean: true, Username: who.user, Password: who.password}.Bytes())
			ack := c.Read()
			say := func(format string, a ...any) {
				all = append(all, fmt.Sprintf("version %d, %s: ", version, who.name)+fmt.Sprintf(format, a...))
			}
			if say("let in %v", ack.Code == 0); ack.Code == 0 {
				for _, topic := range importTopics() {
					c.Write(wire.Subscribe(version, c.ID(), []wire.Sub{{Filter: topic}}),
						wire.Publish{Topic: topic, Payload: "x", QoS: 1, ID: c.ID()}.Bytes(version), wire.Pingreq())
					var came []byte
					for !slices.Contains(came, wire.PINGRESP) {
						came = append(came, c.Read().Type)
					}
					say("%s comes back %v", topic, slices.Contains(came, wire.PUBLISH))
				}
			}
			if ack.Code == 0 {
				c.Leave() // the client ID is free once the connection has closed
			}
			c.Close()
		}
	}
	return all
}
