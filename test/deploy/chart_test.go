package deploy

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"go.yaml.in/yaml/v4"

	"github.com/millrace-mq/millrace/test/support/need"
)

// The configuration that the Helm chart renders is valid together with the Secrets that its Job
// creates, and rendering is deterministic.
func TestChart(t *testing.T) {
	for name, values := range map[string]string{
		"three": "replicas=3", "one": "replicas=1", "without disks": "persistence.enabled=false",
		"zones": "replicas=5,zoneAware=true,config.cluster.replication_factor=5",
		"TLS":   "config.listeners.mqtt.type=mqtt,service.more[0].name=web,service.more[0].port=8083,config.listeners.web.type=ws",
		"open":  openValues,
	} {
		t.Run(name, func(t *testing.T) {
			r := render(t, values)
			if render(t, values).text != r.text {
				t.Error("another rendering differs")
			}
			// A rollback can lower the number of replicas too.
			if !slices.Contains(r.hookArgs("pre-rollback"), "kubernetes") {
				t.Error("the Job that removes surplus nodes does not run before a rollback")
			}
			if hasApplyJob, isCluster := slices.Contains(r.hookArgs("post-upgrade"), "apply"), name != "one"; hasApplyJob != isCluster {
				t.Errorf("a Job applies the settings: %v, want %v", hasApplyJob, isCluster)
			}
			dir, env := r.install(t)
			if len(env) < 3 {
				t.Fatalf("the chart sets only %v", env)
			}
			check(t, env, "-c", filepath.Join(dir, "millrace.yaml"))
		})
	}
}

// openValues give a release anonymous clients and public metrics.
const openValues = "config.access.anonymous=true,generateUser=false,publicMetrics=true"

// The Job stops an upgrade if a default would lock out a client or a scraper, and names the values
// to set. It never stops a rollback, which takes no values.
func TestChartUpgradeAsksBeforeClosing(t *testing.T) {
	for _, c := range []struct{ running, next, asks string }{
		{openValues, "replicas=3", "config.access.anonymous generateUser publicMetrics"},
		{openValues, "config.access.anonymous=true", "generateUser publicMetrics"},
		{openValues, "config.access.users=/etc/passwd,metrics=false", "config.access.anonymous"},
		{openValues, openValues, ""},
		{openValues, "config.access.anonymous=false,generateUser=true,publicMetrics=false", ""},
		{"publicMetrics=true", "replicas=3", "publicMetrics"},
		{"replicas=3", "replicas=3", ""},
	} {
		api, next := newKubernetesAPI(t), render(t, c.next)
		api.store(t, render(t, c.running))
		out, err := api.runJob(t, next.hookArgs("pre-upgrade"))
		var asked []string
		for _, value := range []string{"config.access.anonymous", "generateUser", "publicMetrics"} {
			if strings.Contains(out, value+":") {
				asked = append(asked, value)
			}
		}
		if strings.Join(asked, " ") != c.asks || (err != nil) != (c.asks != "") {
			t.Errorf("from %s to %s: %v: %s", c.running, c.next, err, out)
		}
		if out, err := api.runJob(t, next.hookArgs("pre-rollback")); err != nil {
			t.Errorf("rollback from %s to %s: %v: %s", c.running, c.next, err, out)
		}
	}
	// Without the Job, the values must be explicit.
	render(t, "prepare=false,"+openValues)
	if out, err := helmTemplate(t, "prepare=false"); err == nil || !strings.Contains(out, "config.access.anonymous,generateUser,publicMetrics") {
		t.Errorf("prepare=false: %v: %s", err, out)
	}
}

// Prometheus finds the pods through a PodMonitor with the token, or through annotations if it needs
// no token.
func TestChartScraper(t *testing.T) {
	const operator = "--api-versions=monitoring.coreos.com/v1/PodMonitor"
	for values, want := range map[string][2]bool{"replicas=3": {true, false}, "publicMetrics=true": {false, true}, "metrics=false": {}, "podMonitor.enabled=false": {}} {
		text := render(t, values, operator).text
		if got := [2]bool{strings.Contains(text, "{name: a-millrace-credentials, key: metrics-token}"), strings.Contains(text, "prometheus.io/scrape")}; got != want {
			t.Errorf("%s: PodMonitor and annotations: %v, want %v", values, got, want)
		}
	}
	if strings.Contains(render(t, "replicas=3").text, "kind: PodMonitor") {
		t.Error("a cluster without the Prometheus Operator gets a PodMonitor")
	}
}

