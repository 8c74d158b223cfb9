//go:build unix

package storage_test

import (
	"fmt"
	"log/slog"
	"sync"
	"testing"

	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

// These benchmarks cover everything below the broker that a durable message passes through: the
// session shards, their replicated logs, the WAL with its fsync in the temporary directory, and the
// tables. One operation is one message or session. Wall time depends on the disk, so they also
// report the CPU time of all threads (cpu-ns/op).

// benchTurn is the number of commands appended between flushes, as in one turn of a busy event
// loop. benchFlight is the maximum number of uncommitted commands.
const (
	benchTurn   = 64
	benchFlight = 1024
)

// flight is a sessionstore.CommitWaiter that limits the number of uncommitted commands.
type flight struct {
	b    *testing.B
	room chan struct{}
	wg   sync.WaitGroup
}

func newFlight(b *testing.B) *flight { return &flight{b: b, room: make(chan struct{}, benchFlight)} }

// Expect implements sessionstore.CommitWaiter.
func (f *flight) Expect() {}

// single waits for the commit of one command.
type single struct{ *flight }

// Done implements sessionstore.CommitWaiter.
func (s *single) Done(_ uint64, err error) bool {
	if err != nil {
		s.b.Error(err)
	}
	<-s.room
	s.wg.Done()
	return false
}

// next blocks until another command may be appended, and returns a waiter for it. It flushes the
// shards regularly so that appended commands are proposed.
func (f *flight) next(n int, set *sessionstore.ShardSet) *single {
	if n%benchTurn == 0 {
		set.FlushDirty()
	}
	select {
	case f.room <- struct{}{}:
	default:
		set.FlushDirty()
		f.room <- struct{}{}
	}
	f.wg.Add(1)
	return &single{f}
}

func benchStore(b *testing.B, dir string) *storage.Storage {
	b.Helper()
	cfg := config.Default()
	cfg.Node.DataDir = dir
	cfg = cfg.Completed()
	s, err := nodetest.OpenStore(b.Context(), cfg, nodetest.IdleScheduler{})
	if err != nil {
		b.Fatal(err)
	}
	return s
}

// cpu returns the CPU time that the process has used, in nanoseconds.
func cpu(b *testing.B) int64 {
	var u unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &u); err != nil {
		b.Fatal(err)
	}
	return u.Utime.Nano() + u.Stime.Nano()
}

// measured runs f under the benchmark timer, including the time to write the tables.
func measured(b *testing.B, s *storage.Storage, f func(fl *flight)) {
	b.Helper()
	fl := newFlight(b)
	b.ReportAllocs()
	b.ResetTimer()
	began := cpu(b)
	f(fl)
	s.Sessions.Set.FlushDirty()
	fl.wg.Wait()
	if err := s.Sessions.Tables.Sync(); err != nil {
		b.Fatal(err)
	}
	b.StopTimer()
	b.ReportMetric(float64(cpu(b)-began)/float64(b.N), "cpu-ns/op")
	if err := s.Close(); err != nil {
		b.Fatal(err)
	}
}

func BenchmarkKeptRetained(b *testing.B) {
	for _, c := range []struct {
		name   string
		topics int // 0 means a new topic for each message
	}{{"new", 0}, {"again", 10_000}} {
		b.Run(c.name, func(b *testing.B) {
			s := benchStore(b, b.TempDir())
			set := s.Sessions.Set
			measured(b, s, func(fl *flight) {
				m := &message.Message{Payload: make([]byte, 64), QoS: 1, Retain: true}
				for n := range b.N {
					w := fl.next(n, set)
					i := n
					if c.topics > 0 {
						i = n % c.topics
					}
					m.Topic = fmt.Appendf(m.Topic[:0], "site/7/device/%d/state", i)
					if _, err := set.Shard(sessionstore.TopicShard(m.Topic)).Retain(sessionstore.CommitWaiters{First: w}, m, nil, func(*message.Message) (uint64, error) { return 0, nil }); err != nil {
						b.Fatal(err)
					}
				}
			})
		})
	}
}

// BenchmarkKeptOffline measures storing QoS 1 messages for offline sessions, with and without
// removing them again.
func BenchmarkKeptOffline(b *testing.B) {
	const sessions = 100
	for _, drained := range []bool{false, true} {
		name := "stored"
		if drained {
			name = "drained"
		}
		b.Run(name, func(b *testing.B) {
			s := benchStore(b, b.TempDir())
			set := s.Sessions.Set
			var shards [sessions]*sessionstore.Shard
			var ids, last [sessions]uint64
			for i := range shards {
				id := fmt.Sprint("device-", i)
				shards[i] = set.Shard(sessionstore.ShardOf(id))
				ids[i] = shards[i].NewSession()
				shards[i].Head(sessionstore.CommitWaiters{}, ids[i], &session.Snapshot{ClientID: id, Version: mqtt.V5, Expiry: session.Never})
			}
			measured(b, s, func(fl *flight) {
				payload := make([]byte, 64)
				var owed [sessions][]uint64
				for n := range b.N {
					w, i := fl.next(n, set), n%sessions
					m := (&message.Message{Topic: []byte("to/device"), Payload: payload, QoS: 1}).Keep()
					last[i], _ = shards[i].Keep(sessionstore.CommitWaiters{First: w}, ids[i], last[i], &session.SnapshotMessage{QoS: 1, Message: m}, nil, nil)
					m.Release()
					if owed[i] = append(owed[i], last[i]); drained && len(owed[i]) > 20 {
						shards[i].Drop(sessionstore.CommitWaiters{}, ids[i], owed[i][0], false, false)
						owed[i] = owed[i][1:]
					}
				}
			})
		})
	}
}

// BenchmarkRestoreSessions measures the startup time until readiness, per stored session with one
// subscription.
func BenchmarkRestoreSessions(b *testing.B) {
	cfg := nodetest.NewConfig(b.TempDir())
	cfg = cfg.Completed()
	fillSessions(b, cfg, b.N)
	b.ReportAllocs()
	b.ResetTimer()
	began := cpu(b)
	n, err := node.Start(b.Context(), cfg, slog.New(slog.DiscardHandler))
	if err != nil {
		b.Fatal(err)
	}
	b.StopTimer()
	b.ReportMetric(float64(cpu(b)-began)/float64(b.N), "cpu-ns/op")
	if got := n.Internals().Broker.State().Sessions; got != uint64(b.N) {
		b.Errorf("%d sessions, want %d", got, b.N)
	}
	if err := n.Stop(b.Context()); err != nil {
		b.Fatal(err)
	}
}
