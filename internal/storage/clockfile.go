package storage

import (
	"encoding/json"
	"log/slog"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/clock"
	"github.com/millrace-mq/millrace/internal/datadir"
)

// clockFileWriter saves the node's time in its folder, so that it goes on from one run to the next
// whatever happens to the date.
type clockFileWriter struct {
	clock   *clock.Clock
	dir     *datadir.Dir
	log     *slog.Logger
	running sync.WaitGroup
	ended   chan struct{}
}

// continueTime has a clock go on from where it was when the folder was last used.
func continueTime(c *clock.Clock, dir *datadir.Dir, log *slog.Logger, rejoins bool) {
	var m clock.SavedTime
	if err := dir.ReadJSON(datadir.ClockFile, &m); err != nil {
		log.Warn("the time of the last run is not known, the node goes by the date", "error", err)
		m = clock.SavedTime{}
	}
	if rejoins {
		c.ContinueAmongPeers(m)
	} else if m.Node != 0 { // one that has just joined has the time of the others
		c.Continue(m)
	}
}

// keepTime watches over a clock until stop. It is called when the node has met a majority: a time
// that may be wrong is not saved.
func keepTime(c *clock.Clock, dir *datadir.Dir, log *slog.Logger) *clockFileWriter {
	if by := c.Settle(); by != 0 {
		log.Warn("the date of this machine and the time of another node disagree; this node goes by the other one: check the dates of all", "ahead", by.Round(time.Second).String())
	}
	k := &clockFileWriter{clock: c, dir: dir, log: log, ended: make(chan struct{})}
	k.note(0)
	k.running.Go(func() { c.Run(k.ended, k.note) })
	return k
}

// note keeps the present moment for the next run. If the disk does not take it, an earlier one does
// nearly as well.
func (k *clockFileWriter) note(set time.Duration) {
	if set != 0 {
		k.log.Info("the date of the system was set; the node counts on", "by", set.String())
	}
	if err := k.dir.Write(datadir.ClockFile, k.text()); err != nil {
		k.log.Warn("the time is not noted for the next start", "file", datadir.ClockFile, "error", err)
	}
}

// text is what CLOCK says of the present moment.
func (k *clockFileWriter) text() string {
	b, _ := json.Marshal(k.clock.Mark()) // numbers and a string
	return string(b) + "\n"
}

// stop ends the watch.
func (k *clockFileWriter) stop() {
	close(k.ended)
	k.running.Wait()
	k.note(0)
}
