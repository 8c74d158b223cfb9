package cluster

import (
	"context"
	"flag"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/tools/bench/chart"
)

var (
	soakDuration = flag.Duration("soak", time.Minute, "duration of TestSoak; it checks for leaks if this is at least an hour")
	soakPlot     = flag.String("soak-plot", "", "SVG `file` for the charts of TestSoak")
)

// soakSettings keep all data for at most five minutes, so that a node reaches a steady state within
// the first third of a run. A read cache of the default size would take over an hour to fill, which
// looks like a leak.
var soakSettings = []string{
	"presence.enabled=true", "presence.expiry=5m", "history.max_age=5m", "limits.group_backlog_expiry=5m", "admin.pprof=true",
	"queues.declared.jobs.partitions=3", "queues.declared.jobs.lease=10s", "queues.declared.audit.partitions=1", "queues.read_cache=1MiB",
	"connectors.db.keep_written=5m", "connectors.db.timeout=2s",
	"connectors.db.out={from: $tenants/+/telemetry/+, to: readings, columns: {id: id, n: payload.n}}",
}

// Under mixed load, bursts of overload and faults, no acknowledged message is lost and no resource
// leaks, on the nodes or on their standby. That includes disk space, although one member of a
// persistent group never acknowledges its messages, and another consumer is dead until the end.
// `make test-long NAME=soak` runs this test for 90 minutes.
func TestSoak(t *testing.T) {
	tier.SkipInGate(t, "runs for at least a minute")
	db := database.StartPostgres(t)
	db.Query("CREATE TABLE readings (id text, n int)")
	c := start(t, 3, append(soakSettings, "connectors.db.url="+db.URL())...)
	c.callAPI(within(t), 0, http.MethodPost, "/api/v1/user-import",
		fmt.Sprintf("username,tenant,password_hash\nbackend,*,%s\nacme,acme,%[1]s\nglobex,globex,%[1]s\n", users.HashSecret([]byte(soakPassword))))
	c.awaitUsers("", 3)
	c.settle("jobs", 3)
	standby, standbyAdmin := c.addStandby(t, "west")

	s := &soak{nodes: c, db: db, standby: standby, load: startSoakLoad(t, c), began: time.Now(), series: map[string][][]chart.Point{}}
	s.processes, s.admins = append(slices.Clone(c.list), standby), append(slices.Clone(c.admin), standbyAdmin)
	interval := max(*soakDuration/180, 5*time.Second)
	for n := 1; time.Since(s.began) < *soakDuration && !t.Failed(); n++ {
		hasFault, hasBurst := n%6 == 3, n%6 == 5
		switch {
		case hasFault:
			s.load.checkProgress(t)
			c.awaitStandby(t, time.Now())
			s.injectFault(n / 6)
		case hasBurst:
			s.load.flood(interval / 3)
		default:
			c.callAPI(within(t), n%3, http.MethodPost, "/api/v1/reload", "")
			c.callAPI(within(t), n%3, http.MethodGet, "/api/v1/history/messages?filter=%24tenants/acme/command/1", "")
		}
		time.Sleep(time.Until(s.began.Add(time.Duration(n) * interval)))
		s.sample(hasFault || hasBurst)
	}
	if *soakPlot != "" {
		s.plot(*soakPlot)
	}
	if *soakDuration >= time.Hour {
		s.checkGrowth()
	}
	s.load.finish(t, db)
	c.awaitStandby(t, time.Now())
}

// soak is one run of TestSoak.
type soak struct {
	*nodes
	db      *database.Postgres
	load    *soakLoad
	began   time.Time
	standby *process.Node
	// processes and their admin addresses are those of the nodes, followed by the standby's.
	processes []*process.Node
	admins    []string

	// The X of each point is in minutes.
	series       map[string][][]chart.Point // by title in soakGauges, and by process
	p99, longest []chart.Point
}

// soakGauge is a measurement of each process. The standby has no metric of Millrace's own.
type soakGauge struct {
	title, metric string // an empty metric stands for the size of the data directory
	unit          float64
}

var soakNames = []string{"node 1", "node 2", "node 3", "standby"}

var soakGauges = []soakGauge{
	{"Resident memory, MiB", "process_resident_memory_bytes", 1 << 20},
	{"Heap at the last garbage collection, MiB", "millrace_memory_in_use_bytes", 1 << 20},
	{"Goroutines", "go_goroutines", 1},
	{"File descriptors", "process_open_fds", 1},
	{"Data directory, MiB", "", 1 << 20},
}

// injectFault applies each kind of fault in turn, and repairs it. The first node and the standby
// are never restarted, because a restart would hide their leaks.
func (s *soak) injectFault(n int) {
	const outage = 8 * time.Second // long enough for a node to be declared down
	victim := 1 + n/6%2
	switch n % 6 {
	case 0:
		s.kill(victim)
		time.Sleep(outage)
		s.up(victim)
	case 1:
		s.set(victim, "")
		s.list[victim].Stop()
		s.up(victim)
	case 2, 3, 4:
		paused := []*process.Node{s.list[0], s.list[victim], s.standby}[n%6-2]
		paused.Pause()
		time.Sleep(outage)
		paused.Resume()
	case 5:
		s.db.Kill()
		time.Sleep(outage)
		s.db.Start()
	}
}

