//go:build unix

package connectors

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/target"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// rabbitmq starts RabbitMQ with its MQTT plugin. It returns the address and a function that runs
// rabbitmqctl.
func rabbitmq(t *testing.T) (address string, control func(...string)) {
	t.Helper()
	// Do not use rabbitmq-server from PATH. The Debian package, which the benchmarks install, runs
	// as a separate user.
	program, _ := filepath.Abs("../../bin/conda/bin/rabbitmq-server")
	if _, err := os.Stat(program); err != nil {
		need.Missing(t, "rabbitmq-server is not installed in bin/conda (needs micromamba)")
	}
	dir := t.TempDir()
	address = wire.FreeAddress(t)
	_, links, _ := net.SplitHostPort(wire.FreeAddress(t))
	_, names, _ := net.SplitHostPort(wire.FreeAddress(t))
	for name, text := range map[string]string{
		"rabbitmq.conf":   "listeners.tcp = none\nmqtt.listeners.tcp.1 = " + address + "\nmqtt.allow_anonymous = true\nanonymous_login_user = guest\nanonymous_login_pass = guest\n",
		"enabled_plugins": "[rabbitmq_mqtt].",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	c := exec.Command(program)
	c.Env = append(os.Environ(), "PATH="+filepath.Dir(program)+":"+os.Getenv("PATH"), "HOME="+dir,
		fmt.Sprintf("RABBITMQ_NODENAME=test%s@localhost", links), "RABBITMQ_DIST_PORT="+links, "ERL_EPMD_PORT="+names, "ERL_EPMD_ADDRESS=127.0.0.1",
		"RABBITMQ_CONFIG_FILE="+filepath.Join(dir, "rabbitmq"), "RABBITMQ_ENABLED_PLUGINS_FILE="+filepath.Join(dir, "enabled_plugins"),
		"RABBITMQ_MNESIA_BASE="+filepath.Join(dir, "data"), "RABBITMQ_LOG_BASE="+filepath.Join(dir, "log"))
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // the script starts child processes
	output, err := os.Create(filepath.Join(dir, "output"))
	if err != nil {
		t.Fatal(err)
	}
	defer output.Close()
	c.Stdout, c.Stderr = output, output
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		syscall.Kill(-c.Process.Pid, syscall.SIGKILL)
		c.Wait()
		// Epmd outlives RabbitMQ and can be stopped only once no names are registered.
		for range 100 {
			names := exec.Command(filepath.Join(filepath.Dir(program), "epmd"), "-kill")
			names.Env = c.Env
			if out, _ := names.CombinedOutput(); strings.Contains(string(out), "Killed") {
				break
			}
			time.Sleep(20 * time.Millisecond)
		}
	})
	control = func(args ...string) {
		t.Helper()
		ctl := exec.Command(filepath.Join(filepath.Dir(program), "rabbitmqctl"), args...)
		ctl.Env = c.Env
		if out, err := ctl.CombinedOutput(); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	for end := time.Now().Add(5 * testTimeout); ; time.Sleep(100 * time.Millisecond) {
		if probe, err := net.Dial("tcp", address); err == nil {
			probe.Close()
			return address, control
		} else if time.Now().After(end) {
			text, _ := os.ReadFile(output.Name())
			t.Fatalf("%v; RabbitMQ said:\n%s", err, text)
		}
	}
}

// RabbitMQ treats QoS 2 messages as QoS 1, silently with MQTT 3.1.1. Outbound messages still arrive
// in order, and all inbound messages arrive, through a link that fails repeatedly. RabbitMQ resends
// in-flight messages after newer ones.
func TestRabbitMQ(t *testing.T) {
	tier.SkipInGate(t, "waits for servers, retries or restarts")
	far, control := rabbitmq(t)
	for _, version := range []string{"3.1.1", "5"} {
		t.Run(version, func(t *testing.T) {
			link := newBadLink(t, far)
			// Use separate topics for each MQTT version. RabbitMQ keeps the session of the other
			// version, and its subscription would be mistaken for that of the new connector.
			in, out := "in/"+version[:1], "out/"+version[:1]
			here := target.Start(t, target.Backends()[0], "connectors.far.url="+process.URL(link.Addr().String()), "connectors.far.version="+version,
				"connectors.far.exactly_once=true", "connectors.far.out="+out, "connectors.far.in="+in, "connectors.far.client_id=test"+version)
			there, near := joined(t, far, "there"+version), joined(t, here.TCP, "near")
			there.Subscribe(out, 1)
			near.Subscribe(in, 1)
			// Publish until the connector has subscribed on the remote broker.
			for there.Publish(wire.Publish{Topic: in, Payload: "0", QoS: 1}).Code == 0x10 {
				time.Sleep(10 * time.Millisecond)
			}
			const total = 200
			for i := range total {
				near.Publish(wire.Publish{Topic: out, Payload: strconv.Itoa(i), QoS: 1})
				there.Publish(wire.Publish{Topic: in, Payload: strconv.Itoa(i), QoS: 1})
			}
			link.hold()
			inOrder(t, there, out, 0, total)
			for came := map[string]bool{}; len(came) < total; {
				came[string(near.Message().Payload)] = true
			}
		})
	}
	t.Run("short of memory", func(t *testing.T) { shortOfMemory(t, far, control) })
}

// While RabbitMQ is low on memory, it does not respond to publishers, even to pings. Messages must
// stay queued, and none may be treated as the cause of the failure.
func shortOfMemory(t *testing.T, far string, control func(...string)) {
	here := target.Start(t, target.Backends()[0], "connectors.far.url="+process.URL(far), "connectors.far.timeout=1s", "connectors.far.out=a")
	there, near := joined(t, far, "there"), joined(t, here.TCP, "near")
	there.Subscribe("a", 1)
	near.Publish(wire.Publish{Topic: "a", Payload: "0", QoS: 1})
	there.Deliver("a", "0")
	control("set_vm_memory_high_watermark", "absolute", "1")
	near.Publish(wire.Publish{Topic: "a", Payload: "1", QoS: 1})
	there.Quiet()
	control("set_vm_memory_high_watermark", "0.9")
	for i := 2; i < 10; i++ {
		near.Publish(wire.Publish{Topic: "a", Payload: strconv.Itoa(i), QoS: 1})
	}
	inOrder(t, there, "a", 1, 10)
}
