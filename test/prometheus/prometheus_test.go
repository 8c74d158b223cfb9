package prometheus

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/wire"
)

const testTimeout = 30 * time.Second

// program returns the path of an executable that the tests need.
func program(t *testing.T, name string) string {
	t.Helper()
	return need.Program(t, name)
}

func TestAlertRules(t *testing.T) {
	promtool := program(t, "promtool")
	for _, args := range [][]string{{"check", "rules", "alerts.yaml"}, {"test", "rules", "alerts_test.yaml"}} {
		cmd := exec.Command(promtool, args...)
		cmd.Dir = "../../deploy/grafana"
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Errorf("promtool %s: %v\n%s", strings.Join(args, " "), err, out)
		}
	}
}

// start starts a node with a queue and a consumer group, and returns the address of its admin
// listener.
func start(t *testing.T) string {
	t.Helper()
	cfg := millrace.Defaults()
	cfg.Node.DataDir = t.TempDir()
	cfg.Listeners = map[string]millrace.Listener{"mqtt": {Type: millrace.MQTT, Address: "127.0.0.1:0"}}
	cfg.Admin.Address = "127.0.0.1:0"
	node, err := millrace.Start(context.Background(), cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
		defer cancel()
		if err := node.Stop(ctx); err != nil {
			t.Error(err)
		}
	})
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	c, err := client.Dial(ctx, client.Options{URL: node.Addr("mqtt").String()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	if err := c.SubscribeTo(ctx, 1, "$queue/orders"); err != nil {
		t.Fatal(err)
	}
	if err := c.Publish(ctx, &mqtt.Publish{QoS: 1, Topic: []byte("$queue/orders"), Payload: []byte("order 1")}); err != nil {
		t.Fatal(err)
	}
	worker := wire.Dial(t, wire.TCP, node.Addr("mqtt").String(), wire.V311, "worker")
	worker.Join(wire.Connect{ClientID: "worker"})
	worker.Subscribe("$share/workers/jobs", 1)
	return node.AdminAddr().String()
}

// prometheus starts a Prometheus server that scrapes a node, and returns the server's address.
func prometheus(t *testing.T, node string) string {
	t.Helper()
	dir := t.TempDir()
	rules, err := filepath.Abs("../../deploy/grafana/alerts.yaml")
	if err != nil {
		t.Fatal(err)
	}
	config := fmt.Sprintf("global: {scrape_interval: 1s, evaluation_interval: 1s}\nrule_files: [%s]\nscrape_configs:\n  - job_name: millrace\n    static_configs: [{targets: [%q]}]\n", rules, node)
	if err := os.WriteFile(filepath.Join(dir, "prometheus.yml"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	// Pick a free port here, because Prometheus does not report which port it binds.
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	address := l.Addr().String()
	l.Close()
	cmd := exec.Command(program(t, "prometheus"), "--config.file", filepath.Join(dir, "prometheus.yml"), "--storage.tsdb.path", filepath.Join(dir, "data"), "--web.listen-address", address)
	var log strings.Builder
	cmd.Stderr = &log
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = cmd.Wait()
		if t.Failed() {
			t.Log(log.String())
		}
	})
	return address
}

// queries returns the PromQL queries of all panels, with the dashboard variables substituted.
func queries(t *testing.T) []string {
	t.Helper()
	text, err := os.ReadFile("../../deploy/grafana/dashboard.json")
	if err != nil {
		t.Fatal(err)
	}
	var dashboard struct {
		Panels []struct {
			Title   string
			Targets []struct{ Expr string }
		}
	}
	if err := json.Unmarshal(text, &dashboard); err != nil {
		t.Fatal(err)
	}
	var all []string
	for _, p := range dashboard.Panels {
		for _, target := range p.Targets {
			all = append(all, strings.NewReplacer("$instance", ".*", "$job", ".*", "$__rate_interval", "10s").Replace(target.Expr))
		}
	}
	if len(all) < 20 {
		t.Fatalf("the dashboard has %d queries", len(all))
	}
	return all
}

// Each dashboard query returns data once Prometheus has scraped a node twice.
func TestDashboard(t *testing.T) {
	address := prometheus(t, start(t))
	deadline := time.Now().Add(testTimeout)
	for _, q := range queries(t) {
		for {
			n, err := countSeries(address, q)
			if err == nil && n > 0 {
				break
			}
			if time.Now().After(deadline) {
				t.Errorf("%s: %d series, %v", q, n, err)
				break
			}
			time.Sleep(100 * time.Millisecond) // poll, because Prometheus does not signal a scrape
		}
	}
}

// countSeries returns the number of series that a query matches.
func countSeries(prometheus, query string) (int, error) {
	r, err := http.Get("http://" + prometheus + "/api/v1/query?query=" + url.QueryEscape(query))
	if err != nil {
		return 0, err
	}
	defer r.Body.Close()
	var answer struct {
		Error string
		Data  struct{ Result []json.RawMessage }
	}
	if err := json.NewDecoder(r.Body).Decode(&answer); err != nil {
		return 0, err
	}
	if answer.Error != "" {
		return 0, errors.New(answer.Error)
	}
	return len(answer.Data.Result), nil
}
