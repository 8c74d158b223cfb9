package node

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/millrace-mq/millrace/test/wire"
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
	cfg := testConfig(b.TempDir())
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
	n, err := Start(b.Context(), cfg, slog.New(slog.DiscardHandler), InMemory())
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
	before := processorTime()
	b.ResetTimer()
	for i := 0; i < b.N; i += batch {
		c.Write(all)
		c.Ping()
	}
	b.ReportMetric(float64(processorTime()-before)/float64((b.N+batch-1)/batch*batch), "cpu-ns/message")
}

func processorTime() int64 {
	var u syscall.Rusage
	syscall.Getrusage(syscall.RUSAGE_SELF, &u)
	return u.Utime.Nano() + u.Stime.Nano()
}
