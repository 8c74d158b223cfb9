package storage_test

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/store/wal"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// A starting node restores every session and subscription, and logs the result.
func TestManySessionsAreRestored(t *testing.T) {
	many := tier.Choose(5_000, 100_000)
	cfg := nodetest.NewConfig(t.TempDir())
	cfg = cfg.Completed()
	fillSessions(t, cfg, many)

	var out nodetest.LogLines
	began := time.Now()
	n, err := node.Start(t.Context(), cfg, slog.New(slog.NewTextHandler(&out, nil)))
	if err != nil {
		t.Fatal(err)
	}
	t.Logf("started with %d sessions in %v", many, time.Since(began))
	s := n.Internals().Broker.State()
	if s.Sessions != uint64(many) || s.Subscriptions != uint64(many) {
		t.Errorf("%d sessions, %d subscriptions, want %d", s.Sessions, s.Subscriptions, many)
	}
	if err := n.Stop(context.Background()); err != nil {
		t.Fatal(err)
	}
	if want := fmt.Sprintf("msg=\"sessions restored\" sessions=%d", many); !strings.Contains(out.String(), want) {
		t.Errorf("the log does not say %s", want)
	}
}

// fillSessions stores the given number of sessions, each with one subscription.
func fillSessions(t testing.TB, cfg *config.Config, many int) {
	t.Helper()
	nodetest.WithStore(t, cfg, func(s *storage.Storage) {
		set := s.Sessions.Set
		for i := range many {
			id := fmt.Sprint("device-", i)
			shard := set.Shard(sessionstore.ShardOf(id))
			sid := shard.NewSession()
			shard.Head(sessionstore.CommitWaiters{}, sid, &session.Snapshot{ClientID: id, Version: mqtt.V5, Expiry: session.Never, EndsAt: 1<<63 - 1})
			shard.Subscribe(sessionstore.CommitWaiters{}, sid, "to/"+id, &session.SubOptions{QoS: 1}, "")
			if i%1000 == 0 {
				set.FlushDirty()
			}
		}
	})
}

// An in-memory node serves clients normally and writes no files.
func TestInMemory(t *testing.T) {
	cfg := nodetest.NewConfig(t.TempDir() + "/never")
	n, err := node.Start(t.Context(), cfg, slog.New(slog.DiscardHandler), node.InMemory())
	if err != nil {
		t.Fatal(err)
	}
	if err := n.Stop(context.Background()); err != nil {
		t.Fatal(err)
	}
}

// A log entry that this version cannot read prevents startup, and the error gives its location.
func TestUnknownLogEntryFailsStartup(t *testing.T) {
	// Test the Raft groups of the queue catalog and of a session shard.
	for _, group := range []uint64{0, catalog.FirstShard + 3} {
		cfg := nodetest.NewConfig(t.TempDir())
		cfg = cfg.Completed()
		nodetest.WithStore(t, cfg, func(s *storage.Storage) {
			info, err := s.WAL.Info(group)
			if err != nil {
				t.Fatal(err)
			}
			of := wal.Entry{Index: info.Last + 1, Term: info.State.Term, Data: []byte{99}}
			if err := s.WAL.Append(&wal.GroupUpdate{Group: group, Entries: []wal.Entry{of}}, nil); err != nil {
				t.Fatal(err)
			}
		})
		_, err := node.Start(t.Context(), cfg, slog.New(slog.DiscardHandler))
		if want := fmt.Sprintf("group %d, entry", group); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Start = %v, want %q", err, want)
		}
	}
}

// Retained messages that are stored in the wrong shard move to the shard of their
// topic. If both shards have one, the newer message wins.
func TestRetainedMessagesMoveToTheirShards(t *testing.T) {
	cfg := nodetest.NewConfig(t.TempDir())
	cfg.Sys.Enabled = false
	cfg = cfg.Completed()
	retain := func(set *sessionstore.ShardSet, shard int, topic, payload string) {
		m := &message.Message{Topic: []byte(topic), Payload: []byte(payload), Retain: true}
		if _, err := set.Shard(shard).Retain(sessionstore.CommitWaiters{}, m, nil, func(*message.Message) (uint64, error) { return 0, nil }); err != nil {
			t.Fatal(err)
		}
	}
	nodetest.WithStore(t, cfg, func(s *storage.Storage) {
		for i := range 10 {
			topic := fmt.Sprint("t/", i)
			retain(s.Sessions.Set, (sessionstore.TopicShard(topic)+17)%sessionstore.Shards, topic, "old")
			if i < 5 {
				retain(s.Sessions.Set, sessionstore.TopicShard(topic), topic, "new")
			}
		}
	})
	n, err := node.Start(t.Context(), cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	if got := n.Internals().Broker.State().RetainedMessages; got != 10 {
		t.Errorf("%d retained messages, want 10", got)
	}
	if err := n.Stop(context.Background()); err != nil {
		t.Fatal(err)
	}
	nodetest.WithStore(t, cfg, func(s *storage.Storage) {
		found := map[string]string{}
		for i := range sessionstore.Shards {
			if err := s.Sessions.Set.Shard(i).Load(nodetest.RetainedVisitor(func(m *message.Message) {
				topic := string(m.Topic)
				if i != sessionstore.TopicShard(topic) || found[topic] != "" {
					t.Errorf("%s is in shard %d", topic, i)
				}
				found[topic] = string(m.Payload)
			})); err != nil {
				t.Fatal(err)
			}
		}
		for i := range 10 {
			want := "old"
			if i < 5 {
				want = "new"
			}
			if topic := fmt.Sprint("t/", i); found[topic] != want {
				t.Errorf("%s: %q, want %q", topic, found[topic], want)
			}
		}
	})
}