// sample ends an interval.
func (s *soak) sample(isDisturbed bool) {
	minute := time.Since(s.began).Minutes()
	progress := fmt.Sprintf("minute %.1f: fault or burst %t", minute, isDisturbed)
	if waits := s.load.takeWaits(); len(waits) > 0 {
		p99, longest := waits[len(waits)*99/100], waits[len(waits)-1]
		if s.longest = append(s.longest, chart.Point{X: minute, Y: longest.Seconds()}); !isDisturbed {
			s.p99 = append(s.p99, chart.Point{X: minute, Y: p99.Seconds() * 1000})
		}
		progress += fmt.Sprintf(", p99 %v, longest %v", p99.Round(time.Millisecond), longest.Round(time.Millisecond))
	}
	for i, p := range s.processes {
		p.Alive()
		progress += "; " + soakNames[i]
		values := s.readGauges(i)
		for _, g := range soakGauges {
			if value, ok := values[g.title]; ok {
				if len(s.series[g.title]) == i {
					s.series[g.title] = append(s.series[g.title], nil)
				}
				s.series[g.title][i] = append(s.series[g.title][i], chart.Point{X: minute, Y: value})
				progress += fmt.Sprintf(" %.0f", value)
			}
		}
	}
	s.t.Log(progress)
}

// readGauges returns the values of soakGauges for a process, by title.
func (s *soak) readGauges(i int) map[string]float64 {
	ctx, cancel := context.WithTimeout(s.t.Context(), testTimeout)
	defer cancel()
	_, metrics, err := request(ctx, http.MethodGet, "http://"+s.admins[i]+"/metrics", "")
	values := map[string]float64{}
	for _, g := range soakGauges {
		if s.processes[i] == s.standby && strings.HasPrefix(g.metric, "millrace_") {
			continue
		}
		var value float64
		if g.metric == "" {
			value = float64(directorySize(s.processes[i].Dir))
		} else if err == nil {
			_, rest, _ := strings.Cut(string(metrics), "\n"+g.metric+" ")
			text, _, _ := strings.Cut(rest, "\n")
			value, err = strconv.ParseFloat(text, 64)
		}
		if err != nil {
			s.t.Fatalf("%s: %s: %v", soakNames[i], g.title, err)
		}
		values[g.title] = value / g.unit
	}
	return values
}

// directorySize ignores the files that are deleted meanwhile.
func directorySize(dir string) (size int64) {
	_ = filepath.WalkDir(dir, func(_ string, entry fs.DirEntry, err error) error {
		if err == nil {
			if info, err := entry.Info(); err == nil {
				size += info.Size()
			}
		}
		return nil
	})
	return size
}

// checkGrowth compares the medians of the last and the middle third of the run.
func (s *soak) checkGrowth() {
	third := func(points []chart.Point, n int) float64 {
		var values []float64
		for _, p := range points[len(points)*n/3 : len(points)*(n+1)/3] {
			values = append(values, p.Y)
		}
		slices.Sort(values)
		return values[len(values)/2]
	}
	for _, g := range soakGauges {
		if g.metric == "" {
			s.checkDiskUse(s.series[g.title])
			continue
		}
		for i, points := range s.series[g.title] {
			middle, last := third(points, 1), third(points, 2)
			s.t.Logf("%s: %s: %.0f in the middle third, %.0f in the last", soakNames[i], g.title, middle, last)
			if last > 1.1*middle {
				s.t.Errorf("%s: %s: grew by more than 10%%", soakNames[i], g.title)
			}
		}
	}
}

// checkDiskUse compares the largest data directory of the last third with that of the time before.
// Medians would not do. The log adapts its segment size to the write rate, so a node's directory
// alternates between two sizes, and can stay at either for much of a third.
func (s *soak) checkDiskUse(byNode [][]chart.Point) {
	var earlier, last float64
	for _, points := range byNode {
		for i, p := range points {
			if i < len(points)*2/3 {
				earlier = max(earlier, p.Y)
			} else {
				last = max(last, p.Y)
			}
		}
	}
	s.t.Logf("the largest data directory had %.0f MiB in the first two thirds, and %.0f MiB in the last", earlier, last)
	if last > 1.1*earlier {
		s.t.Error("the disk use grew by more than 10%")
	}
}

func (s *soak) plot(file string) {
	var plots []*chart.Plot
	for _, g := range soakGauges {
		p := &chart.Plot{Title: g.title, X: "minutes"}
		for i, points := range s.series[g.title] {
			p.Lines = append(p.Lines, chart.Line{Name: soakNames[i], Points: points})
		}
		plots = append(plots, p)
	}
	plots = append(plots,
		&chart.Plot{Title: "Time to the acknowledgement in intervals without a fault or burst, ms", X: "minutes", Lines: []chart.Line{{Name: "p99", Points: s.p99}}},
		&chart.Plot{Title: "Time to the acknowledgement, including reconnects, s", X: "minutes", Lines: []chart.Line{{Name: "maximum", Points: s.longest}}})
	if err := os.WriteFile(file, []byte(chart.Grid(plots...)), 0o644); err != nil {
		s.t.Error(err)
	}
}
