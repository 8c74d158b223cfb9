package release

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/need"
)

// inside runs a script in a root directory with its own process and network namespaces, in which
// the releases are served at http://127.0.0.1.
const inside = `set -e
ip link set lo up
mount --rbind /dev "$1/dev"
mount -t proc proc "$1/proc"
"$4" httpd -p 127.0.0.1:80 -h "$2"
cd /
exec /usr/bin/env -i HOME=/root PATH=/usr/local/bin:/usr/bin:/bin:/usr/sbin:/sbin "$(command -v chroot)" "$1" /bin/sh -c "$3"
`

// busybox returns the path of a statically linked BusyBox. It ends the test if the machine cannot
// run scripts in a root directory with their own namespaces.
func busybox(t *testing.T) string {
	t.Helper()
	need.Root(t, "create namespaces and change the root directory")
	need.Program(t, "unshare")
	need.Program(t, "chroot")
	need.Program(t, "ip")
	if out, err := exec.Command("unshare", "--mount", "--net", "--pid", "--fork", "true").CombinedOutput(); err != nil {
		t.Skipf("cannot create namespaces: %v: %s", err, out)
	}
	return need.File(t, "/bin/busybox", "/usr/bin/busybox")
}

// in runs a script in a root directory and returns its output and error.
func in(t *testing.T, root, web, script string) (string, error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	c := exec.CommandContext(ctx, "unshare", "--mount", "--net", "--pid", "--fork", "--kill-child", "sh", "-c", inside, "sh", root, web, script, busybox(t))
	output, err := c.CombinedOutput()
	return string(output), err
}

// small creates a root directory with only BusyBox, like a minimal Alpine system. A real Alpine
// image would have to be downloaded, which the tests avoid.
func small(t *testing.T) string {
	t.Helper()
	program, err := os.ReadFile(busybox(t))
	if err != nil {
		t.Fatal(err)
	}
	root := t.TempDir()
	for _, dir := range []string{"bin", "dev", "proc", "root", "tmp"} {
		if err := os.Mkdir(filepath.Join(root, dir), 0o755); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(root, "bin/busybox"), program, 0o755); err != nil {
		t.Fatal(err)
	}
	if output, err := exec.Command("chroot", root, "/bin/busybox", "--install", "-s", "/bin").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, output)
	}
	return root
}

// node is a script with the first steps of a new user: start Millrace, use it and stop it.
const node = `set -e
node() { # starts the program that is installed, runs a command, and stops it
  millrace serve "$@" >> log 2>&1 &
  until grep -q 'msg=ready' log; do kill -0 $! || { cat log; return 1; }; sleep 0.1; done
  work
  kill $! && wait $!
  mv log log.before
}
cd /root
`

// On a minimal system, install.sh installs a binary that can deliver a first message.
func TestInstall(t *testing.T) {
	web, _ := releases(t)
	said, err := in(t, small(t), web, node+`work() {
  millrace pub -r -q 1 greetings/world hello
  millrace sub -n 1 greetings/world
}
wget -qO- http://127.0.0.1/latest/install.sh | sh
node`)
	if err != nil || !strings.Contains(said, "millrace 0.9.0 ") || !strings.HasSuffix(said, "hello\n") {
		t.Errorf("%v: %s", err, said)
	}
}

// If openssl is available, install.sh relies on the signature instead of its built-in checksums.
func TestSignature(t *testing.T) {
	web, _ := releases(t)
	small(t) // called only to check the prerequisites
	need.Program(t, "openssl")
	dir, to := t.TempDir(), t.TempDir()
	if err := os.CopyFS(dir, os.DirFS(web)); err != nil {
		t.Fatal(err)
	}
	const install = "sed -i s/^sums=.*/sums=0/ v0.9.0/install.sh; sh v0.9.0/install.sh --dir "
	said, err := in(t, "/", dir, "cd "+dir+"; "+install+to)
	if err != nil || !strings.Contains(said, "millrace 0.9.0 ") {
		t.Errorf("%v: %s", err, said)
	}
	said, err = in(t, "/", dir, "cd "+dir+"; echo >> v0.9.0/SHA256SUMS; "+install+to)
	if err == nil || !strings.Contains(said, "signature") || strings.Contains(said, "millrace 0.9.0 ") {
		t.Errorf("%v: %s", err, said)
	}
}

// A download that differs from the published file is not installed, and the error describes the
// problem.
func TestAlteredDownloadIsRefused(t *testing.T) {
	web, _ := releases(t)
	system := small(t)
	for name, c := range map[string]struct{ break_, args, want string }{
		"archive":         {`for a in v0.9.0/*.tar.gz; do echo >> $a; done`, "", "checksum mismatch for"},
		"checksums":       {`sed -i s/^./0/ v0.9.0/SHA256SUMS`, "", "does not match the checksum in this script"},
		"another version": {`cp -r v0.9.0 v0.9.1; echo >> v0.9.1/SHA256SUMS`, "--version 0.9.1", "install openssl"},
		"no version":      {"", "--version 9.9.9", "check that version 9.9.9 exists"},
		"no folder":       {"", "--dir /proc", "cannot write to /proc"},
		"option":          {"", "--dri /tmp", "unknown option --dri"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			if err := os.CopyFS(dir, os.DirFS(web)); err != nil {
				t.Fatal(err)
			}
			damage := exec.Command("sh", "-c", c.break_)
			damage.Dir = dir
			if err := damage.Run(); err != nil {
				t.Fatal(err)
			}
			said, err := in(t, system, dir, "wget -qO- http://127.0.0.1/v0.9.0/install.sh | sh -s -- "+c.args+`; s=$?; ls -A /usr/local/bin; exit $s`)
			if err == nil || !strings.Contains(said, c.want) || strings.Contains(said, "\nmillrace") {
				t.Errorf("%v: %s", err, said)
			}
		})
	}
}

// apt installs the package from a release directory with the key in that directory, and with no
// other key.
func TestRepository(t *testing.T) {
	web, _ := releases(t)
	small(t) // called only to check the prerequisites
	others := need.File(t, "/usr/share/keyrings/debian-archive-keyring.gpg")
	need.Program(t, "apt-get")
	const script = `set -e; cd "$DIR"; mkdir -p lists/partial archives/partial parts; touch status
echo "deb [signed-by=$KEY] http://127.0.0.1/latest ./" > sources.list
own="-o APT::Sandbox::User=root -o Dir::Etc::SourceList=$DIR/sources.list -o Dir::Etc::SourceParts=$DIR/parts -o Dir::State=$DIR -o Dir::State::Status=$DIR/status -o Dir::Cache=$DIR"
apt-get $own update
apt-get $own download millrace
dpkg-deb -f millrace_*.deb Version`
	for key, good := range map[string]bool{web + "/v0.9.0/millrace.asc": true, others: false} {
		said, err := in(t, "/", web, "DIR="+t.TempDir()+"; KEY="+key+"; "+script)
		if (err == nil) != good || strings.HasSuffix(said, "0.9.0\n") != good {
			t.Errorf("with %s: %v: %s", key, err, said)
		}
	}
}
