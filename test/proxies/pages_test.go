package proxies

import (
	"bufio"
	"flag"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/tier"
)

var idle = flag.Duration("idle", 0, "how long dashboard pages stay idle behind nginx; 0 uses a few seconds and shortened nginx timeouts")

// Eight idle dashboard pages stay connected behind nginx, which closes connections that are idle
// for a minute. Without pings they would be disconnected.
func TestIdlePages(t *testing.T) {
	tier.SkipInGate(t, "waits for the idle timeout of nginx")
	need.NodeModules(t, "../clients/js")
	if *idle > 0 {
		p := nginx(t, strings.NewReplacer(), nil)
		if p.loses(t, *idle) {
			t.Errorf("a page lost its connection within %v", *idle)
		}
		return
	}
	hasty := strings.NewReplacer("proxy_http_version 1.1;", "proxy_http_version 1.1; proxy_read_timeout 8s;")
	t.Run("pings", func(t *testing.T) {
		t.Parallel()
		if nginx(t, hasty, []string{"network.ping_interval=300ms"}).loses(t, 20*time.Second) {
			t.Error("a page lost its connection")
		}
	})
	t.Run("none", func(t *testing.T) {
		t.Parallel()
		if !nginx(t, hasty, []string{"network.ping_interval=0"}).loses(t, testTimeout) {
			t.Error("nginx closes nothing, so this test says nothing")
		}
	})
}

func nginx(t *testing.T, change *strings.Replacer, settings []string) *front {
	t.Helper()
	return start(t, change, settings, "nginx", nginxArgs()...)
}

// relocateNginx adapts an nginx configuration so that it needs no files of an installed nginx and
// writes only to dir.
func relocateNginx(t *testing.T, program, config, dir string) string {
	t.Helper()
	build, err := exec.Command(program, "-V").CombinedOutput()
	if err != nil {
		t.Fatalf("nginx -V: %v: %s", err, build)
	}
	modules := ""
	if !slices.Contains(strings.Fields(string(build)), "--with-stream") { // not linked statically
		modules = fmt.Sprintf("load_module %q;", need.File(t, "/usr/lib*/nginx/modules/ngx_stream_module.so"))
	}
	http := "\nhttp {\n  access_log off;"
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "scgi", "uwsgi"} {
		http += fmt.Sprintf("\n  %s_temp_path %q;", kind, filepath.Join(dir, kind))
	}
	return strings.NewReplacer("include /etc/nginx/modules-enabled/*.conf;", modules, "\nhttp {", http).Replace(config)
}

func nginxArgs() []string {
	return []string{"-c", "DIR/nginx/nginx.conf", "-e", "stderr", "-g", "daemon off; pid DIR/pid; error_log stderr;"}
}

// loses reports whether any of eight dashboard pages loses its connection within the given time.
func (f *front) loses(t *testing.T, within time.Duration) bool {
	t.Helper()
	_ = connect(t, "first", "ws://"+f.web+"/mqtt").Close() // nginx is up
	c := exec.Command("node", "../clients/js/pages.mjs", "ws://"+f.web+"/mqtt", "8")
	in, err := c.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := c.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Start(); err != nil {
		t.Fatal(err)
	}
	output := make(chan string)
	go func() { // ends with the process
		defer close(output)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			output <- lines.Text()
		}
	}()
	defer func() {
		_ = in.Close()
		for range output {
		}
		_ = c.Wait()
	}()
	select {
	case first := <-output:
		if first != "up" {
			return true // a connection was lost before all were established
		}
	case <-time.After(testTimeout):
		t.Fatal("the pages do not connect")
	}
	select {
	case <-output:
		return true
	case <-time.After(within):
		return false
	}
}
