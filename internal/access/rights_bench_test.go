package access_test

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// BenchmarkPublishWithRules measures the CPU time of one 100-byte QoS 0 message, sent in batches of
// 1,000. It runs without an ACL file, and with 1, 10 and 1,000 rules that apply to the client, of
// which the last allows the publish. The parameter "to" is the number of subscribers, each allowed
// to receive only part of what its filter matches.
func BenchmarkPublishWithRules(b *testing.B) {
	for _, to := range []int{0, 1, 10} {
		for _, rules := range []int{0, 1, 10, 1000} {
			b.Run(fmt.Sprintf("to=%d/rules=%d", to, rules), func(b *testing.B) { benchmarkRules(b, to, rules) })
		}
	}
}

func benchmarkRules(b *testing.B, to, rules int) {
	cfg := nodetest.NewConfig(b.TempDir())
	if rules > 0 {
		text := []string{"rules:", `- {deny: subscribe, topics: ["site/secret/#"]}`}
		for i := range rules {
			text = append(text, fmt.Sprintf(`- {allow: all, topics: ["site/%d/+/state"]}`, i))
		}
		cfg.Access.Rules = filepath.Join(b.TempDir(), "rules.yaml")
		if err := os.WriteFile(cfg.Access.Rules, []byte(strings.Join(text, "\n")), 0o600); err != nil {
			b.Fatal(err)
		}
	}
	n, err := node.Start(b.Context(), cfg, slog.New(slog.DiscardHandler), node.InMemory())
	if err != nil {
		b.Fatal(err)
	}
	defer n.Stop(b.Context())
	dial := func(id string) *wire.Conn {
		c := wire.Dial(b, wire.TCP, n.Addr("mqtt").String(), wire.V311, id)
		c.Join(wire.Connect{ClientID: id, Clean: true})
		return c
	}
	for i := range to {
		c := dial(fmt.Sprint("reader-", i))
		c.Subscribe("site/#", 0)
		go func() { // ends with the connection
			buf := make([]byte, 1<<20)
			for {
				if _, err := c.Net().Read(buf); err != nil {
					return
				}
			}
		}()
	}
	const batch = 1000
	one := wire.Publish{Topic: fmt.Sprintf("site/%d/lamp/state", max(0, rules-1)), Payload: strings.Repeat("x", 100)}.Bytes(wire.V311)
	all := []byte(strings.Repeat(string(one), batch))
	c := dial("writer")
	before := nodetest.ProcessorTime()
	b.ResetTimer()
	for i := 0; i < b.N; i += batch {
		c.Write(all)
		c.Ping()
	}
	b.ReportMetric(float64(nodetest.ProcessorTime()-before)/float64((b.N+batch-1)/batch*batch), "cpu-ns/message")
}

// BenchmarkAccessOverhead compares the CPU time per message inside a tenant, and with cached HTTP
// decisions, to that with a rules file. The three nodes take turns. In each turn, one publisher
// sends 50 messages of 100 bytes, over the given number of topics, to one subscriber.
func BenchmarkAccessOverhead(b *testing.B) {
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusNoContent) }))
	defer service.Close()
	rules := filepath.Join(b.TempDir(), "rules.yaml")
	if err := os.WriteFile(rules, []byte(`rules: [{allow: all, topics: ["site/#"]}]`), 0o600); err != nil {
		b.Fatal(err)
	}
	for _, load := range []struct{ topics, burst int }{{1, 1}, {50, 1}, {1, 50}, {50, 50}} {
		b.Run(fmt.Sprintf("topics=%d/burst=%d", load.topics, load.burst), func(b *testing.B) {
			var turns [3]func()
			for i := range turns {
				cfg := nodetest.NewConfig(b.TempDir())
				if cfg.History.Enabled, cfg.Access.Rules = false, rules; i == 1 {
					cfg.Access.Tenant = "acme"
				} else if i == 2 {
					cfg.Access.Rules, cfg.Access.Authorization.HTTP.URL = "", config.URL(service.URL)
				}
				turns[i] = prepareTurn(b, cfg, load.topics, load.burst)
				turns[i]()
			}
			var spent [3]float64
			for b.Loop() {
				for i, turn := range turns {
					before := nodetest.ProcessorTime()
					for range 10 * load.burst {
						turn()
					}
					spent[i] += float64(nodetest.ProcessorTime() - before)
				}
			}
			b.ReportMetric(spent[0]/float64(500*load.burst*b.N), "cpu-ns/message")
			b.ReportMetric(spent[1]/spent[0], "tenant/rules")
			b.ReportMetric(spent[2]/spent[0], "http/rules")
		})
	}
}

func prepareTurn(b *testing.B, cfg *config.Config, topics, burst int) func() {
	n, err := node.Start(b.Context(), cfg, slog.New(slog.DiscardHandler), node.InMemory())
	if err != nil {
		b.Fatal(err)
	}
	b.Cleanup(func() { n.Stop(context.Background()) })
	var ends [2]*wire.Conn
	for i := range ends {
		ends[i] = wire.Dial(b, wire.TCP, n.Addr("mqtt").String(), wire.V311, "")
		ends[i].Join(wire.Connect{ClientID: fmt.Sprint(i), Clean: true})
	}
	ends[1].Subscribe("site/#", 0)
	from, to := ends[0].Net(), ends[1].Net()
	from.SetDeadline(time.Now().Add(time.Hour))
	to.SetDeadline(time.Now().Add(time.Hour))
	var all []byte
	for i := range 50 {
		all = append(all, wire.Publish{Topic: fmt.Sprintf("site/%02d/lamp/state", i%topics), Payload: strings.Repeat("x", 100)}.Bytes(wire.V311)...)
	}
	return func() {
		for part := range slices.Chunk(all, len(all)/50*burst) {
			from.Write(part)
			if _, err := io.ReadFull(to, part); err != nil {
				b.Fatal(err)
			}
		}
	}
}
