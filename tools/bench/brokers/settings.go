package brokers

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/test/support/testcert"
)

func floor(h *Builder, _ string, port int) (*exec.Cmd, error) {
	return exec.Command(filepath.Join(h.dir, "floor"), "-listen", fmt.Sprintf("127.0.0.1:%d", port)), nil
}

func millrace(h *Builder, dir string, port int) (*exec.Cmd, error) {
	args := []string{"serve", "--mqtt", fmt.Sprintf("127.0.0.1:%d", port), "--admin", "off", "--data", filepath.Join(dir, "data")}
	c := exec.Command(h.program(), append(args, h.Args...)...)
	c.Dir = dir
	return c, nil
}

// program returns the path of the Millrace binary.
func (b *Builder) program() string {
	if b.Binary != "" {
		return b.Binary
	}
	return filepath.Join(b.dir, "millrace")
}

// secureMillrace returns the command for Millrace with additional TLS and WebSocket listeners. It
// stores their addresses in the map under "tls" and "ws".
func secureMillrace(h *Builder, dir string, port int, others map[string]string) (*exec.Cmd, error) {
	if err := testcert.WriteFiles(testcert.SelfSigned("127.0.0.1"), filepath.Join(dir, "cert.pem"), filepath.Join(dir, "key.pem")); err != nil {
		return nil, err
	}
	for _, kind := range []string{"tls", "ws"} {
		p, err := freePort()
		if err != nil {
			return nil, err
		}
		others[kind] = fmt.Sprintf("127.0.0.1:%d", p)
	}
	conf := fmt.Sprintf(`listeners:
  mqtt:
    type: mqtt
    address: 127.0.0.1:%d
  tls:
    type: mqtts
    address: %s
    tls:
      cert: cert.pem
      key: key.pem
  ws:
    type: ws
    address: %s
`, port, others["tls"], others["ws"])
	if err := os.WriteFile(filepath.Join(dir, "millrace.yaml"), []byte(conf), 0o644); err != nil {
		return nil, err
	}
	c, err := millrace(h, dir, port)
	if err == nil {
		c.Args = append(c.Args, "-c", "millrace.yaml")
	}
	return c, err
}

// mosquitto returns the command for Mosquitto. Persistence is off, because Mosquitto is faster
// without it. The setting "user root" has an effect only if root starts Mosquitto. It keeps
// Mosquitto from switching to another user, who could not read its files.
func mosquitto(h *Builder, dir string, port int) (*exec.Cmd, error) {
	conf := fmt.Sprintf(`listener %d 127.0.0.1
allow_anonymous true
set_tcp_nodelay true
max_queued_messages 0
max_inflight_messages 0
persistence false
sys_interval 0
log_type none
user root
%s`, port, h.lines)
	file := filepath.Join(dir, "mosquitto.conf")
	if err := os.WriteFile(file, []byte(conf), 0o644); err != nil {
		return nil, err
	}
	return exec.Command(sbin("mosquitto"), "-c", file), nil
}

func nats(h *Builder, dir string, port int) (*exec.Cmd, error) {
	return exec.Command(filepath.Join(h.dir, "nats"), "-port", strconv.Itoa(port), "-data", filepath.Join(dir, "data")), nil
}

// jetstream returns the command for a NATS server that syncs each message before acknowledging it.
// MQTT is disabled.
func jetstream(h *Builder, dir string, port int) (*exec.Cmd, error) {
	return exec.Command(filepath.Join(h.dir, "jetstream"), "-port", "0", "-client", strconv.Itoa(port), "-sync", "-data", filepath.Join(dir, "data")), nil
}

func mochi(h *Builder, _ string, port int) (*exec.Cmd, error) {
	return exec.Command(filepath.Join(h.dir, "mochi"), "-listen", fmt.Sprintf("127.0.0.1:%d", port)), nil
}

// rabbitmq returns the command for RabbitMQ with only an MQTT listener.
func rabbitmq(h *Builder, dir string, port int) (*exec.Cmd, error) {
	return erlang(h, dir, port, "[rabbitmq_mqtt].", fmt.Sprintf(`listeners.tcp = none
mqtt.listeners.tcp.1 = 127.0.0.1:%d
mqtt.allow_anonymous = true
mqtt.prefetch = 65535
mqtt.tcp_listen_options.nodelay = true
mqtt.tcp_listen_options.backlog = 4096
`, port))
}

// quorum returns the command for RabbitMQ with only an AMQP listener. It is used to benchmark
// quorum queues, which sync messages before confirming them.
func quorum(h *Builder, dir string, port int) (*exec.Cmd, error) {
	return erlang(h, dir, port, "[].", fmt.Sprintf(`listeners.tcp.1 = 127.0.0.1:%d
tcp_listen_options.nodelay = true
tcp_listen_options.backlog = 4096
`, port))
}

