package main

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/testcert"
)

// SIGHUP applies the reloadable settings and logs the settings that need a restart. An invalid file
// changes nothing.
func TestReload(t *testing.T) {
	file := filepath.Join(t.TempDir(), "m.yaml")
	write := func(text string) {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	write("log: {level: info}\n")
	s := configFlags{file: file, mqtt: "127.0.0.1:0", admin: "127.0.0.1:0", data: t.TempDir()}
	b := serving(t, s.load)
	write("log: {level: debug}\nnode: {drain_timeout: 7s}\n")
	b.signals <- syscall.SIGHUP
	b.screen.await(t, `level=INFO msg="settings reloaded" changed=\[log.level\]`)
	b.screen.await(t, `level=WARN msg="changed setting requires a restart" setting=node.drain_timeout`)
	if _, err := command(t, "", "pub", "-b", b.url, "x", "y"); err != nil {
		t.Fatal(err)
	}
	b.screen.await(t, `level=DEBUG msg=connected`)
	write("log: {level: loud}\nlimits:\n  max_infligt: 1\n")
	b.signals <- syscall.SIGHUP
	b.screen.await(t, `level=ERROR msg="failed to reload settings, keeping the previous ones" error="[^"]*m.yaml:1: log.level: .*\n.*msg="failed to reload settings, keeping the previous ones" error="[^"]*m.yaml:3: `)
	if text := b.screen.await(t, ""); strings.Contains(text, "certificates") {
		t.Errorf("it has no certificates:\n%s", text)
	}
}

// certificate writes a self-signed certificate and its key to dir and returns their paths.
func certificate(t *testing.T, dir, name string) (cert, key string) {
	t.Helper()
	cert, key = filepath.Join(dir, name+".pem"), filepath.Join(dir, name+"-key.pem")
	if err := testcert.WriteFiles(testcert.SelfSigned("localhost"), cert, key); err != nil {
		t.Fatal(err)
	}
	return cert, key
}

// config check rejects the same configurations as serve, with the same errors. It accepts the
// configuration of a node that is already running.
func TestCheckRefusesWhatServeRefuses(t *testing.T) {
	dir := t.TempDir()
	cert, key := certificate(t, dir, "a")
	_, other := certificate(t, dir, "b")
	none := filepath.Join(dir, "none.pem")
	old := filepath.Join(dir, "old")
	if err := os.Mkdir(old, 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(filepath.Join(old, "FORMAT"), []byte("millrace data directory, format 99\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	secure := func(cert, key string) []string {
		return []string{"--set", "listeners.s.type=mqtts", "--set", "listeners.s.address=127.0.0.1:0", "--set", "listeners.s.tls.cert=" + cert, "--set", "listeners.s.tls.key=" + key}
	}
	for name, c := range map[string]struct {
		args []string
		want string
	}{
		"no certificate":      {secure(none, key), "listeners.s: failed to load certificate " + none},
		"key of another one":  {secure(cert, other), "private key does not match"},
		"key for certificate": {secure(key, key), "listeners.s: failed to load certificate " + key},
		"no authorities":      {append(secure(cert, key), "--set", "listeners.s.tls.client_auth=require", "--set", "listeners.s.tls.client_ca="+key), "contains no PEM certificates"},
		"foreign address":     {[]string{"--mqtt", "192.0.2.1:1883"}, "192.0.2.1:1883: bind: "},
		"no such host":        {[]string{"--mqtt", "nowhere.invalid:1883"}, "nowhere.invalid"},
		"address taken twice": {[]string{"--mqtt", "127.0.0.1:18099", "--admin", ":18099"}, "conflicts with admin"},
		"socket in no folder": {[]string{"--set", "listeners.u.type=unix", "--set", "listeners.u.address=" + none + "/s"}, "none.pem"},
		"socket over a file":  {[]string{"--set", "listeners.u.type=unix", "--set", "listeners.u.address=" + cert}, "is not a Unix socket"},
		"folder in a file":    {[]string{"--data", cert + "/x"}, "node.data_dir: "},
		"data of the future":  {[]string{"--data", old}, "format 99"},
		"capture":             {[]string{"--set", "queues.declared.q.capture=a/#/b"}, `queues.declared.q: capture: "a/#/b"`},
	} {
		t.Run(name, func(t *testing.T) {
			args := append([]string{"--mqtt", "127.0.0.1:0", "--admin", "off", "--data", filepath.Join(dir, "data")}, c.args...)
			for _, command := range [][]string{{"config", "check"}, {"serve"}} {
				// The timeout stops a node that starts by mistake.
				ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
				defer cancel()
				root := rootCommand()
				root.SetArgs(append(command, args...))
				root.SetOut(io.Discard)
				root.SetErr(io.Discard)
				if err := root.ExecuteContext(ctx); err == nil || !strings.Contains(err.Error(), c.want) {
					t.Errorf("%s: %v, not %q", command[0], err, c.want)
				}
			}
		})
	}
	b := broker(t)
	data := b.screen.await(t, `data +/\S+`)
	data = strings.Fields(data[strings.Index(data, "  data"):])[1]
	places := []string{"--mqtt", strings.TrimPrefix(b.url, "mqtt://"), "--admin", strings.TrimPrefix(b.admin, "http://"), "--data", data}
	if _, err := command(t, "", append([]string{"config", "check"}, places...)...); err != nil {
		t.Errorf("of the node that runs: %v", err)
	}
	_, err := command(t, "", append([]string{"serve"}, places...)...)
	for _, want := range []string{"listeners.mqtt.address: ", "admin.address: ", "node.data_dir: ", "--data"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("a second node: %v, without %q", err, want)
		}
	}
}
