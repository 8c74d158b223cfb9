package deploy

import (
	"encoding/json"
	"encoding/pem"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"go.yaml.in/yaml/v4"

	"github.com/millrace-mq/millrace/test/need"
	"github.com/millrace-mq/millrace/test/process"
)

// The configuration that the Helm chart renders is valid together with the Secret that its Job
// creates, and rendering is deterministic.
func TestChart(t *testing.T) {
	helm := need.Program(t, "helm")
	for name, values := range map[string]string{
		"three": "replicas=3", "one": "replicas=1", "without disks": "persistence.enabled=false",
		"zones": "replicas=5,zoneAware=true,config.cluster.replication_factor=5",
		"TLS":   "config.listeners.mqtt.type=mqtt,service.more[0].name=web,service.more[0].port=8083,config.listeners.web.type=ws",
	} {
		t.Run(name, func(t *testing.T) {
			render := func() string {
				out, err := exec.Command(helm, "template", "a", "../../deploy/helm/millrace", "--set", values).Output()
				if err != nil {
					t.Fatal(err)
				}
				return string(out)
			}
			text := render()
			if render() != text {
				t.Error("another rendering differs")
			}
			starts(t, text)
		})
	}
}

// starts runs the binary as the rendered objects specify.
func starts(t *testing.T, objects string) {
	t.Helper()
	dir, env, hasApplyJob := t.TempDir(), []string(nil), false
	for d := yaml.NewDecoder(strings.NewReader(objects)); ; {
		var o object
		if err := d.Decode(&o); err != nil {
			break
		}
		for name, text := range o.Data {
			write(t, filepath.Join(dir, name), []byte(text))
		}
		for _, c := range o.Spec.Template.Spec.Containers {
			switch {
			case o.Kind != "Job":
			case slices.Contains(c.Args, "apply"): // the test on Kubernetes runs it
				hasApplyJob = true
			default:
				// A rollback can lower the number of replicas too.
				if hooks := o.Metadata.Annotations["helm.sh/hook"]; !strings.Contains(hooks, "pre-rollback") {
					t.Errorf("the Job that removes surplus nodes runs only at %s", hooks)
				}
				prepare(t, dir, c.Args...)
			}
			for _, e := range c.Env {
				if e.Value != "" {
					v := strings.ReplaceAll(e.Value, "$(POD)", "a-0")
					env = append(env, e.Name+"="+strings.Replace(v, "/etc/millrace-secret", dir, 1))
				}
			}
		}
	}
	if isCluster := !strings.Contains(objects, "replicas: 1\n"); hasApplyJob != isCluster {
		t.Errorf("a Job applies the settings: %v, want %v", hasApplyJob, isCluster)
	}
	if len(env) < 3 {
		t.Fatalf("the chart sets only %v", env)
	}
	check(t, env, "-c", filepath.Join(dir, "millrace.yaml"))
}

// object holds the fields of a Kubernetes object that the test uses.
type object struct {
	Kind     string
	Metadata struct{ Annotations map[string]string }
	Data     map[string]string
	Spec     struct {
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

// prepare runs the chart's Job twice against a fake API server that only stores the Secret, and
// writes the Secret to dir.
func prepare(t *testing.T, dir string, args ...string) {
	t.Helper()
	var mu sync.Mutex
	made := map[string]json.RawMessage{}
	api := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()
		var o struct{ Metadata struct{ Name string } }
		var body json.RawMessage
		switch {
		case r.Header.Get("Authorization") != "Bearer t0ken":
			w.WriteHeader(http.StatusUnauthorized)
		case r.Method == http.MethodPost && json.NewDecoder(r.Body).Decode(&body) == nil && json.Unmarshal(body, &o) == nil:
			made[path.Join(r.URL.Path, o.Metadata.Name)] = body
			_, _ = w.Write(body)
		case made[r.URL.Path] != nil:
			_, _ = w.Write(made[r.URL.Path])
		default:
			w.WriteHeader(http.StatusNotFound)
		}
	}))
	defer api.Close()
	account := t.TempDir()
	write(t, filepath.Join(account, "token"), []byte("t0ken"))
	write(t, filepath.Join(account, "namespace"), []byte("default"))
	write(t, filepath.Join(account, "ca.crt"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: api.Certificate().Raw}))
	host, port, _ := net.SplitHostPort(api.Listener.Addr().String())
	binary, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		c := exec.Command(binary, append(args, "--account", account)...)
		c.Env = append(os.Environ(), "KUBERNETES_SERVICE_HOST="+host, "KUBERNETES_SERVICE_PORT="+port)
		if out, err := c.CombinedOutput(); err != nil {
			t.Fatalf("%v: %v: %s", args, err, out)
		}
	}
	mu.Lock()
	defer mu.Unlock()
	var secret struct{ Data map[string][]byte }
	if err := json.Unmarshal(made["/api/v1/namespaces/default/secrets/a-millrace"], &secret); err != nil || len(made) != 1 {
		t.Fatalf("the Job made %d objects: %v", len(made), err)
	}
	for name, content := range secret.Data {
		write(t, filepath.Join(dir, name), content)
	}
}

func write(t *testing.T, file string, content []byte) {
	t.Helper()
	if err := os.WriteFile(file, content, 0o600); err != nil {
		t.Fatal(err)
	}
}
