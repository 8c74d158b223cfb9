package proxies

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/test/support/process"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func TestMain(m *testing.M) { process.Main(m) }

// testTimeout is the timeout for expected events.
const testTimeout = time.Minute

// here is the source address of the clients, which differs from that of the proxies.
const here = "127.0.0.9"

// front is a proxy in front of a node.
type front struct {
	tcp, tls, web string // HOST:PORT where clients connect
	admin         string // admin address of the node
}

// files returns the configuration files in docs/high-availability/load-balancers.md, keyed by the
// path in their first line.
func files(t *testing.T) map[string]string {
	t.Helper()
	page, err := os.ReadFile("../../docs/high-availability/load-balancers.md")
	if err != nil {
		t.Fatal(err)
	}
	all := map[string]string{}
	for _, block := range regexp.MustCompile("(?ms)^```\\w+\n# (/etc/\\S+)\n(.*?)^```$").FindAllStringSubmatch(string(page), -1) {
		all[block[1]] = block[2]
	}
	return all
}

// start runs a proxy with the documented configuration files, after applying change to them. FILE
// in the command stands for the first file.
func start(t *testing.T, change *strings.Replacer, settings []string, command string, args ...string) *front {
	t.Helper()
	var program string
	if command == "envoy" { // scripts/deps does not provide it
		program = need.OptionalProgram(t, command)
	} else {
		program = need.Program(t, command)
	}
	dir := t.TempDir()
	p := &front{tcp: wire.FreeAddress(t), tls: wire.FreeAddress(t), web: wire.FreeAddress(t), admin: wire.FreeAddress(t)}
	node, pages := wire.FreeAddress(t), wire.FreeAddress(t)
	process.New(t, "", append(settings, "admin.address="+p.admin, "access.anonymous=true",
		"listeners.proxied.type=mqtt", "listeners.proxied.address="+node, "listeners.proxied.proxy_protocol=true",
		"listeners.web.type=ws", "listeners.web.address="+pages, "listeners.web.forwarded_by=127.0.0.1")...).Start()
	if err := mesh.MakeCertificates(dir, time.Now()); err != nil {
		t.Fatal(err)
	}
	cert, _ := os.ReadFile(filepath.Join(dir, mesh.FileCert))
	key, _ := os.ReadFile(filepath.Join(dir, mesh.FileKey))
	write(t, filepath.Join(dir, "ssl/mqtt.pem"), string(cert)+string(key))
	port := func(address string) string { return address[strings.LastIndex(address, ":")+1:] }
	for name, text := range files(t) {
		for from, to := range map[string]string{
			`10\.0\.0\.1(:|, port_value: )1885`: "127.0.0.1${1}" + port(node), `10\.0\.0\.1(:|, port_value: )8083`: "127.0.0.1${1}" + port(pages),
			`( "?):1883\b|(listen )1883\b`: "${1}${2}" + p.tcp, `( "?):8883\b|(listen )8883\b`: "${1}${2}" + p.tls, `( "?):8080\b|(listen )8080\b`: "${1}${2}" + p.web,
			`port_value: 1883`: "port_value: " + port(p.tcp), `port_value: 8883`: "port_value: " + port(p.tls), `port_value: 8080`: "port_value: " + port(p.web),
			`port 18083`: "port " + port(p.admin), `/etc/(ssl|traefik)/`: dir + "/$1/",
		} {
			text = regexp.MustCompile(from).ReplaceAllString(text, to)
		}
		if command == "nginx" && name == "/etc/nginx/nginx.conf" {
			text = relocateNginx(t, program, text, dir)
		}
		write(t, filepath.Join(dir, strings.TrimPrefix(name, "/etc/")), change.Replace(text))
	}
	for i := range args {
		args[i] = strings.ReplaceAll(args[i], "DIR", dir)
	}
	output, err := os.Create(filepath.Join(dir, "log"))
	if err != nil {
		t.Fatal(err)
	}
	c := exec.Command(program, args...)
	c.Dir, c.Stdout, c.Stderr = dir, output, output
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = c.Process.Signal(syscall.SIGTERM)
		_ = c.Wait()
		if text, _ := os.ReadFile(output.Name()); t.Failed() {
			t.Logf("%s said:\n%s", command, text)
		}
	})
	return p
}

func write(t *testing.T, file, text string) {
	t.Helper()
	err := os.MkdirAll(filepath.Dir(file), 0o755)
	if err == nil {
		err = os.WriteFile(file, []byte(text), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
}

// Clients can connect through each documented proxy, and the node sees their real addresses.
func TestProxies(t *testing.T) {
	for name, args := range map[string][]string{
		"haproxy": {"-db", "-f", "DIR/haproxy/haproxy.cfg"},
		"nginx":   nginxArgs(),
		"traefik": {"--configfile=DIR/traefik/traefik.yaml"},
		"envoy":   {"-c", "DIR/envoy/envoy.yaml"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			p := start(t, strings.NewReplacer(), nil, name, args...)
			for id, url := range map[string]string{"tcp": process.URL(p.tcp), "tls": "mqtts://" + p.tls, "web": "ws://" + p.web + "/mqtt"} {
				c := connect(t, id, url)
				if at := p.where(t, id); !strings.HasPrefix(at, here+":") {
					t.Errorf("%s: the client is at %s, and the node takes it for one at %s", id, here, at)
				}
				_ = c.Close()
			}
		})
	}
}

// connect dials until the proxy is up. Over TLS, it makes the same offer as a device built for AWS.
func connect(t *testing.T, id, url string) *client.Client {
	t.Helper()
	from := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(here)}}
	o := client.Options{URL: url, ClientID: id, CleanStart: true, Timeout: 3 * time.Second, Dial: from.DialContext, TLS: &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"mqtt"}}}
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	for {
		c, err := client.Dial(ctx, o)
		if err == nil {
			return c
		}
		if ctx.Err() != nil {
			t.Fatalf("%s: %v", url, err)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

// where returns the address that the node reports for a client.
func (f *front) where(t *testing.T, id string) string {
	t.Helper()
	answer, err := http.Get("http://" + f.admin + "/api/v1/clients/" + id)
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	var c struct{ Address string }
	if err := json.NewDecoder(answer.Body).Decode(&c); err != nil {
		t.Fatal(err)
	}
	return c.Address
}
