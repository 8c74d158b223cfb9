package tutorial

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/process"
	"github.com/millrace-mq/millrace/test/scenario"
)

// reader goes through README.md as people do: on a machine of its own, in one go, with three
// terminals, and each section finds what those before have left running.
type reader struct {
	*testing.T
	host *scenario.Host
	dir  string
	env  []string

	rest             *shell    // the terminal for what ends by itself
	broker, listener *terminal // those in which something runs until the next takes its place
	heard            strings.Builder
}

// terminal is one in which a program runs.
type terminal struct {
	cmd  *exec.Cmd
	gone chan struct{} // closed when the program has ended
	mu   sync.Mutex
	out  bytes.Buffer // guarded by mu
}

func (w *terminal) Write(b []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.out.Write(b)
}

func (w *terminal) text() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.out.String()
}

// begin runs a program until it is ended, and waits until it says something.
func (r *reader) begin(command, until string) *terminal {
	r.Helper()
	w := &terminal{gone: make(chan struct{})}
	w.cmd = exec.CommandContext(r.Context(), "bash", "-c", "exec env "+command)
	w.cmd.Dir, w.cmd.Env, w.cmd.Stdout, w.cmd.Stderr = r.dir, append(os.Environ(), r.env...), w, w
	if err := r.host.Do(w.cmd.Start); err != nil {
		r.Fatal(err)
	}
	go func() { // ends with the program
		_ = w.cmd.Wait() // some end with a status of their own
		close(w.gone)
	}()
	for late := time.After(patience); !regexp.MustCompile(until).MatchString(w.text()); {
		select {
		case <-time.After(10 * time.Millisecond):
			continue
		case <-late:
		case <-w.gone:
		}
		r.Fatalf("%s: never says %q, but\n%s", command, until, w.text())
	}
	return w
}

// end is Ctrl-C, and gives what the program has printed.
func (w *terminal) end() string {
	if w == nil {
		return ""
	}
	_ = w.cmd.Process.Signal(os.Interrupt)
	<-w.gone
	return packets.ReplaceAllString(w.text(), "")
}

var (
	codeBlock = regexp.MustCompile(`(?m)^\n(?:    .*\n)+`)
	settings  = regexp.MustCompile(`^ *(?:[a-z]+:|- ).*`)
	namedFile = regexp.MustCompile("`([a-z]+\\.yaml)`")
	comment   = regexp.MustCompile(` +# .*`)
	packets   = regexp.MustCompile(`(?m)^\d\d:\d\d:.*\n|^\$SYS.*\n`)
	// what belongs to a command that began on a line before
	unfinished = regexp.MustCompile(`\\\n$`)
)

// commands takes a block apart into commands, each with all of its lines.
func commands(block string) (all []string) {
	whole := ""
	for line := range strings.Lines(block) {
		whole += strings.TrimPrefix(line, "    ")
		if unfinished.MatchString(whole) || strings.HasPrefix(whole, "for ") && !strings.HasSuffix(whole, "done\n") {
			continue
		}
		all = append(all, strings.TrimSpace(whole))
		whole = ""
	}
	return all
}

// do runs one command in the terminal that it is for.
func (r *reader) do(command string) {
	r.Helper()
	command = strings.ReplaceAll(command, "bin/millrace ", "millrace ")
	fails := strings.Contains(command, "# not authorized")
	plain := strings.TrimSpace(comment.ReplaceAllString(command, ""))
	switch {
	case plain == "make test", plain == "make demo", strings.HasPrefix(plain, "go "):
		return
	case plain == "make run":
		plain = "millrace serve"
	}
	words := " " + plain + " "
	switch program := regexp.MustCompile(`^(?:[A-Z_]+=\S+ )*millrace (\w+)`).FindStringSubmatch(plain); {
	case program != nil && program[1] == "serve":
		r.broker.end()
		r.broker = r.begin(plain, `ready|admin +http`)
		return
	case program != nil && (program[1] == "top" || program[1] == "trace"), program != nil && program[1] == "sub" && !strings.Contains(words, " -n "):
		r.heard.WriteString(r.listener.end())
		if until := "SUBACK"; program[1] == "sub" {
			r.listener = r.begin(plain+" -d", until)
		} else {
			r.listener = r.begin("timeout 1 "+plain+" </dev/null", "")
		}
		return
	}
	// what a person types when asked
	plain = regexp.MustCompile(`^millrace user add`).ReplaceAllString(plain, "echo sesame | millrace user add --stdin")
	plain = regexp.MustCompile(`\$\(pgrep[^)]*\)`).ReplaceAllString(plain, fmt.Sprint(r.broker.cmd.Process.Pid))
	plain = regexp.MustCompile(`^millrace bench fanout`).ReplaceAllString(plain, "millrace bench fanout --duration 1s --warm-up 0s")
	out := strings.Join(r.rest.run(r.T, plain+"\necho status $?"), "\n")
	r.heard.WriteString(out + "\n")
	if good := strings.HasSuffix(out, "status 0"); good == fails {
		r.Errorf("%s\nprints\n%s", command, out)
	}
}

func TestReadme(t *testing.T) {
	if testing.Short() {
		t.Skip("runs nodes in processes of their own")
	}
	network, err := scenario.NewNetwork(1)
	if err != nil {
		t.Skipf("this test needs a host of its own, which root can make: %v", err)
	}
	defer network.Close()
	page, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	program, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	r := &reader{T: t, host: network.Host(0), dir: t.TempDir(), env: []string{"PATH=" + filepath.Dir(program) + ":" + os.Getenv("PATH")}}
	r.rest = newShell(t, r.dir, r.env, func(c *exec.Cmd) error { return r.host.Do(c.Start) })
	ran, text := 0, string(page)
	for _, at := range codeBlock.FindAllStringIndex(text, -1) {
		block := strings.TrimPrefix(text[at[0]:at[1]], "\n")
		if settings.MatchString(block) {
			names := namedFile.FindAllStringSubmatch(text[:at[0]], -1)
			f, err := os.OpenFile(filepath.Join(r.dir, names[len(names)-1][1]), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
			if err != nil {
				t.Fatal(err)
			}
			fmt.Fprintln(f, regexp.MustCompile(`(?m)^    `).ReplaceAllString(block, ""))
			f.Close()
			continue
		}
		for _, c := range commands(block) {
			if c != "" {
				ran++
				r.do(c)
			}
		}
	}
	r.heard.WriteString(r.listener.end())
	r.broker.end()
	for _, want := range []string{"greetings/world hello\n", "hello over TLS", "order 1", "hello ben", "greetings/world  hello\n", "\non\n"} {
		if !strings.Contains(r.heard.String(), want) {
			t.Errorf("nobody has seen %q", want)
		}
	}
	if t.Logf("%d commands", ran); ran < 35 || t.Failed() {
		t.Errorf("%d commands, and all that was said:\n%s", ran, r.heard.String())
	}
}
