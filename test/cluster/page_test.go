package cluster

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// The shell commands in the high availability guides work when run in order, with only their ports
// changed.
func TestCommandsOfTheClusteringPage(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	script := "set -e\n"
	for _, name := range []string{"high-availability/high-availability.md", "high-availability/clustering.md", "high-availability/rolling-upgrades.md", "high-availability/scaling.md", "high-availability/failover.md", "high-availability/disaster-recovery.md"} {
		page, err := os.ReadFile("../../docs/" + name)
		if err != nil {
			t.Fatal(err)
		}
		blocks := regexp.MustCompile("(?ms)^```sh\n(.*?)^```$").FindAllStringSubmatch(string(page), -1)
		if len(blocks) == 0 {
			t.Fatalf("%s has no sh blocks", name)
		}
		for _, block := range blocks {
			// Shorten the run, which takes ten minutes as documented.
			commands := regexp.MustCompile(`millrace verify.*`).ReplaceAllString(block[1], "millrace verify --kills 2")
			// Recovery requires a stopped node, and this node is running.
			script += strings.ReplaceAll(commands, "cluster recover", "cluster recover --help")
		}
	}
	out := run(t, script, "2", "%1 %2 %3 %4 %5 %6")
	for _, output := range []string{"order 1", "n3 is drained", "n3 is no longer drained", "orders/0: leadership transferred to n2", "partitions led by n1: leadership transferred to n2", "replicas and leaders are balanced", "n4 replaced node n3", "removed node n4", "all replicas are consistent"} {
		if !strings.Contains(out, output) {
			t.Errorf("nothing has said %q", output)
		}
	}
}

// run runs a script in a shell, ends the listed jobs, and returns the output. It prefixes each port
// with digit, which must be at most 3 because ports above 32767 are ephemeral.
func run(t *testing.T, script, digit, jobs string) string {
	t.Helper()
	return runScript(t, strings.NewReplacer("189", digit+"189", "1809", digit+"180", "794", digit+"179").Replace(script), jobs)
}

// runScript is like run, but leaves the ports as they are.
func runScript(t *testing.T, script, jobs string) string {
	t.Helper()
	program, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*testTimeout)
	defer cancel()
	c := exec.CommandContext(ctx, "bash", "-m", "-c", "trap 'kill -9 "+jobs+" 2> /dev/null; wait 2> /dev/null' EXIT\n"+script)
	c.Dir = t.TempDir()
	c.Env = append(os.Environ(), "PATH="+filepath.Dir(program)+":"+os.Getenv("PATH"))
	c.WaitDelay = time.Second
	out, err := c.CombinedOutput()
	t.Cleanup(func() {
		if !t.Failed() {
			return
		}
		t.Logf("%v: %s", err, out)
		logs, _ := filepath.Glob(filepath.Join(c.Dir, "node*.log"))
		for _, name := range logs {
			text, _ := os.ReadFile(name)
			t.Logf("%s:\n%s", filepath.Base(name), text)
		}
	})
	if err != nil {
		t.Error(err)
	}
	return string(out)
}

// The page works as written, with three directories in place of its machines.
func TestCommandsOfTheProductionPage(t *testing.T) {
	need.Program(t, "openssl")
	page, err := os.ReadFile("../../docs/high-availability/production-cluster.md")
	if err != nil {
		t.Fatal(err)
	}
	addresses := freeAddresses(t, 9)
	cluster, mqtt, admin := addresses[:3], addresses[3:6], addresses[6:]
	var serve string
	for i, host := range []string{"a", "b", "c"} {
		serve += fmt.Sprintf("(cd %s && exec millrace serve -c millrace.yaml --cluster %s --admin %s --set listeners.mqtts.address=%s --set node.name=%[1]s) 2> node%[1]s.log &\n",
			host, cluster[i], admin[i], mqtt[i])
	}
	serve += "for a in " + strings.Join(admin, " ") + "; do until millrace cluster status -a $a; do sleep 0.2; done; done\n"
	text := strings.NewReplacer(
		"millrace serve -c /etc/millrace/millrace.yaml\n", serve, "scp ", "cp ", "$host.example.com:/etc/millrace", "$host",
		"millrace user add --file /etc/millrace/", "cd a; millrace user add --file ", "/etc/millrace/", "", "/var/lib/millrace", "data",
		"a.example.com:7946", cluster[0], "b.example.com:7946", cluster[1], "c.example.com:7946", cluster[2],
		"mqtt.example.com:8883", mqtt[1], "DNS:mqtt.example.com", "IP:127.0.0.1",
	).Replace(string(page))
	script, files := "set -e\nmkdir a b c\nexport MILLRACE_ADMIN_URL="+admin[0]+"\n", []string{"millrace.yaml", "rules.yaml"}
	for _, block := range regexp.MustCompile("(?ms)^```(sh|yaml)\n(.*?)^```$").FindAllStringSubmatch(text, -1) {
		if block[1] == "yaml" {
			block[2], files = "cat > "+files[0]+" <<'END'\n"+block[2]+"END\n", files[1:]
		}
		script += block[2]
	}
	out := runScript(t, script+"millrace user list -a "+admin[2]+" | grep sensor-2\nmillrace status\n", "%1 %2 %3")
	for _, output := range []string{"21.5", "applied version 2", "no alarms"} {
		if !strings.Contains(out, output) {
			t.Errorf("the output lacks %q", output)
		}
	}
}
