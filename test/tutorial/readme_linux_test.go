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

	"github.com/millrace-mq/millrace/test/scenario"
	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/process"
)

// reader follows README.md and docs/get-started/quickstart.md as a user would: on an isolated
// machine, in one pass, with three terminals. Each section builds on the processes that earlier
// ones left running.
type reader struct {
	*testing.T
	host *scenario.Host
	dir  string
	env  []string

	rest             *shell    // runs commands that exit on their own
	broker, listener *terminal // long-running commands; each runs until it is replaced
	heard            strings.Builder
}

// terminal is a terminal in which a program is running.
type terminal struct {
	cmd  *exec.Cmd
	gone chan struct{} // closed when the program has ended
	mu   sync.Mutex
	out  bytes.Buffer // guarded by mu
}

func (t *terminal) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.out.Write(b)
}

func (t *terminal) text() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.out.String()
}

// begin starts a long-running command and waits until its output contains until.
func (r *reader) begin(command, until string) *terminal {
	r.Helper()
	w := &terminal{gone: make(chan struct{})}
	w.cmd = exec.CommandContext(r.Context(), "bash", "-c", "exec env "+command)
	w.cmd.Dir, w.cmd.Env, w.cmd.Stdout, w.cmd.Stderr = r.dir, append(os.Environ(), r.env...), w, w
	if err := r.host.Do(w.cmd.Start); err != nil {
		r.Fatal(err)
	}
	go func() { // ends with the program
		_ = w.cmd.Wait() // some commands exit with a nonzero status
		close(w.gone)
	}()
	for late := time.After(testTimeout); !regexp.MustCompile(until).MatchString(w.text()); {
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

// end interrupts the program like Ctrl-C and returns its output.
func (t *terminal) end() string {
	if t == nil {
		return ""
	}
	_ = t.cmd.Process.Signal(os.Interrupt)
	<-t.gone
	return packets.ReplaceAllString(t.text(), "")
}

var (
	codeBlock = regexp.MustCompile("(?ms)^```(sh|yaml)\\n(.*?)^```$")
	namedFile = regexp.MustCompile("`([a-z]+\\.yaml)`")
	comment   = regexp.MustCompile(` +# .*`)
	packets   = regexp.MustCompile(`(?m)^\d\d:\d\d:.*\n|^\$SYS.*\n`)
	succeeded = regexp.MustCompile(`(?m)exit status of the command: 0$`)
	// unfinished matches a line that is continued with a backslash.
	unfinished = regexp.MustCompile(`\\\n$`)
)

// commands splits a code block into commands, each with its continuation lines.
func commands(block string) (all []string) {
	whole := ""
	for line := range strings.Lines(block) {
		whole += line
		if unfinished.MatchString(whole) || strings.HasPrefix(whole, "for ") && !strings.HasSuffix(whole, "done\n") {
			continue
		}
		all = append(all, strings.TrimSpace(whole))
		whole = ""
	}
	return all
}

// do runs one command in the appropriate terminal.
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
	// Supply the password that a user would type at the prompt.
	plain = regexp.MustCompile(`^millrace user add`).ReplaceAllString(plain, "echo sesame | millrace user add --stdin")
	plain = regexp.MustCompile(`\$\(pgrep[^)]*\)`).ReplaceAllString(plain, fmt.Sprint(r.broker.cmd.Process.Pid))
	plain = regexp.MustCompile(`^millrace bench fanout`).ReplaceAllString(plain, "millrace bench fanout --duration 1s --warm-up 0s")
	out := strings.Join(r.rest.run(r.T, plain+"\necho exit status of the command: $?"), "\n")
	r.heard.WriteString(out + "\n")
	// Bash reports the end of a background job whenever it notices it, possibly after the status.
	if good := succeeded.MatchString(out); good == fails {
		r.Errorf("%s\nprints\n%s", command, out)
	}
}

func TestReadme(t *testing.T) {
	network, err := scenario.NewNetwork(1)
	if err != nil {
		t.Skipf("cannot create a network namespace (needs root): %v", err)
	}
	defer network.Close()
	need.Program(t, "mosquitto_pub")
	need.Program(t, "curl")
	need.Program(t, "openssl")
	text := ""
	for _, path := range []string{"../../README.md", "../../docs/get-started/quickstart.md"} {
		page, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		text += string(page)
	}
	program, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	r := &reader{T: t, host: network.Host(0), dir: t.TempDir(), env: []string{"PATH=" + filepath.Dir(program) + ":" + os.Getenv("PATH")}}
	r.rest = newShell(t, r.dir, r.env, func(c *exec.Cmd) error { return r.host.Do(c.Start) })
	ran := 0
	for _, at := range codeBlock.FindAllStringSubmatchIndex(text, -1) {
		language, block := text[at[2]:at[3]], text[at[4]:at[5]]
		if language == "yaml" { // append it to the file that the page named last
			names := namedFile.FindAllStringSubmatch(text[:at[0]], -1)
			f, err := os.OpenFile(filepath.Join(r.dir, names[len(names)-1][1]), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
			if err != nil {
				t.Fatal(err)
			}
			fmt.Fprintln(f, block)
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
	if t.Logf("%d commands", ran); ran < 45 || t.Failed() {
		t.Errorf("%d commands, and all that was said:\n%s", ran, r.heard.String())
	}
}
