package main

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
)

// A backup of a running node can be restored to a data directory that a new node starts from.
func TestBackupAndRestore(t *testing.T) {
	b := broker(t, "admin.token=s3cret")
	for i, args := range [][]string{{"-r", "lamp", "on"}, {"$queue/jobs", "one"}} {
		if _, err := command(t, "", append([]string{"pub", "-b", b.url, "-q", "1"}, args...)...); err != nil {
			t.Fatal(i, err)
		}
	}
	dir := t.TempDir()
	file, data := filepath.Join(dir, "b"), filepath.Join(dir, "data")
	if _, err := command(t, "", "backup", "-a", b.admin, "-f", file); err == nil || !strings.Contains(err.Error(), "--token-file") {
		t.Errorf("without a token: %v", err)
	}
	token := filepath.Join(dir, "token")
	if err := os.WriteFile(token, []byte("s3cret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("MILLRACE_ADMIN_URL", b.admin)
	if _, err := command(t, "", "backup", "--token-file", token, "-f", file); err != nil {
		t.Fatal(err)
	}
	if _, err := command(t, "", "backup", "--token-file", token, "-f", file); err == nil || !strings.Contains(err.Error(), "already exists") {
		t.Errorf("over another: %v", err)
	}
	t.Setenv("MILLRACE_ADMIN_TOKEN", "s3cret")
	text, err := command(t, "", "backup", "-f", "-")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := command(t, text, "restore", "-", "--verify"); err != nil {
		t.Error("on standard output:", err)
	}
	if _, err := command(t, text[:len(text)-1], "restore", "-", "--data", filepath.Join(dir, "cut")); err == nil {
		t.Error("a cut one was restored")
	}
	running := regexp.MustCompile(`data +(/\S+)`).FindStringSubmatch(b.screen.await(t, "msg=ready"))[1]
	if _, err := command(t, "", "restore", file, "--data", running); err == nil || !strings.Contains(err.Error(), "in use by another process; stop the node first, or choose another directory") {
		t.Errorf("to the folder of a running node: %v", err)
	}
	b.signals <- syscall.SIGTERM
	<-b.ended
	if _, err := command(t, "", "backup", "-f", filepath.Join(dir, "none")); err == nil {
		t.Error("of a node that does not run")
	}
	if _, err := command(t, "", "restore", file, "--data-dir", data); err != nil {
		t.Fatal(err)
	}
	if names, err := filepath.Glob(filepath.Join(dir, "*.part")); err != nil || len(names) > 0 {
		t.Errorf("left: %v, %v", names, err)
	}
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", info.Mode(), err)
	}
	s := configFlags{mqtt: "127.0.0.1:0", admin: "127.0.0.1:0", data: data}
	conf, err := s.load()
	if err != nil {
		t.Fatal(err)
	}
	again := serving(t, always(conf))
	for filter, want := range map[string]string{"lamp": "on\n", "$queue/jobs": "one\n"} {
		if out, err := command(t, "", "sub", "-b", again.url, "-q", "1", "-n", "1", filter); err != nil || out != want {
			t.Errorf("%s: %q, %v", filter, out, err)
		}
	}
}