// release is a rendering of the chart.
type release struct {
	text    string
	objects []object
}

// object holds the fields of a Kubernetes object that the tests use.
type object struct {
	Kind     string
	Metadata struct{ Annotations map[string]string }
	Data     map[string]string
	Spec     struct {
		Replicas int
		Template struct {
			Spec struct {
				Containers []struct {
					Args []string
					Env  []struct{ Name, Value string }
				}
			}
		}
	}
}

func helmTemplate(t *testing.T, values string, flags ...string) (string, error) {
	t.Helper()
	out, err := exec.Command(need.Program(t, "helm"), append([]string{"template", "a", "../../deploy/helm/millrace", "--set", values}, flags...)...).CombinedOutput()
	return string(out), err
}

func render(t *testing.T, values string, flags ...string) (r release) {
	t.Helper()
	var err error
	if r.text, err = helmTemplate(t, values, flags...); err != nil {
		t.Fatalf("%v: %s", err, r.text)
	}
	for d := yaml.NewDecoder(strings.NewReader(r.text)); ; {
		var o object
		if err := d.Decode(&o); err != nil {
			return r
		}
		r.objects = append(r.objects, o)
	}
}

// hookArgs returns the arguments of the Job that runs at a Helm hook, or nil if there is none.
func (r release) hookArgs(hook string) []string {
	for _, o := range r.objects {
		if o.Kind == "Job" && strings.Contains(o.Metadata.Annotations["helm.sh/hook"], hook) {
			return o.Spec.Template.Spec.Containers[0].Args
		}
	}
	return nil
}

// install runs the chart's Job twice. It returns a directory with the files of all of a pod's
// volumes, and the pod's variables.
func (r release) install(t *testing.T) (dir string, env []string) {
	t.Helper()
	api, dir := newKubernetesAPI(t), t.TempDir()
	for range 2 {
		if out, err := api.runJob(t, r.hookArgs("pre-install")); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
	}
	api.writeSecrets(t, dir)
	local := strings.NewReplacer("$(POD)", "a-0", "/etc/millrace-secret", dir, "/etc/millrace-credentials", dir)
	for _, o := range r.objects {
		for name, text := range o.Data {
			write(t, filepath.Join(dir, name), []byte(local.Replace(text)))
		}
		for _, c := range o.Spec.Template.Spec.Containers {
			for _, e := range c.Env {
				if e.Value != "" {
					env = append(env, e.Name+"="+local.Replace(e.Value))
				}
			}
		}
	}
	return dir, env
}

func write(t *testing.T, file string, content []byte) {
	t.Helper()
	if err := os.WriteFile(file, content, 0o600); err != nil {
		t.Fatal(err)
	}
}

// Helm reads y and off as booleans, except in text. The chart adds its settings to any style.
func TestChartTakesConfigAsText(t *testing.T) {
	const routes = "connectors:\n  r: {url: 'local://', out: [{from: a, to: off, columns: {y: payload.y}}]}\n"
	for _, text := range []string{
		routes,
		"\ufeff---\r\ncluster: # ours\r\n\r\n    # three\r\n    replication_factor: 3\r\nnode:\r\n" + routes,
		"cluster: {replication_factor: 3}\nnode: {drain_rate: 5}\naccess: {}\n" + routes,
	} {
		file := filepath.Join(t.TempDir(), "millrace.yaml")
		write(t, file, []byte(text))
		dir, env := render(t, "replicas=3", "--set-file", "config="+file).install(t)
		got, _ := os.ReadFile(filepath.Join(dir, "millrace.yaml"))
		for _, part := range []string{routes, "join: [", "users: ", `drain_timeout: "45s"`} {
			if !strings.Contains(string(got), strings.TrimSpace(part)) {
				t.Errorf("%q is missing from:\n%s", part, got)
			}
		}
		check(t, env, "-c", filepath.Join(dir, "millrace.yaml"))
	}
	file := filepath.Join(t.TempDir(), "values.yaml")
	write(t, file, []byte("config:\n  "+strings.ReplaceAll(routes, "\n", "\n  ")))
	if out, err := helmTemplate(t, "replicas=3", "-f", file); err == nil || !strings.Contains(out, "reads as a boolean") {
		t.Errorf("a mapping with the name y: %v: %.300s", err, out)
	}
}
