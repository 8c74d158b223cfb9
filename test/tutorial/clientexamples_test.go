package tutorial

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// For each language in docs/get-started/client-examples.md, the subscriber receives the publisher's
// message, and the queue consumer acknowledges the messages that it processes.
func TestClientExamples(t *testing.T) {
	tier.SkipInGate(t, "builds and runs the examples of a guide")
	page, err := os.ReadFile("../../docs/get-started/client-examples.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, language := range []struct{ fence, extension string }{{"python", ".py"}, {"js", ".cjs"}, {"go", ".go"}} {
		t.Run(language.fence, func(t *testing.T) {
			blocks := regexp.MustCompile("(?s)```"+language.fence+"\n(.*?)```").FindAllSubmatch(page, -1)
			if len(blocks) != 3 {
				t.Fatalf("found %d examples, want 3: publish, subscribe and consume", len(blocks))
			}
			interpreter := ""
			switch language.fence {
			case "python":
				interpreter = need.PahoPython(t)
			case "js":
				need.NodeModules(t, "../clients/js")
				interpreter = "node"
			}
			program, err := process.Binary()
			if err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
			defer cancel()
			// With a prefetch of 1 and no lease, a consumer receives its second message only after
			// it has acknowledged the first.
			n := process.New(t, "", "queues.defaults.prefetch=1", "queues.defaults.lease=0")
			n.Start()
			host, port, _ := strings.Cut(n.Addr, ":")
			address := strings.NewReplacer("localhost:1883", n.Addr, `"localhost", port=1883`, `"`+host+`", port=`+port)

			run := func(args ...string) {
				t.Helper()
				if out, err := exampleCommand(ctx, t, args...).CombinedOutput(); err != nil {
					t.Fatalf("%v: %v\n%s", args, err, out)
				}
			}
			// prepare writes an example to a file and returns the command line that runs it.
			prepare := func(name string, code []byte) []string {
				t.Helper()
				path := filepath.Join(t.TempDir(), name)
				if err := os.WriteFile(path+language.extension, []byte(address.Replace(string(code))), 0o600); err != nil {
					t.Fatal(err)
				}
				if interpreter != "" {
					return []string{interpreter, path + language.extension}
				}
				// Imports resolve through our go.mod.
				run("go", "build", "-o", path, path+language.extension)
				return []string{path}
			}
			publish, subscribe, consume := prepare("publish", blocks[0][1]), prepare("subscribe", blocks[1][1]), prepare("consume", blocks[2][1])

			// The retained message shows when the subscription is in place.
			run(program, "pub", "-b", process.URL(n.Addr), "-q", "1", "-r", "sensors/status", "ready")
			expect := startExample(t, exampleCommand(ctx, t, subscribe...))
			expect("sensors/status ready")
			run(publish...)
			expect("sensors/kitchen 21.5")

			run(program, "pub", "-b", process.URL(n.Addr), "$queue/orders", "order 1")
			run(program, "pub", "-b", process.URL(n.Addr), "$queue/orders", "order 2")
			expect = startExample(t, exampleCommand(ctx, t, consume...))
			expect("processed order 1")
			expect("processed order 2")
		})
	}
}

// exampleCommand returns a command that can load the MQTT.js that test/clients installs.
func exampleCommand(ctx context.Context, t *testing.T, args ...string) *exec.Cmd {
	t.Helper()
	modules, err := filepath.Abs("../clients/js/node_modules")
	if err != nil {
		t.Fatal(err)
	}
	c := exec.CommandContext(ctx, args[0], args[1:]...)
	c.Env = append(os.Environ(), "NODE_PATH="+modules)
	return c
}

// startExample starts a program that runs until its context ends. It returns a function that checks
// the next line of the program's output.
func startExample(t *testing.T, c *exec.Cmd) (expect func(line string)) {
	t.Helper()
	c.Stderr = os.Stderr
	out, err := c.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Wait() }) // always an error: the context kills the program
	lines := bufio.NewScanner(out)
	return func(line string) {
		t.Helper()
		if !lines.Scan() || lines.Text() != line {
			t.Fatalf("%v printed %q, want %q", c.Args, lines.Text(), line)
		}
	}
}
