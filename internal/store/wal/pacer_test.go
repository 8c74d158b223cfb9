package wal

import (
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

// runPublishers simulates one second of publishers. Each pauses between its messages, and has at
// most window of them unacknowledged. It returns the number of messages and of syncs.
func runPublishers(t *testing.T, publishers, window, size int, pause time.Duration) (messages, syncs int) {
	synctest.Test(t, func(t *testing.T) {
		pacer := new(CommitPacer)
		l := mustOpen(t, Options{FS: vfs.OS{}, Dir: filepath.ToSlash(t.TempDir()), Reserve: 1, Pacer: pacer})
		defer l.Close()
		var running sync.WaitGroup
		sent, end := make([]int, publishers), time.Now().Add(time.Second)
		for p := range publishers {
			running.Go(func() {
				time.Sleep(pause * time.Duration(p) / time.Duration(publishers))
				acks := make(chanWaiter, window)
				for i := uint64(1); time.Now().Before(end); i++ {
					pacer.NotePublisher(uint32(p))
					if err := l.Append(&GroupUpdate{Group: uint64(p + 1), Entries: entries(uint64(p+1), i, i, 1, size)}, acks); err != nil {
						t.Error(err)
						return
					}
					if sent[p]++; sent[p] >= window {
						<-acks
					}
					time.Sleep(pause)
				}
			})
		}
		running.Wait()
		for _, n := range sent {
			messages += n
		}
		syncs = int(l.Stats().Syncs)
	})
	return messages, syncs
}

func TestIndependentPublishersShareSyncs(t *testing.T) {
	// At least one sync per 5 ms bounds the delay of an acknowledgement.
	for _, size := range []int{10, 4 << 10} {
		if messages, syncs := runPublishers(t, 50, 100, size, 10*time.Millisecond); messages != 5000 || syncs < 200 || syncs > 300 {
			t.Errorf("%d messages of %d bytes took %d syncs, want 5000 and one sync per 5 ms", messages, size, syncs)
		}
	}
}

func TestFewPublishersAreNotDelayed(t *testing.T) {
	for _, publishers := range []int{1, 4} {
		if messages, syncs := runPublishers(t, publishers, 100, 10, time.Millisecond); syncs < messages*9/10 {
			t.Errorf("%d messages of %d publishers took only %d syncs", messages, publishers, syncs)
		}
	}
}

func TestWaitingPublishersKeepTheirThroughput(t *testing.T) {
	if messages, _ := runPublishers(t, 16, 1, 10, time.Millisecond); messages < 16_000*98/100 {
		t.Errorf("%d messages, want about 16,000", messages)
	}
}
