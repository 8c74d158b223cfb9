package kubernetes

import (
	"bytes"
	"encoding/base64"
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/process"
)

var (
	whole = flag.Bool("kubernetes", false, "start a Kubernetes cluster and test the chart in it; needs root and takes several minutes")
	pause = flag.Duration("pause", 500*time.Millisecond, "how long a message may wait for its acknowledgement while all nodes are upgraded")
)

const (
	chart = "../../deploy/helm/millrace"
	token = "--token-file=/etc/millrace-secret/admin-token"
	names = "jsonpath={.items[*].metadata.uid}"
)

// machine is a Kubernetes cluster with the chart installed.
type machine struct {
	t     *testing.T
	login string // "USER:PASSWORD@" for the clients' URL, or "" for anonymous clients
}

// TestKubernetes runs the chart in a namespace with the strictest pod security rules. Clients
// publish throughout, and no acknowledged message may be lost.
func TestKubernetes(t *testing.T) {
	if !*whole {
		t.Skip("make kubernetes runs it")
	}
	m := &machine{t: t}
	m.up()
	m.kubectl("label", "namespace", "default", "pod-security.kubernetes.io/enforce=restricted")
	t.Run("upgrade", testUpgradeOfOpenRelease)
	t.Run("operations", testOperations)
}

// testOperations performs common operator tasks on a new release.
func testOperations(t *testing.T) {
	m := &machine{t: t}
	began := time.Now()
	m.helm("install", "--set", "config.queues.defaults.partitions=12")
	t.Logf("installed in %.0f s", time.Since(began).Seconds())
	m.millrace("cluster", "rebalance", token)
	m.checkClosed()

	if waited := m.step("upgrade", func() { m.helm("upgrade", "--reuse-values", "--set", "image.tag=new") }); waited > *pause {
		t.Errorf("a message waited %v for its acknowledgement, -pause is %v", waited, *pause)
	}
	const limit = "max_inflight: 4321"
	m.step("new value", func() { m.helm("upgrade", "--reuse-values", "--set", "config.limits.max_inflight=4321") })
	if text := m.millrace("config", "export", token); !strings.Contains(text, limit) {
		t.Errorf("the upgrade has not applied its value:\n%s", text)
	}
	m.step("rollback", m.rollBack)
	// The lower limit needs a confirmation. "status" exits with an error while there is an alarm.
	if text, _ := m.command("in", "kubectl", "exec", "broker-millrace-0", "--", "/millrace", "status", token).CombinedOutput(); !bytes.Contains(text, []byte("config_unapplied")) {
		t.Errorf("no alarm reports the settings that the rollback has not applied:\n%s", text)
	}
	m.millrace("config", "apply", "--confirm-risks", token)
	if text := m.millrace("config", "export", token); strings.Contains(text, limit) || !strings.Contains(text, "partitions: 12") {
		t.Errorf("the rollback has not restored the values:\n%s", text)
	}
	m.step("drain", func() {
		node := m.kubectl("get", "pod", "broker-millrace-1", "-o", "jsonpath={.spec.nodeName}")
		m.kubectl("drain", node, "--ignore-daemonsets", "--delete-emptydir-data", "--timeout=120s")
		m.kubectl("uncordon", node)
		m.settle()
	})
	pods := m.kubectl("get", "pods", "-o", names, "-l", "app.kubernetes.io/name=millrace")
	m.step("from 3 to 5", func() {
		m.helm("upgrade", "--reuse-values", "--set", "replicas=5")
		m.millrace("cluster", "rebalance", token)
	})
	m.step("from 5 to 3", func() { m.helm("upgrade", "--reuse-values", "--set", "replicas=3") })
	m.step("to 5 and back", func() {
		m.helm("upgrade", "--reuse-values", "--set", "replicas=5")
		m.rollBack()
	})
	if text := m.millrace("cluster", "status", token); strings.Contains(text, "broker-millrace-3") {
		t.Errorf("the rollback has not removed the surplus nodes:\n%s", text)
	}
	if now := m.kubectl("get", "pods", "-o", names, "-l", "app.kubernetes.io/name=millrace"); now != pods {
		t.Errorf("nodes that stay were restarted: pods %s, and then %s", pods, now)
	}
	began = time.Now()
	m.restore()
	t.Logf("restored in %.0f s, with the backup", time.Since(began).Seconds())
}

// checkClosed checks that clients and scrapers need the generated credentials. The clients use them
// from then on.
func (m *machine) checkClosed() {
	m.t.Helper()
	binary, _ := process.Binary()
	if out, err := m.command("node", "1", binary, "pub", "-b", m.url(), "a", "b").CombinedOutput(); err == nil || !bytes.Contains(out, []byte("0x87")) {
		m.t.Errorf("an anonymous client is not refused: %v: %s", err, out)
	}
	m.login = "millrace-client:" + m.credential("password") + "@"
	m.run("node", "1", binary, "pub", "-b", m.url(), "a", "b")
	if without, with := m.scrape(), m.scrape("--oauth2-bearer", m.credential("metrics-token")); without != "401" || with != "200" {
		m.t.Errorf("/metrics responds with %s without the token, and %s with it", without, with)
	}
}

// credential returns a value of the Secret for clients and scrapers.
func (m *machine) credential(key string) string {
	m.t.Helper()
	value, err := base64.StdEncoding.DecodeString(m.kubectl("get", "secret", "broker-millrace-credentials", "-o", "jsonpath={.data."+key+"}"))
	if err != nil {
		m.t.Fatal(err)
	}
	return string(value)
}

