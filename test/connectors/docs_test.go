package connectors

import (
	"encoding/json"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/process"

	"github.com/millrace-mq/millrace/test/support/testcert"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// The example connectors in the documentation start unchanged and try to reach their remote
// endpoint, which does not exist in this test.
func TestConnectorsOfTheDocs(t *testing.T) {
	tier.SkipInGate(t, "waits for servers, retries or restarts")
	block := regexp.MustCompile("(?s)```yaml\nconnectors:\n(.*?)```")
	for page, atLeast := range map[string]int{
		"integrations/connectors.md": 2, "integrations/mqtt-bridge.md": 5, "integrations/kafka.md": 3, "integrations/webhooks.md": 2, "integrations/connector-kinds.md": 1, "integrations/local-routes.md": 2, "integrations/sparkplug.md": 2,
	} {
		t.Run(page, func(t *testing.T) {
			content, err := os.ReadFile(filepath.Join("../../docs", page))
			if err != nil {
				t.Fatal(err)
			}
			var text strings.Builder
			text.WriteString("connectors:\n")
			for _, m := range block.FindAllStringSubmatch(string(content), -1) {
				text.WriteString(m[1])
			}
			startDocumentedConnectors(t, text.String(), atLeast)
		})
	}
}

// startDocumentedConnectors runs a node with the configuration in text, which must define at least
// atLeast connectors, and checks the state of each.
func startDocumentedConnectors(t *testing.T, text string, atLeast int) {
	t.Helper()
	names := regexp.MustCompile(`(?m)^  (\w+):`).FindAllStringSubmatch(text, -1)
	if len(names) < atLeast {
		t.Fatalf("%d connectors, want at least %d:\n%s", len(names), atLeast, text)
	}
	text = regexp.MustCompile(`://[^/\s]+`).ReplaceAllString(text, "://127.0.0.1:1")
	text = regexp.MustCompile(`exec://\S+`).ReplaceAllString(text, "exec:///bin/cat")
	dir, admin := t.TempDir(), wire.FreeAddress(t)
	for name, content := range map[string]string{
		"millrace.yaml": text, "cloud.password": "x\n", "site7.password": "x\n", "kafka.password": "x\n", "ingest.token": "x\n",
		"pager.secret": "whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := testcert.WriteFiles(testcert.SelfSigned("127.0.0.1"), filepath.Join(dir, "gateway.pem"), filepath.Join(dir, "gateway.key")); err != nil {
		t.Fatal(err)
	}
	if err := os.Link(filepath.Join(dir, "gateway.pem"), filepath.Join(dir, "AmazonRootCA1.pem")); err != nil {
		t.Fatal(err)
	}
	program, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	node := exec.Command(program, "serve", "-c", "millrace.yaml", "--set", "listeners.mqtt.address=127.0.0.1:0", "--set", "node.data_dir=data", "--set", "admin.address="+admin)
	node.Dir = dir
	var output strings.Builder
	node.Stderr = &output
	if err := node.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		node.Process.Kill()
		if node.Wait(); t.Failed() {
			t.Log(output.String())
		}
	}()
	var all struct {
		Items []struct{ Name, State, Error string }
	}
	for end := time.Now().Add(testTimeout); ; time.Sleep(20 * time.Millisecond) {
		starting := true
		if answer, err := http.Get("http://" + admin + "/api/v1/connectors"); err == nil {
			err = json.NewDecoder(answer.Body).Decode(&all)
			answer.Body.Close()
			starting = err != nil || len(all.Items) < len(names)
		}
		for _, c := range all.Items {
			starting = starting || c.State == "starting"
		}
		if !starting {
			break
		}
		if time.Now().After(end) {
			t.Fatalf("%+v", all)
		}
	}
	for _, c := range all.Items {
		if c.State != "sending" && !strings.Contains(c.Error, "connection refused") {
			t.Errorf("%s: %s, %s", c.Name, c.State, c.Error)
		}
	}
}
