package admin

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/test/support/faultydisk"
)

// On a disk without free bytes, a stop is recorded as a stop and a crash as a crash. The newest
// events survive both, once.
func TestTimelineOnFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := faultydisk.New(1)
		dir, err := datadir.Open(disk, "/d")
		if err != nil {
			t.Fatal(err)
		}
		o := TimelineOptions{Node: "n1", Dir: dir, Log: slog.New(slog.DiscardHandler), CountClients: func() int { return 0 }}
		stopped, cancel := context.WithCancel(t.Context())
		cancel()
		l := OpenTimeline(o)
		for life, crashes := range []bool{false, true, false, false, true} {
			l.save()
			disk.SetCapacity(disk.Used())
			last := ""
			for i := range 1 + 100*(life%2) { // more than the reserve holds in every other run
				time.Sleep(time.Second)
				last = fmt.Sprint(life, "/", i, strings.Repeat(".", 400))
				l.add(adminapi.TimelineEvent{Kind: alarmEvent, Code: fmt.Sprint(life), Text: last})
			}
			if crashes {
				l.save()
			} else {
				l.Run(stopped)
			}
			disk.SetCapacity(1 << 30)
			time.Sleep(time.Second)
			l = OpenTimeline(o)
			all := l.events()
			if start := all[len(all)-1].Text; strings.Contains(start, "crash") != crashes {
				t.Errorf("run %d: %s", life, start)
			}
			if n := len(slices.DeleteFunc(all, func(e adminapi.TimelineEvent) bool { return e.Text != last })); n != 1 {
				t.Errorf("run %d: the last alarm is recorded %d times", life, n)
			}
		}
	})
}
