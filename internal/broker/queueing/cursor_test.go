package queueing_test

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// A stream cursor is deleted with its session, even if the session ended with the process or
// expired while the node was down.
func TestStreamCursorsAreDeletedWithTheirSessions(t *testing.T) {
	for _, durable := range []bool{true, false} {
		t.Run(fmt.Sprint("durable=", durable), func(t *testing.T) {
			cfg := nodetest.NewConfig(t.TempDir())
			cfg.Sessions.Durable = durable
			cfg = cfg.Completed()
			leaveCursors(t, cfg)
			n, err := node.Start(t.Context(), cfg, slog.New(slog.DiscardHandler))
			if err != nil {
				t.Fatal(err)
			}
			defer n.Stop(context.Background())
			want := []string{"a/group", "b/group"}
			if durable {
				want = append(want, "a/$stream/5/alive/", "b/$stream/5/alive/")
			}
			slices.Sort(want)
			var got []string
			for began := time.Now(); time.Since(began) < 20*time.Second; time.Sleep(time.Millisecond) {
				got = nil
				for _, q := range n.Internals().Store.Queues.Queues() {
					for _, p := range q.Status() {
						for _, g := range p.Groups {
							if name := q.Name + "/" + g.Name; !slices.Contains(got, name) {
								got = append(got, name)
							}
						}
					}
				}
				if slices.Sort(got); slices.Equal(got, want) {
					return
				}
			}
			t.Errorf("groups %q, want %q", got, want)
		})
	}
}

// leaveCursors creates two queues, each with a consumer group and cursors for three clients. It
// stores sessions for two of the clients; one expires before the next start.
func leaveCursors(t *testing.T, cfg *config.Config) {
	t.Helper()
	s, err := nodetest.OpenStore(t.Context(), cfg, nodetest.IdleScheduler{})
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"a", "b"} {
		settings := catalog.DefaultSettings()
		settings.Partitions = 2
		q, err := s.Queues.Create(t.Context(), name, settings)
		if err != nil {
			t.Fatal(err)
		}
		for _, g := range []partition.GroupSpec{
			{Name: "group"}, {Name: "$stream/5/clean/", Stream: true}, {Name: "$stream/5/alive/", Stream: true}, {Name: "$stream/5/ended/", Stream: true},
		} {
			answers := make(chan error, 1)
			q.EnsureGroup(&g, func(err error) { answers <- err })
			if err := <-answers; err != nil {
				t.Fatal(err)
			}
		}
	}
	if s.Sessions != nil {
		for id, ends := range map[string]int64{"alive": 1<<63 - 1, "ended": time.Now().UnixMilli() - 1000} {
			shard := s.Sessions.Set.Shard(sessionstore.ShardOf(id))
			sid := shard.NewSession()
			shard.Head(sessionstore.CommitWaiters{}, sid, &session.Snapshot{ClientID: id, Version: mqtt.V5, Expiry: 60, EndsAt: ends})
			for _, name := range []string{"a", "b"} {
				shard.Subscribe(sessionstore.CommitWaiters{}, sid, "$stream/"+name, &session.SubOptions{QoS: 1}, "$stream/5/"+id+"/")
			}
		}
		for s.Sessions.Set.FlushDirty(); !s.Sessions.Set.Idle(); s.Sessions.Set.FlushDirty() {
			time.Sleep(time.Millisecond)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

// Each session has a cursor of its own, so the end of one cannot delete that of its successor. A
// subscription that is repeated or refused adds no cursor.
func TestCursorIsNotInherited(t *testing.T) {
	n := nodetest.Start(t, t.TempDir(), func(c *config.Config) { c.Limits.MaxSubscriptions = 1 })
	nodetest.Join(t, n, "publisher", false).Publish(wire.Publish{Topic: "$queue/jobs/a", Payload: "m", QoS: 1})
	previous := ""
	for range 2 {
		c := nodetest.Join(t, n, "reader", false)
		c.Write(wire.Subscribe(wire.V5, c.ID(), []wire.Sub{{Filter: "$stream/jobs/b"}, {Filter: "$stream/jobs/b"}, {Filter: "$stream/jobs/c"}}))
		c.Expect(wire.SUBACK)
		c.Subscribe("$stream/jobs/b", 0)
		var cursors []queues.GroupStatus
		for began := time.Now(); len(cursors) != 1 && time.Since(began) < 20*time.Second; time.Sleep(time.Millisecond) {
			cursors = n.Internals().Store.Queues.Find([]byte("jobs")).Status()[0].Groups
		}
		if len(cursors) != 1 || cursors[0].Name == previous {
			t.Fatalf("the cursors are %+v, and the previous session had %q", cursors, previous)
		}
		previous = cursors[0].Name
		c.Leave()
	}
}
