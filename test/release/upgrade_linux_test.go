package release

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/support/need"
)

// before builds the binary of an earlier commit into a directory.
func before(t *testing.T, commit, to string) {
	t.Helper()
	sources := t.TempDir()
	script := "git archive " + commit + " | tar -x -C " + sources + " && cd " + sources + " && go build -trimpath -buildvcs=false -o " + to + "/before ./cmd/millrace"
	c := exec.Command("sh", "-c", script)
	c.Dir = tree
	c.Env = append(os.Environ(), "CGO_ENABLED=0")
	if output, err := c.CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
}

// A node is upgraded from an earlier build to this release and the next, and then rolled back
// through both. Each version finds the messages of the previous ones. A build that cannot read a
// newer data directory reports that, and continues from its own backup.
func TestUpgrade(t *testing.T) {
	if *old == "" {
		t.Skip("make release-test runs this test")
	}
	web, key := releases(t)
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(web)); err != nil {
		t.Fatal(err)
	}
	if err := build(tree, dir, "0.9.1", key); err != nil {
		t.Fatal(err)
	}
	before(t, *old, dir)
	system := small(t)
	said, err := in(t, system, dir, node+`
before() { wget -qO millrace http://127.0.0.1/before; chmod +x millrace; mkdir -p /usr/local/bin; mv millrace /usr/local/bin; echo before; }
release() { wget -qO- http://127.0.0.1/$1/install.sh | sh; }
look() {
  millrace sub -n 1 greetings/world
  millrace queue peek orders
}
before
work() {
  millrace pub -r -q 1 greetings/world hello
  millrace queue create orders
  millrace pub -q 1 '$queue/orders' 'order 1'
  millrace backup -f saved > /dev/null
}
node
work() { look; millrace pub -q 1 '$queue/orders' "order $n"; }
n=2; release v0.9.0; node
n=3; release v0.9.1; node
n=4; release v0.9.0; node
before
work() { look; }
if (node) > said 2>&1; then cat said; else
  grep -oE 'use the (millrace|version) that wrote it' said
  rm -f log
  millrace restore saved --data restored > /dev/null
  node --data restored
fi
echo the end`)
	story := regexp.MustCompile(`(?s)^before.*0\.9\.0 .*hello.*order 1.*0\.9\.1 .*hello.*order 1.*order 2.*0\.9\.0 .*hello.*order 3.*before.*hello.*order 1.*the end\n$`)
	if t.Logf("%s", said); err != nil || !story.MatchString(said) {
		t.Errorf("%v", err)
	}
}

// A minimal Debian system, without curl or openssl, installs the binary with install.sh and then
// the package with apt.
func TestDebian(t *testing.T) {
	if *old == "" {
		t.Skip("make release-test runs this test")
	}
	need.Root(t, "create a Debian system")
	need.OptionalProgram(t, "debootstrap")
	web, _ := releases(t)
	root := filepath.Join(t.TempDir(), "debian")
	if output, err := exec.Command("debootstrap", "--variant=minbase", "bookworm", root).CombinedOutput(); err != nil {
		t.Skipf("no Debian can be had: %v\n%.2000s", err, output)
	}
	said, err := in(t, root, web, node+debian)
	if t.Logf("%s", said); err != nil || strings.Count(said, "\nhello\n") != 2 || !strings.Contains(said, "\n/usr/bin/millrace\n") {
		t.Errorf("%v", err)
	}
}

const debian = `
work() {
  millrace pub -r -q 1 greetings/world hello
  millrace sub -n 1 greetings/world
}
/usr/lib/apt/apt-helper -qq download-file http://127.0.0.1/latest/install.sh install.sh
sh install.sh
node
rm /usr/local/bin/millrace
/usr/lib/apt/apt-helper -qq download-file http://127.0.0.1/latest/millrace.asc /etc/apt/keyrings/millrace.asc
echo 'deb [signed-by=/etc/apt/keyrings/millrace.asc] http://127.0.0.1/latest ./' > /etc/apt/sources.list
apt-get -q update
apt-get -q install -y --no-install-recommends millrace
hash -r
command -v millrace
node`
