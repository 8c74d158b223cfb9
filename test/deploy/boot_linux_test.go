package deploy

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v4"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// machine is a script that boots a copy of this system on an in-memory disk without a network, and
// runs a script in it as root. Only the basic services are started.
const machine = `set -e
mount -t tmpfs none "$1" || exit 77
mkdir "$1/upper" "$1/work" "$1/root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$1/upper,workdir=$1/work" "$1/root" || exit 77
cp -a "$2/." "$1/root/"
systemd-nspawn -q -D "$1/root" --private-network --register=no --keep-unit --machine="millrace-$$" -b -- --unit=millrace-test.target < /dev/null > "$3/console" 2>&1 || true
test -e "$1/root/srv/said" || exit 77 # nothing boots here
cp "$1/root/srv/said" "$3/said"
`

const (
	testTarget  = "[Unit]\nRequires=basic.target\nWants=millrace-test.service\nAfter=basic.target\nAllowIsolate=yes\n"
	testService = "[Unit]\nAfter=basic.target\n[Service]\nType=oneshot\nEnvironment=HOME=/srv\nWorkingDirectory=/srv\nExecStart=/bin/sh -c 'sh /srv/script > /srv/said 2>&1; systemctl poweroff --force'\n"
)

// install copies the files of the Debian package to their installed paths under root.
func install(t *testing.T, root string) {
	t.Helper()
	text, err := os.ReadFile("../../deploy/debian/nfpm.yaml")
	if err != nil {
		t.Fatal(err)
	}
	var file struct {
		Contents []struct{ Src, Dst string }
		Scripts  struct{ Postinstall string }
	}
	if err := yaml.Unmarshal(text, &file); err != nil {
		t.Fatal(err)
	}
	binary, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	place := func(from, to string) {
		text, err := os.ReadFile(from)
		if err == nil {
			err = os.MkdirAll(filepath.Dir(filepath.Join(root, to)), 0o755)
		}
		if err == nil {
			err = os.WriteFile(filepath.Join(root, to), text, 0o755)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, c := range file.Contents {
		if c.Src == "${BINARY}" {
			place(binary, c.Dst)
		} else if !strings.ContainsAny(c.Src, "*$") { // no documentation, man pages or completions
			place(filepath.Join("../..", c.Src), c.Dst)
		}
	}
	place(filepath.Join("../..", file.Scripts.Postinstall), "/srv/install")
}

// operating returns the commands in the operations guides, adapted to the booted system: commands
// that watch output run for one second, and commands for other hosts or a cluster are omitted.
func operating(t *testing.T) string {
	t.Helper()
	var blocks []byte
	for _, name := range []string{"operations/operating.md", "operations/troubleshooting.md", "operations/backup.md"} {
		page, err := os.ReadFile("../../docs/" + name)
		if err != nil {
			t.Fatal(err)
		}
		for _, m := range regexp.MustCompile("(?ms)^```sh\n(.*?)^```$").FindAllSubmatch(page, -1) {
			blocks = append(blocks, m[1]...)
		}
	}
	var all []string
	for _, m := range regexp.MustCompile(`(?m)^(millrace .*?)(?: +# .*)?$`).FindAllStringSubmatch(string(blocks), -1) {
		c := m[1]
		switch {
		case strings.Contains(c, " ssh "), strings.Contains(c, "http://10."), strings.Contains(c, "cluster"):
			continue
		case strings.HasPrefix(c, "millrace serve"):
			c = "timeout --preserve-status 3 " + c + " --mqtt :1999 --admin off"
		case strings.HasPrefix(c, "millrace top"):
			c += " -o json"
		case strings.Contains(c, " purge "):
			c += " --yes"
		}
		all = append(all, strings.Replace(c, "--for 1m", "--for 1s", 1))
	}
	if len(all) < 14 {
		t.Errorf("only %q", all)
	}
	return strings.Join(all, "\n")
}

// The Debian package works in a booted system: its unit starts, root can use all commands, and a
// reload needs no tool that a minimal system lacks.
func TestPackageInABootedSystem(t *testing.T) {
	tier.SkipInGate(t, "boots a system")
	need.Root(t, "boot a container")
	need.Program(t, "systemd-nspawn")
	need.Program(t, "unshare")
	root, out := t.TempDir(), t.TempDir()
	install(t, root)
	script := `
step() { echo "== $*"; "$@"; echo "== status $?"; }
rm -f /bin/kill /usr/bin/kill
step sh install configure
for i in $(seq 600); do millrace queue list > /dev/null 2>&1 && break; sleep 0.1; done
step systemctl is-active millrace
step millrace queue create orders
step millrace pub '$queue/orders' one
step millrace pub -i sensor-7 -x 1h greetings hello
step millrace queue list
echo sesame | step runuser -u millrace -- millrace user add --stdin anna -c /etc/millrace/millrace.yaml
step millrace user list
step systemctl reload millrace
for i in $(seq 100); do journalctl -u millrace | grep -q 'no settings changed' && break; sleep 0.1; done
journalctl -u millrace --no-pager
`
	for c := range strings.Lines(operating(t) + "\n") {
		script += "step " + c
	}
	for name, text := range map[string]string{
		"srv/script": script, "etc/systemd/system/millrace-test.target": testTarget, "etc/systemd/system/millrace-test.service": testService,
	} {
		path := filepath.Join(root, name)
		if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	c := exec.CommandContext(t.Context(), "unshare", "--mount", "sh", "-c", machine, "sh", t.TempDir(), root, out)
	limit := time.AfterFunc(5*time.Minute, func() { _ = c.Process.Kill() })
	defer limit.Stop()
	text, err := c.CombinedOutput()
	output, _ := os.ReadFile(filepath.Join(out, "said"))
	console, _ := os.ReadFile(filepath.Join(out, "console"))
	if c.ProcessState.ExitCode() == 77 {
		t.Skipf("this machine cannot boot a container:\n%s\n%s", text, console)
	}
	if err != nil {
		t.Fatalf("%v: %s\n%s", err, text, console)
	}
	steps := strings.Split(string(output), "\n== ")
	bad := fmt.Sprint(regexp.MustCompile(`== status (?:[1-9]\d*)`).FindAllString(string(output), -1))
	if strings.Count(string(output), "== status 0") < len(steps)/2-1 || bad != "[]" || !strings.Contains(string(output), "no settings changed") {
		t.Errorf("%s in\n%s", bad, output)
	}
}
