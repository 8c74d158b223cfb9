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

	"github.com/millrace-mq/millrace/test/process"
	"github.com/millrace-mq/millrace/tools/brokers"

	"github.com/millrace-mq/millrace/test/wire"
)

// The connectors that docs/connectors.md shows start as they stand there, and get as far as the
// other side, which is nobody here.
func TestConnectorsOfTheDocs(t *testing.T) {
	page, err := os.ReadFile("../../docs/connectors.md")
	if err != nil {
		t.Fatal(err)
	}
	_, text, _ := strings.Cut(string(page), "```yaml\n")
	text, _, _ = strings.Cut(text, "```")
	names := regexp.MustCompile(`(?m)^  (\w+):`).FindAllStringSubmatch(text, -1)
	if len(names) < 8 {
		t.Fatalf("%d connectors:\n%s", len(names), text)
	}
	text = regexp.MustCompile(`://\S+`).ReplaceAllString(text, "://127.0.0.1:1")
	dir, admin := t.TempDir(), wire.FreeAddress(t)
	for name, content := range map[string]string{
		"millrace.yaml": text, "cloud.password": "x\n", "site7.password": "x\n", "pager.secret": "whsec_MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := brokers.Certificate(filepath.Join(dir, "gateway.pem"), filepath.Join(dir, "gateway.key")); err != nil {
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
	var said strings.Builder
	node.Stderr = &said
	if err := node.Start(); err != nil {
		t.Fatal(err)
	}
	defer func() {
		node.Process.Kill()
		if node.Wait(); t.Failed() {
			t.Log(said.String())
		}
	}()
	var all struct {
		Items []struct{ Name, State, Error string }
	}
	for end := time.Now().Add(patience); ; time.Sleep(20 * time.Millisecond) {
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
