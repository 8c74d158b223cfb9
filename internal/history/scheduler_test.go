package history

import (
	"context"
	"crypto/rand"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// No query reads more than maxRead bytes at a time, however large the blocks are.
func TestReadsAreBounded(t *testing.T) {
	var log memoryLog
	picture := make([]byte, 300_000)
	rand.Read(picture)
	for i := range 2 * stride {
		log.storeMessages(int64(i+1), "cam", string(picture))
	}
	archive := NewArchive(&log)
	for _, q := range []Query{{}, {Newest: true}, {MaxBytes: 1}, {Cut: &LiveCutover{}}} {
		q.Filter, q.Until, q.Limit = "#", 1000, 1000
		if page, err := archive.Find(t.Context(), &q); err != nil || !page.More || q.MaxBytes == 1 && len(page.List) != 1 {
			t.Fatalf("%+v: %d messages, %v", q, len(page.List), err)
		}
	}
	if _, err := NewTopicIndex(&log).Tree(t.Context(), &TopicTreeQuery{Until: 5, Limit: 1}); err != nil || log.largestRead > maxRead {
		t.Errorf("%d bytes were read at a time, %v", log.largestRead, err)
	}
}

// In virtual time, long queries share half of one slot, and a short query passes them.
func TestSchedulerPrefersShortQueries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := NewScheduler(1)
		ctx, cancel := context.WithCancel(t.Context())
		var steps atomic.Int64
		step := func() error { steps.Add(1); time.Sleep(minPause); return nil }
		var running sync.WaitGroup
		for range 50 {
			running.Go(func() {
				for ctx := s.WithQuery(ctx); runStep(ctx, step) == nil; {
				}
			})
		}
		time.Sleep(2000*minPause - 1)
		before, short := steps.Load(), s.WithQuery(ctx)
		for range 3 {
			if err := runStep(short, step); err != nil {
				t.Error(err)
			}
		}
		if waited := steps.Load() - before; before != 1000 || waited > 12 {
			t.Errorf("%d steps ran in the time of 2000, and %d during a query of 3 steps", before, waited)
		}
		cancel()
		if running.Wait(); s.free != 1 {
			t.Errorf("%d slots are free", s.free)
		}
	})
}
