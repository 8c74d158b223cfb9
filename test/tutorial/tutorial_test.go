package tutorial

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func TestMain(m *testing.M) { process.Main(m) }

// step is a command from a documentation page.
type step struct {
	line    int
	command string
	want    []string // expected output lines
}

// steps extracts the commands from the console blocks of a page: each "$ command" line, followed by
// its expected output.
func steps(page string) (all []step) {
	inConsole := false
	for i, line := range strings.Split(page, "\n") {
		command, isCommand := strings.CutPrefix(line, "$ ")
		switch {
		case strings.HasPrefix(line, "```"):
			inConsole = line == "```console"
		case !inConsole:
		case isCommand:
			all = append(all, step{line: i + 1, command: command})
		case len(all) > 0:
			all[len(all)-1].want = append(all[len(all)-1].want, line)
		}
	}
	return all
}

// shell is one bash process that runs all commands of a page.
type shell struct {
	in  io.Writer
	out *bufio.Scanner
}

const end = "-- end of a command"

func newShell(t *testing.T, dir string, env []string, start func(*exec.Cmd) error) *shell {
	t.Helper()
	c := exec.Command("bash")
	c.Dir = dir
	c.Env = append(os.Environ(), env...)
	in, err := c.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	r, w, err := os.Pipe()
	if err != nil {
		t.Fatal(err)
	}
	c.Stdout, c.Stderr = w, w
	if err := start(c); err != nil {
		t.Fatal(err)
	}
	_ = w.Close() // the shell has its own copy of the descriptor
	limit := time.AfterFunc(testTimeout, func() { _ = c.Process.Kill() })
	t.Cleanup(func() {
		// Background jobs must exit before the test removes their directories.
		fmt.Fprintln(in, "kill -9 $(jobs -p) 2>/dev/null; wait")
		_ = in.Close()
		_ = c.Wait() // a page may end with a command that fails
		limit.Stop()
		_ = r.Close()
	})
	return &shell{in, bufio.NewScanner(r)}
}

// testTimeout is the timeout for a page, which normally takes a few seconds.
const testTimeout = 3 * time.Minute

// run returns the combined standard output and standard error of a command.
func (s *shell) run(t *testing.T, command string) (lines []string) {
	t.Helper()
	// Redirect stdin so that the command cannot consume the commands that follow it.
	fmt.Fprintf(s.in, "{ %s\n} </dev/null\necho '%s'\n", command, end)
	for s.out.Scan() {
		if s.out.Text() == end {
			return lines
		}
		lines = append(lines, s.out.Text())
	}
	t.Fatalf("%s: the shell ended, or took more than %v, after\n%s", command, testTimeout, strings.Join(lines, "\n"))
	return nil
}

var (
	moment = regexp.MustCompile(`\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d\.\d{3}Z?`)
	// looks matches read-only commands whose output can lag briefly, for example after an
	// acknowledgement.
	looks = regexp.MustCompile(`^millrace queue (list|show|groups|peek) `)
)

// same reports whether lines match the documented output, ignoring times and column widths.
func same(lines, want []string) bool {
	plain := func(line string) string {
		return strings.Join(strings.Fields(moment.ReplaceAllString(line, "moment")), " ")
	}
	if len(lines) != len(want) {
		return false
	}
	for i, w := range want {
		pattern := strings.ReplaceAll(regexp.QuoteMeta(plain(w)), `\.\.\.`, ".+")
		if !regexp.MustCompile("^" + pattern + "$").MatchString(plain(lines[i])) {
			return false
		}
	}
	return true
}

func TestCommandsOfTheQueuesPage(t *testing.T)  { runPage(t, "messaging/queues.md", 20) }
func TestCommandsOfTheHistoryPage(t *testing.T) { runPage(t, "messaging/history.md", 6) }

func TestCommandsOfTheFleetPage(t *testing.T) { runPage(t, "integrations/fleet-back-end.md", 15) }

func TestCommandsOfTheMessagingPages(t *testing.T) {
	for name, least := range map[string]int{
		"messaging/messaging.md": 4, "messaging/persistent-sessions.md": 3, "messaging/retained-and-wills.md": 7, "messaging/shared-subscriptions.md": 5, "reference/reason-codes.md": 2,
	} {
		t.Run(name, func(t *testing.T) { runPage(t, name, least) })
	}
}

// runPage runs the commands of a page, which must have at least the given number of them.
func runPage(t *testing.T, name string, least int, settings ...string) {
	page, err := os.ReadFile("../../docs/" + name)
	if err != nil {
		t.Fatal(err)
	}
	program, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	n := process.New(t, "", append(settings, "admin.address=127.0.0.1:0")...)
	n.Start()
	address := regexp.MustCompile(`admin +http +(\S+)`).FindStringSubmatch(n.Log())
	if address == nil {
		t.Fatal("the node does not say where its admin listener is")
	}
	s := newShell(t, t.TempDir(), []string{
		"PATH=" + filepath.Dir(program) + ":" + os.Getenv("PATH"), "MILLRACE_BROKER=" + process.URL(n.Addr), "MILLRACE_ADMIN_URL=http://" + address[1],
	}, (*exec.Cmd).Start)
	s.runSteps(t, name, page, least)
}

func (s *shell) runSteps(t *testing.T, name string, page []byte, least int) {
	ran := 0
	for _, st := range steps(string(page)) {
		ran++
		lines := s.run(t, st.command)
		for try := 0; try < 100 && looks.MatchString(st.command+" ") && !same(lines, st.want); try++ {
			time.Sleep(20 * time.Millisecond)
			lines = s.run(t, st.command)
		}
		if !same(lines, st.want) {
			t.Fatalf("docs/%s:%d: %s\nprints\n%s\nand the page has\n%s", name, st.line, st.command, strings.Join(lines, "\n"), strings.Join(st.want, "\n"))
		}
	}
	if ran < least {
		t.Errorf("only %d commands found", ran)
	}
}

func TestCommandsOfTheTenantsPage(t *testing.T) {
	page, err := os.ReadFile("../../docs/security/tenants.md")
	program, buildErr := process.Binary()
	if err != nil || buildErr != nil {
		t.Fatal(err, buildErr)
	}
	dir, mqtt, admin := t.TempDir(), wire.FreeAddress(t), wire.FreeAddress(t)
	for _, file := range regexp.MustCompile("(?s)Save this as `(.+?)`.*?```\\w+\n(.*?)```").FindAllSubmatch(page, -1) {
		if err := os.WriteFile(filepath.Join(dir, string(file[1])), file[2], 0o600); err != nil {
			t.Fatal(err)
		}
	}
	newShell(t, dir, []string{
		"PATH=" + filepath.Dir(program) + ":" + filepath.Dir(need.Program(t, "psql")) + ":" + os.Getenv("PATH"),
		"DATABASE_URL=" + database.StartPostgres(t).URL(), "MILLRACE_BROKER=" + process.URL(mqtt), "MILLRACE_ADMIN_URL=http://" + admin,
		"MILLRACE_LISTENERS__MQTT__ADDRESS=" + mqtt, "MILLRACE_ADMIN__ADDRESS=" + admin,
	}, (*exec.Cmd).Start).runSteps(t, "security/tenants.md", page, 21)
}
