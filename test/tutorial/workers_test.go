package tutorial

import (
	"bufio"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// The example workers in docs/messaging/queues.md process their messages, survive an unreadable
// order, and exit cleanly.
func TestWorkersOfTheQueuesPage(t *testing.T) {
	tier.SkipInGate(t, "builds and runs the examples of a guide")
	page, err := os.ReadFile("../../docs/messaging/queues.md")
	if err != nil {
		t.Fatal(err)
	}
	program, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	// The client tests install MQTT.js in this directory.
	modules, err := filepath.Abs("../clients/js/node_modules")
	if err != nil {
		t.Fatal(err)
	}
	for _, w := range []struct{ language, name string }{{"python", "worker.py"}, {"js", "worker.cjs"}} {
		t.Run(w.language, func(t *testing.T) {
			interpreter := "node"
			if w.language == "python" {
				interpreter = need.PahoPython(t)
			} else {
				need.NodeModules(t, "../clients/js")
			}
			code := regexp.MustCompile("(?s)```" + w.language + "\n(.*?)```").FindSubmatch(page)
			if code == nil {
				t.Fatal("the page has no such worker")
			}
			n := process.New(t, "", "queues.defaults.max_deliveries=2", "queues.defaults.backoff=10ms")
			n.Start()
			host, port, _ := strings.Cut(n.Addr, ":")
			text := strings.NewReplacer(`"localhost", 1883`, `"`+host+`", `+port, "localhost:1883", n.Addr).Replace(string(code[1]))
			file := filepath.Join(t.TempDir(), w.name)
			if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
				t.Fatal(err)
			}
			millrace := func(args ...string) string {
				out, err := exec.Command(program, append(args, "-b", process.URL(n.Addr), "--timeout", "30s")...).Output()
				if err != nil {
					t.Fatalf("millrace %v: %v", args, err)
				}
				return string(out)
			}
			for _, order := range []string{`{"id":1}`, "no order", `{"id":2}`} {
				millrace("pub", "$queue/orders", order)
			}
			worker := exec.Command(interpreter, file)
			worker.Env = append(os.Environ(), "NODE_PATH="+modules)
			worker.Stderr = os.Stderr
			out, err := worker.StdoutPipe()
			if err != nil {
				t.Fatal(err)
			}
			if err := worker.Start(); err != nil {
				t.Fatal(err)
			}
			limit := time.AfterFunc(testTimeout, func() { _ = worker.Process.Kill() })
			defer limit.Stop()
			lines := bufio.NewScanner(out)
			done := ""
			for !strings.Contains(done, "order 2\n") && lines.Scan() {
				done += lines.Text() + "\n"
			}
			if done != "order 1\norder 2\n" {
				t.Errorf("done: %q", done)
			}
			if letter := millrace("sub", "-n", "1", "$queue/orders.dlq"); letter != "no order\n" {
				t.Errorf("dead letter: %q", letter)
			}
			_ = worker.Process.Signal(syscall.SIGTERM)
			if err := worker.Wait(); err != nil {
				t.Errorf("the worker ended with %v", err)
			}
		})
	}
}
