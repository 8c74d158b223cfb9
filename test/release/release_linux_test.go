package release

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"sync"
	"testing"

	"github.com/millrace-mq/millrace/test/support/tier"
)

const tree = "../.."

// old is the commit to upgrade from. Setting it also enables the tests that take several minutes.
var old = flag.String("old", "", "commit to upgrade from and roll back to")

// made caches a release of this tree, which the first test that needs it builds.
var made struct {
	once sync.Once
	dir  string // directory that contains release v0.9.0
	key  string
	err  error
}

func TestMain(m *testing.M) {
	code := m.Run()
	if made.dir != "" {
		_ = os.RemoveAll(made.dir) // a leftover temporary directory is harmless
	}
	os.Exit(code)
}

// releases returns a directory with release 0.9.0 of this tree, and the key that signed it. The
// test systems see the directory at http://127.0.0.1.
func releases(t *testing.T) (dir, key string) {
	t.Helper()
	tier.SkipInGate(t, "builds a release")
	made.once.Do(func() {
		private, err := rsa.GenerateKey(rand.Reader, 2048)
		if err != nil {
			made.err = err
			return
		}
		made.key = string(pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(private)}))
		if made.dir, made.err = os.MkdirTemp("", "millrace-releases-"); made.err == nil {
			made.err = build(tree, made.dir, "0.9.0", made.key)
		}
	})
	if made.err != nil {
		t.Fatal(made.err)
	}
	return made.dir, made.key
}

// build runs make to build a release from a source directory.
func build(sources, to, version, key string, more ...string) error {
	args := append([]string{"release", "VERSION=" + version, "PLATFORMS=linux/" + runtime.GOARCH, "URL=http://127.0.0.1", "RELEASES=" + to}, more...)
	if *old == "" { // quick mode: PGO would recompile all dependencies
		args = append(args, "PGO=off")
	}
	c := exec.Command("make", args...)
	c.Dir, c.Env = sources, append(os.Environ(), "RELEASE_KEY="+key)
	if output, err := c.CombinedOutput(); err != nil {
		return &failure{err, string(output)}
	}
	return nil
}

// failure is the error of a failed command, with its output.
type failure struct {
	error
	said string
}

func (f *failure) Error() string { return f.error.Error() + "\n" + f.said }

// The same sources produce an identical release in another directory and without git.
func TestReleaseIsReproducible(t *testing.T) {
	if *old == "" {
		t.Skip("make release-test runs this test")
	}
	dir, key := releases(t)
	files, err := exec.Command("git", "-C", tree, "ls-files", "--cached", "--others", "--exclude-standard").Output()
	if err != nil {
		t.Skipf("the files of the sources are known to git: %v", err)
	}
	sources, again := t.TempDir(), t.TempDir()
	for name := range strings.Lines(string(files)) {
		name = strings.TrimSuffix(name, "\n")
		text, err := os.ReadFile(filepath.Join(tree, name))
		if os.IsNotExist(err) {
			continue // deleted, and not committed yet
		}
		if err == nil {
			err = os.MkdirAll(filepath.Join(sources, filepath.Dir(name)), 0o700)
		}
		if err == nil {
			err = os.WriteFile(filepath.Join(sources, name), text, 0o700)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	asked := func(args ...string) string {
		output, err := exec.Command("git", append([]string{"-C", tree}, args...)...).Output()
		if err != nil {
			t.Fatal(err)
		}
		return strings.TrimSpace(string(output))
	}
	t.Setenv("SOURCE_DATE_EPOCH", asked("log", "-1", "--format=%ct"))
	if err := build(sources, again, "0.9.0", key, "COMMIT="+asked("describe", "--always", "--abbrev=40", "--exclude", "*", "--dirty")); err != nil {
		t.Fatal(err)
	}
	if output, err := exec.Command("diff", "-r", filepath.Join(dir, "v0.9.0"), filepath.Join(again, "v0.9.0")).CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, output)
	}
}

// Every release artifact exists, is listed in SHA256SUMS, and has contents that match its name.
func TestContents(t *testing.T) {
	web, _ := releases(t)
	dir := filepath.Join(web, "v0.9.0")
	sums, err := os.ReadFile(filepath.Join(dir, "SHA256SUMS"))
	if err != nil {
		t.Fatal(err)
	}
	for name, want := range map[string]string{
		"millrace_0.9.0_linux_*.tar.gz": `^millrace\n(?s:.*)^man/millrace-pub\.1\.gz$`,
		"millrace-0.9.0.tgz":            `^millrace/Chart\.yaml$`,
		"millrace_0.9.0_image.tar":      `^index\.json$`,
		"millrace_0.9.0.cdx.json":       `(?s)"name": "github\.com/expr-lang/expr",\s+"version": "v1\..*"pkg:golang/github\.com/expr-lang/expr@v1\..*"pkg:golang/go\.etcd\.io/raft/v3@`,
		"millrace-0.9.0-1.*.rpm":        `millrace-0\.9\.0-1\x00`,
		"NOTES.md":                      `^### `,
	} {
		files, err := filepath.Glob(filepath.Join(dir, name))
		if err != nil || len(files) != 1 {
			t.Errorf("%s: %q %v", name, files, err)
			continue
		}
		text, err := os.ReadFile(files[0])
		if strings.Contains(name, ".t") {
			text, err = exec.Command("tar", "-tf", files[0]).Output()
		}
		if err != nil || !regexp.MustCompile("(?m)"+want).Match(text) {
			t.Errorf("%s: %v, and no %s in %.500q", files[0], err, want, text)
		}
		if !strings.Contains(string(sums), "  "+filepath.Base(files[0])+"\n") {
			t.Errorf("SHA256SUMS has no %s", files[0])
		}
	}
}

// maxBinarySize is the size budget of a release binary. Raise it only for a reason that is worth
// the larger download.
const maxBinarySize = 64 << 20

func TestBinaryFitsSizeBudget(t *testing.T) {
	web, _ := releases(t)
	archives, _ := filepath.Glob(filepath.Join(web, "v0.9.0", "millrace_0.9.0_linux_*.tar.gz"))
	if len(archives) != 1 {
		t.Fatalf("archives: %q", archives)
	}
	binary, err := exec.Command("tar", "-xOf", archives[0], "millrace").Output()
	if err != nil {
		t.Fatal(err)
	}
	if len(binary) > maxBinarySize {
		t.Errorf("the binary has %d bytes, and its budget is %d; find the cause with go tool nm -size", len(binary), maxBinarySize)
	}
}
