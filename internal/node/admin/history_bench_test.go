package admin_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/historyservice"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// storedBlocks receives the result of each write of blocks to the log.
type storedBlocks chan error

func (s storedBlocks) Proposed(o replog.Outcome) { s <- o.Err }

// fillDay stores one day of history in the blocks that a node with two event loops would produce:
// 1,000 topics and 100 retained messages per second.
func fillDay(b *testing.B, s *storage.Storage, from time.Time) {
	rng := tier.NewRand(b)
	var now atomic.Int64
	now.Store(from.UnixMilli())
	p := s.Queues.History().Partitions()[0]
	stored, underWay := make(storedBlocks, 1000), 0
	await := func(limit int) {
		for ; underWay > limit; underWay-- {
			if err := <-stored; err != nil {
				b.Error(err)
			}
		}
	}
	var end uint64   // end offset of the log
	var due []uint64 // runs to summarize; access is synchronized by Flush
	r := history.NewRecorder(history.Options{Loops: 2, Now: now.Load, Store: func(_ context.Context, _ uint64, blocks [][]byte) (uint64, error) {
		var batch partition.Batch
		p.Begin(&batch, nil, now.Load())
		for _, block := range blocks {
			// Cannot fail: there is no size limit.
			_, _ = batch.Add(&partition.Message{Payload: block})
		}
		await(500)
		underWay++
		end += uint64(len(blocks))
		if run, ok := history.CompletedRun(end, len(blocks)); ok {
			defer await(0)
			due = append(due, run)
		}
		return 0, p.Propose(batch.Command(), stored)
	}})
	for i := range 86_400 * 100 {
		id := fmt.Sprint("sensor-", i%1000)
		m := message.Message{Topic: []byte("plant/" + id + "/temperature"), Payload: fmt.Appendf(nil, `{"value":%.2f,"unit":"C"}`, 15+10*rng.Float64()), Retain: true}
		if r.AddFrom(i%2, now.Add(10), id, "", &m, 0); i%100 == 99 {
			_, _ = r.Flush(b.Context()) // await reports any failure
			for ; len(due) > 0; due = due[1:] {
				if err := r.Summarize(b.Context(), historyservice.Blocks(p), due[0]); err != nil {
					b.Fatal(err)
				}
			}
		}
	}
	r.Stop()
	await(0)
}

// BenchmarkDayOfHistory measures queries on one day of history, both the first query after startup
// and repeated ones.
func BenchmarkDayOfHistory(b *testing.B) {
	cfg, from, ctx := nodetest.NewConfig(b.TempDir()), time.Now().Add(-24*time.Hour), b.Context()
	cfg.Admin.Address = "127.0.0.1:0"
	cfg.History.MaxAge, cfg.History.MaxBytes = 48*time.Hour, config.GiB
	nodetest.WithStore(b, cfg, func(s *storage.Storage) { fillDay(b, s, from) })
	n, err := node.Start(ctx, cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		b.Fatal(err)
	}
	defer func() { _ = n.Stop(context.Background()) }()
	for i := range 1000 { // the current retained messages
		m := message.Message{Topic: fmt.Append(nil, "plant/sensor-", i, "/temperature"), Payload: []byte("20"), Retain: true}
		if err := n.Internals().Broker.Retained.Store().Set(&m); err != nil {
			b.Fatal(err)
		}
	}
	for _, ask := range []struct {
		path string
		want int
	}{
		{"messages?filter=plant/sensor-7/temperature&limit=1000&since=FROM&until=TO", 360},
		{"retained?filter=%23&at=FROM", 1000},
		{"topics?limit=1000&at=FROM", 1000},
	} {
		var took []string
		for _, hour := range []time.Duration{7, 7, 15, 15, 20} {
			at := from.Add(hour * time.Hour).UTC()
			path := strings.NewReplacer("FROM", at.Format(time.RFC3339), "TO", at.Add(time.Hour).Format(time.RFC3339)).Replace(ask.path)
			began, used := time.Now(), nodetest.ProcessorTime()
			if got := countItems(b, "http://"+n.AdminAddr().String()+"/api/v1/history/"+path); got != ask.want {
				b.Fatalf("%s: %d, want %d", path, got, ask.want)
			}
			took = append(took, fmt.Sprintf("%d (%d)", time.Since(began).Milliseconds(), (nodetest.ProcessorTime()-used)/1e6))
		}
		b.Logf("%s, ms (of the processor): %v", ask.path, took)
	}
}

// countItems fetches a page and returns its length, retrying while the index is being built.
func countItems(b *testing.B, url string) int {
	for {
		answer, err := http.Get(url)
		if err != nil {
			b.Fatal(err)
		}
		var page struct {
			Items []json.RawMessage
		}
		if err := errors.Join(json.NewDecoder(answer.Body).Decode(&page), answer.Body.Close()); err != nil {
			b.Fatal(err)
		}
		if answer.StatusCode != http.StatusServiceUnavailable {
			return len(page.Items)
		}
	}
}
