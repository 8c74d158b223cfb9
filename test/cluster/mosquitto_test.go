package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/migration"
	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// writeMosquittoDB runs Mosquitto with the given options, calls use with its address, stops it,
// and returns the path of its database.
func writeMosquittoDB(t *testing.T, use func(address string), options ...string) string {
	t.Helper()
	dir, address := t.TempDir(), wire.FreeAddress(t)
	_, port, _ := net.SplitHostPort(address)
	conf := writeTempFile(t, fmt.Sprintf("listener %s 127.0.0.1\nallow_anonymous true\nuser root\nset_tcp_nodelay true\npersistence true\npersistence_location %s/\n", port, dir)+strings.Join(options, "\n")+"\n")
	c := exec.Command(need.Program(t, "mosquitto"), "-c", conf)
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	defer c.Process.Kill()
	for ctx := within(t); ; time.Sleep(10 * time.Millisecond) {
		if probe, err := net.Dial("tcp", address); err == nil {
			probe.Close()
			break
		} else if ctx.Err() != nil {
			t.Fatal(err)
		}
	}
	use(address)
	if err := errors.Join(c.Process.Signal(syscall.SIGTERM), c.Wait()); err != nil {
		t.Fatal(err)
	}
	return filepath.Join(dir, "mosquitto.db")
}

func writeTempFile(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// runImport runs `millrace import`, and returns its report and, if it fails, its error output.
func runImport(t *testing.T, admin string, args ...string) (r migration.ImportReport, failure string) {
	t.Helper()
	binary, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	out, err := exec.Command(binary, append([]string{"import", "-a", admin, "-o", "json"}, args...)...).Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		failure = string(exit.Stderr)
	}
	if err := json.Unmarshal(out, &r); err != nil && failure == "" {
		t.Fatalf("%v: %s", err, out)
	}
	return r, failure
}

// wantImport runs an import that must succeed with the given counts of retained messages, sessions,
// subscriptions and queued messages. Each is {imported existing expired invalid}.
func wantImport(t *testing.T, admin, want string, args ...string) migration.ImportReport {
	t.Helper()
	r, failure := runImport(t, admin, args...)
	if got := fmt.Sprint(r.Retained, r.Sessions, r.Subscriptions, r.Messages); failure != "" || got != want {
		t.Fatalf("import %v: %s%s, want %s\n%s", args, failure, got, want, strings.Join(r.Problems, "\n"))
	}
	return r
}

// joinPersistent connects a persistent session, and reports whether it was present. The password
// equals the user, which may be empty.
func joinPersistent(t *testing.T, address string, version byte, id, user string) (*wire.Conn, bool) {
	t.Helper()
	p := wire.Connect{ClientID: id}
	if version == wire.V5 {
		p.Props = []wire.Prop{wire.Num(wire.SessionExpiry, 3600)}
	}
	if user != "" {
		p.Username, p.Password = &user, &user
	}
	c := wire.Dial(t, wire.TCP, address, version, id)
	return c, c.Join(p).Present == 1
}

func mustResume(t *testing.T, address string, version byte, id, user string) *wire.Conn {
	t.Helper()
	c, present := joinPersistent(t, address, version, id, user)
	if !present {
		t.Fatalf("%s has no session", id)
	}
	return c
}

func joinClean(t *testing.T, address, id, user string) *wire.Conn {
	t.Helper()
	p := wire.Connect{ClientID: id, Clean: true}
	if user != "" {
		p.Username, p.Password = &user, &user
	}
	c := wire.Dial(t, wire.TCP, address, wire.V5, id)
	c.Join(p)
	return c
}