// erlang returns the command for a RabbitMQ node that stores all its files in dir. The node listens
// for other Erlang nodes on a free loopback port.
func erlang(h *Builder, dir string, port int, plugins, listeners string) (*exec.Cmd, error) {
	dist, err := freePort()
	if err != nil {
		return nil, err
	}
	conf := listeners + `loopback_users = none
vm_memory_high_watermark.relative = 0.6
log.file = false
log.console = false
`
	for name, text := range map[string]string{"rabbitmq.conf": conf, "enabled_plugins": plugins} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o644); err != nil {
			return nil, err
		}
	}
	c := exec.Command(h.rabbitmqProgram("rabbitmq-server"))
	in := func(name string) string { return filepath.Join(dir, name) }
	c.Env = append(os.Environ(),
		"PATH="+filepath.Dir(c.Path)+":"+os.Getenv("PATH"),
		"HOME="+dir, "ERL_EPMD_ADDRESS=127.0.0.1", "RABBITMQ_NODENAME="+erlangName(port), "RABBITMQ_DIST_PORT="+strconv.Itoa(dist),
		"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=-kernel inet_dist_use_interface {127,0,0,1}",
		"RABBITMQ_CONFIG_FILE="+in("rabbitmq"), "RABBITMQ_ENABLED_PLUGINS_FILE="+in("enabled_plugins"),
		"RABBITMQ_MNESIA_BASE="+in("mnesia"), "RABBITMQ_LOG_BASE="+in("logs"), "RABBITMQ_PID_FILE="+in(pidFile),
		"RABBITMQ_GENERATED_CONFIG_DIR="+in("generated"),
	)
	return c, nil
}

// rabbitmqProgram returns the path of a RabbitMQ or Erlang executable. It prefers the conda-forge
// build, because Debian 12 ships RabbitMQ 3.10, and versions before 3.12 proxy MQTT through AMQP.
func (b *Builder) rabbitmqProgram(name string) string {
	for _, dir := range []string{filepath.Join(b.root, "bin/conda/bin"), "/usr/lib/rabbitmq/bin"} {
		if exe, err := exec.LookPath(filepath.Join(dir, name)); err == nil {
			return exe
		}
	}
	return name
}

// rabbitmqVersion returns the version of the RabbitMQ installation that rabbitmqProgram selects.
func rabbitmqVersion(h *Builder) string {
	records, _ := filepath.Glob(filepath.Join(h.root, "bin/conda/conda-meta/rabbitmq-server-*.json"))
	if len(records) == 0 {
		return debianVersion("rabbitmq-server")(h)
	}
	return strings.Split(filepath.Base(records[0]), "-")[2] // rabbitmq-server-VERSION-BUILD
}

// erlangName returns the Erlang node name of the RabbitMQ node with the given client port.
func erlangName(port int) string { return "peer" + strconv.Itoa(port) + "@localhost" }

// pidFile is the name of the file to which RabbitMQ writes its process ID.
const pidFile = "pid"

// rabbitmqPID returns the process ID of the Erlang VM that RabbitMQ's wrapper scripts started. It
// waits up to five seconds for the PID file.
func rabbitmqPID(r *Process) (int, error) {
	var err error
	for range 100 {
		var b []byte
		b, err = os.ReadFile(filepath.Join(r.dir, pidFile))
		if err == nil && len(b) > 0 {
			return strconv.Atoi(strings.TrimSpace(string(b)))
		}
		time.Sleep(50 * time.Millisecond)
	}
	return 0, err
}

// stopEpmd stops epmd, the name server that the first Erlang VM starts. epmd ignores the request
// while another VM is still registered.
func stopEpmd(h *Builder) {
	_ = exec.Command(h.rabbitmqProgram("epmd"), "-kill").Run()
}

// sbin looks up an executable in PATH and falls back to /usr/sbin, which is not in a regular user's
// PATH on Debian.
func sbin(name string) string {
	if exe, err := exec.LookPath(name); err == nil {
		return exe
	}
	return "/usr/sbin/" + name
}

// treeVersion returns the version of the working tree, from git describe.
func treeVersion(h *Builder) string {
	c := exec.Command("git", "describe", "--always", "--dirty", "--tags")
	c.Dir = h.root
	out, err := c.Output()
	if err != nil {
		return "unknown"
	}
	return strings.TrimSpace(string(out))
}

// millraceVersion returns the version of the Millrace binary under test, which may differ from that
// of the working tree.
func millraceVersion(h *Builder) string {
	if h.Binary == "" {
		return treeVersion(h)
	}
	out, _ := exec.Command(h.Binary, "version").Output() // prints "millrace VERSION ..."
	if words := strings.Fields(string(out)); len(words) > 1 {
		return words[1]
	}
	return "unknown"
}

// mosquittoVersion returns the version of the Mosquitto in PATH, which may be unpacked under bin
// instead of installed.
func mosquittoVersion(*Builder) string {
	out, _ := exec.Command(sbin("mosquitto"), "-h").Output() // "mosquitto version X ..."
	if words := strings.Fields(string(out)); len(words) > 2 {
		return words[2]
	}
	return "not installed"
}

// debianVersion returns a function that looks up the installed version of a Debian package.
func debianVersion(name string) func(*Builder) string {
	return func(*Builder) string {
		out, err := exec.Command("dpkg-query", "-W", "-f", "${Version}", name).Output()
		if err != nil {
			return "not installed"
		}
		return string(out)
	}
}

// moduleVersion returns a function that looks up a dependency's version in the go.mod files of the
// nats and mochi directories.
func moduleVersion(path string) func(*Builder) string {
	return func(h *Builder) string {
		for _, dir := range []string{"nats", "mochi"} {
			b, err := os.ReadFile(filepath.Join(h.root, "tools", "bench", "brokers", dir, "go.mod"))
			if err != nil {
				continue
			}
			for line := range strings.Lines(string(b)) {
				if _, version, ok := strings.Cut(line, path+" "); ok {
					return strings.TrimSpace(version)
				}
			}
		}
		return "unknown"
	}
}
