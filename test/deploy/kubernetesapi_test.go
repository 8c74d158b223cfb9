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
	"strings"
	"sync"
	"testing"

	"github.com/millrace-mq/millrace/test/support/process"
)

// kubernetesAPI is a fake API server that only stores objects.
type kubernetesAPI struct {
	server *httptest.Server

	mu      sync.Mutex
	objects map[string]json.RawMessage // by path
}

func newKubernetesAPI(t *testing.T) *kubernetesAPI {
	k := &kubernetesAPI{objects: map[string]json.RawMessage{}}
	k.server = httptest.NewTLSServer(k)
	t.Cleanup(k.server.Close)
	return k
}

func (k *kubernetesAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	k.mu.Lock()
	defer k.mu.Unlock()
	var o struct{ Metadata struct{ Name string } }
	var body json.RawMessage
	switch {
	case r.Header.Get("Authorization") != "Bearer t0ken":
		w.WriteHeader(http.StatusUnauthorized)
	case r.Method == http.MethodPost && json.NewDecoder(r.Body).Decode(&body) == nil && json.Unmarshal(body, &o) == nil:
		at := path.Join(r.URL.Path, o.Metadata.Name)
		if k.objects[at] != nil {
			w.WriteHeader(http.StatusConflict)
			return
		}
		k.objects[at] = body
		_, _ = w.Write(body)
	case k.objects[r.URL.Path] != nil:
		_, _ = w.Write(k.objects[r.URL.Path])
	default:
		w.WriteHeader(http.StatusNotFound)
	}
}

// store makes r the running release.
func (k *kubernetesAPI) store(t *testing.T, r release) {
	t.Helper()
	k.mu.Lock()
	defer k.mu.Unlock()
	paths := map[string]string{
		"StatefulSet": "/apis/apps/v1/namespaces/default/statefulsets/a-millrace",
		"ConfigMap":   "/api/v1/namespaces/default/configmaps/a-millrace",
	}
	for _, o := range r.objects {
		if at := paths[o.Kind]; at != "" {
			k.objects[at], _ = json.Marshal(o) // it has only strings and numbers
		}
	}
}

// runJob runs the binary as a Job in the cluster, and returns its output.
func (k *kubernetesAPI) runJob(t *testing.T, args []string) (string, error) {
	t.Helper()
	account := t.TempDir()
	write(t, filepath.Join(account, "token"), []byte("t0ken"))
	write(t, filepath.Join(account, "namespace"), []byte("default"))
	write(t, filepath.Join(account, "ca.crt"), pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: k.server.Certificate().Raw}))
	host, port, _ := net.SplitHostPort(k.server.Listener.Addr().String())
	binary, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	c := exec.Command(binary, append(args, "--account", account)...)
	c.Env = append(os.Environ(), "KUBERNETES_SERVICE_HOST="+host, "KUBERNETES_SERVICE_PORT="+port)
	out, err := c.CombinedOutput()
	return string(out), err
}

// writeSecrets writes each value of each Secret to a file in dir.
func (k *kubernetesAPI) writeSecrets(t *testing.T, dir string) {
	t.Helper()
	k.mu.Lock()
	defer k.mu.Unlock()
	for at, body := range k.objects {
		var secret struct{ Data map[string][]byte }
		if err := json.Unmarshal(body, &secret); err != nil || !strings.HasPrefix(at, "/api/v1/namespaces/default/secrets/a-millrace") {
			t.Fatalf("the Job made %s: %v", at, err)
		}
		for name, content := range secret.Data {
			write(t, filepath.Join(dir, name), content)
		}
	}
}
