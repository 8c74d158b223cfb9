package storage

import (
	"encoding/json"
	"log/slog"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// clockFileWriter saves the node's clock in the data directory. After a restart, the clock
// continues from the saved time, even if the system clock was changed.
type clockFileWriter struct {
	clock   *clock.Clock
	dir     *datadir.Dir
	log     *slog.Logger
	running sync.WaitGroup
	ended   chan struct{}
	failing bool // the last write failed, and that was logged
}

// continueTime resumes the clock from the time saved in the data directory. The argument rejoins is
// true if the node is restarting as a member of a multi-node cluster. It returns the date of the
// saved time, or the zero time.
func continueTime(c *clock.Clock, dir *datadir.Dir, log *slog.Logger, rejoins bool) (saved time.Time) {
	var m clock.SavedTime
	if err := dir.ReadJSON(datadir.ClockFile, &m); err != nil {
		log.Warn("failed to read the clock value saved in the data directory; using the system clock", "error", err)
		m = clock.SavedTime{}
	}
	if rejoins {
		c.ContinueAmongPeers(m)
	} else if m.Node != 0 { // without a saved time, keep the time received when joining
		c.Continue(m)
	}
	if m.Date != 0 {
		saved = time.UnixMilli(m.Date)
	}
	return saved
}

// startClockWriter starts a goroutine that saves the node's time until stop is called. It must not
// be called before the node has contacted a quorum. Until then, the node's time may be wrong, and a
// wrong time must never be saved.
func startClockWriter(c *clock.Clock, dir *datadir.Dir, log *slog.Logger) *clockFileWriter {
	if by := c.Settle(); by != 0 {
		log.Warn("system clock disagrees with a peer's time, so this node is using the peer's time; check the clocks of all nodes", "ahead", by.Round(time.Second).String())
	}
	k := &clockFileWriter{clock: c, dir: dir, log: log, ended: make(chan struct{})}
	saved := k.save(0)
	k.running.Go(func() { c.Run(k.ended, saved, k.save) })
	return k
}

// save writes the current time for the next start, and reports whether that succeeded. The argument
// is the amount by which the system clock was just changed, or 0 if it was not changed. Calls must
// not overlap.
func (w *clockFileWriter) save(set time.Duration) bool {
	if set != 0 {
		w.log.Info("system clock was changed", "by", set.String())
	}
	err := w.dir.Write(datadir.ClockFile, w.text())
	if err != nil && !w.failing {
		w.log.Warn("failed to save the node's clock value in the data directory; retrying", "file", datadir.ClockFile, "error", err)
	}
	w.failing = err != nil
	return err == nil
}

// text returns the contents of the CLOCK file for the current time.
func (w *clockFileWriter) text() string {
	b, _ := json.Marshal(w.clock.Mark()) // cannot fail: only numbers and a string
	return string(b) + "\n"
}

// stop waits for the goroutine to exit and saves the time once more.
func (w *clockFileWriter) stop() {
	close(w.ended)
	w.running.Wait()
	w.save(0)
}