// scrape returns the HTTP status of the first node's /metrics. args are passed to curl.
func (m *machine) scrape(args ...string) string {
	m.t.Helper()
	url := "http://" + m.kubectl("get", "pod", "broker-millrace-0", "-o", "jsonpath={.status.podIP}") + ":18083/metrics"
	return m.run(append([]string{"in", "curl", "-s", "-o", "/dev/null", "-w", "%{http_code}", url}, args...)...)
}

// step runs do under load and returns the longest time that a publisher waited.
func (m *machine) step(name string, do func()) time.Duration {
	m.t.Helper()
	began := time.Now()
	o := m.underLoad(do)
	m.t.Logf("%-12s %3.0f s: %6d messages acknowledged, %d lost, the longest wait %d ms", name, time.Since(began).Seconds(), o.Acknowledged, o.Lost, o.Longest.Milliseconds())
	if o.Lost > 0 || o.Acknowledged == 0 {
		m.t.Errorf("%s: %d of %d messages are lost", name, o.Lost, o.Acknowledged)
	}
	if text := m.millrace("queue", "show", "load", token); strings.Contains(text, " none ") {
		m.t.Errorf("%s: partitions without a leader:\n%s", name, text)
	}
	return o.Longest
}

// restore reinstalls the chart from only a backup, as described in docs/get-started/kubernetes.md.
func (m *machine) restore() {
	m.t.Helper()
	binary, _ := process.Binary()
	m.run("node", "1", binary, "pub", "-b", m.url(), "--retain", "kept", "as it was")
	backup := m.millrace("backup", "-f", "-", token)
	m.run("in", "helm", "uninstall", "broker", "--wait")
	m.kubectl("delete", "pvc", "-l", "app.kubernetes.io/name=millrace")
	m.kubectl("apply", "-f", "../../deploy/helm/restore.yaml")
	m.kubectl("wait", "--for=condition=Ready", "pod/restore", "--timeout=60s")
	c := m.command("in", "kubectl", "attach", "-i", "restore")
	c.Stdin = strings.NewReader(backup)
	if out, err := c.CombinedOutput(); err != nil {
		m.t.Fatalf("restore: %v: %s", err, out)
	}
	m.kubectl("wait", "--for=jsonpath={.status.phase}=Succeeded", "pod/restore", "--timeout=60s")
	m.kubectl("delete", "pod", "restore")
	m.helm("install")
	if got := m.run("node", "1", binary, "sub", "-b", m.url(), "-n", "1", "kept"); !strings.Contains(got, "as it was") {
		m.t.Errorf("after the restore: %q", got)
	}
	m.millrace("queue", "show", "load", token)
}

// up starts the Kubernetes cluster with images built from this source tree.
func (m *machine) up() {
	m.t.Helper()
	binary, err := process.Binary()
	if err != nil {
		m.t.Fatal(err)
	}
	m.run("install")
	m.t.Cleanup(func() {
		if out, err := m.command("down").CombinedOutput(); err != nil {
			m.t.Errorf("down: %v: %s", err, out)
		}
	})
	m.run("up")
	idle := filepath.Join(m.t.TempDir(), "pause")
	m.local("build", "-o", idle, "./pause")
	for tag, program := range map[string]string{"millrace:dev": binary, "millrace:new": binary, "pause:1": idle} {
		m.loadImage(tag, program)
	}
}

// loadImage puts an image with one program on all nodes.
func (m *machine) loadImage(tag, program string) {
	m.t.Helper()
	file := filepath.Join(m.t.TempDir(), "image.tar")
	m.local("run", "../../tools/image", "-binary", program, "-tag", tag, "-o", file)
	m.run("load", file)
	_ = os.Remove(file)
}

// helm installs or upgrades the chart and waits until it is ready.
func (m *machine) helm(what string, args ...string) {
	m.t.Helper()
	m.run(append([]string{"in", "helm", what, "broker", chart, "--wait", "--timeout", "180s"}, args...)...)
	m.settle()
}

// rollBack returns to the previous revision of the release, and waits until it is ready.
func (m *machine) rollBack() {
	m.t.Helper()
	m.run("in", "helm", "rollback", "broker", "--wait", "--timeout", "180s")
	m.settle()
}

// settle waits until all nodes are ready.
func (m *machine) settle() {
	m.kubectl("rollout", "status", "statefulset/broker-millrace", "--timeout=180s")
}

func (m *machine) kubectl(args ...string) string {
	m.t.Helper()
	return m.run(append([]string{"in", "kubectl"}, args...)...)
}

// millrace runs the millrace command in the first node.
func (m *machine) millrace(args ...string) string {
	m.t.Helper()
	return m.kubectl(append([]string{"exec", "broker-millrace-0", "--", "/millrace"}, args...)...)
}

// url returns the URL that clients connect to.
func (m *machine) url() string {
	m.t.Helper()
	return process.URL(m.login + m.kubectl("get", "service", "broker-millrace", "-o", "jsonpath={.spec.clusterIP}") + ":1883")
}

func (m *machine) run(args ...string) string {
	m.t.Helper()
	c := m.command(args...)
	var wrong bytes.Buffer
	c.Stderr = &wrong
	out, err := c.Output()
	if err != nil {
		m.t.Fatalf("%s: %v\n%s%s", strings.Join(args, " "), err, out, wrong.String())
	}
	return string(out)
}

// local runs the go command.
func (m *machine) local(args ...string) {
	m.t.Helper()
	if out, err := exec.Command("go", args...).CombinedOutput(); err != nil {
		m.t.Fatalf("go %v: %v\n%s", args, err, out)
	}
}
