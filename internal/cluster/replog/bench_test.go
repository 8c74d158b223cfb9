//go:build unix

package replog

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

// cpuTime returns the user and system CPU time used by this process.
func cpuTime() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// BenchmarkPropose measures 1 KiB commands on a real disk, with one replica and with three replicas
// in one process.
func BenchmarkPropose(b *testing.B) {
	for _, nodes := range []int{1, 3} {
		for _, groups := range []int{1, 100} {
			for _, waiters := range []int{1, 4000} {
				if waiters < groups {
					continue
				}
				b.Run(fmt.Sprintf("nodes=%d/groups=%d/waiters=%d", nodes, groups, waiters), func(b *testing.B) {
					benchmarkPropose(b, nodes, groups, waiters)
				})
			}
		}
	}
}

func benchmarkPropose(b *testing.B, nodes, groups, waiters int) {
	dir := filepath.ToSlash(b.TempDir())
	l := newLive(b, nodes, groups, func(i int) (vfs.FS, string) { return vfs.OS{}, fmt.Sprintf("%s/%d", dir, i) })
	defer l.stop()
	leaders, terms := make([]*Group, groups), make([]uint64, groups)
	for g := range leaders {
		leaders[g] = l.leader(b, uint64(g))
		terms[g] = leaders[g].Leadership().Term
	}
	payload := make([]byte, 1024)
	var left atomic.Int64
	left.Store(int64(b.N))
	before := l.logs[0].Stats()
	b.ReportAllocs()
	b.ResetTimer()
	cpu := cpuTime()
	var wg sync.WaitGroup
	for i := range waiters {
		wg.Go(func() {
			g := leaders[i%groups]
			w := make(outcomeChan, 1)
			for n := 0; left.Add(-1) >= 0; n++ {
				p := Proposal{Data: payload, Proposer: w}
				if n%64 == 63 && i < groups {
					p.Data = dropAll
				}
				if err := g.Propose(p); err != nil {
					b.Error(err)
					return
				}
				if o := <-w; o.Err != nil {
					b.Error(o.Err)
					return
				}
			}
		})
	}
	wg.Wait()
	b.StopTimer()
	b.ReportMetric(float64((cpuTime()-cpu).Microseconds())/float64(b.N), "cpu-us/command")
	elections := 0 // no node fails, so every election is spurious
	for g := range leaders {
		if leaders[g].Leadership().Term != terms[g] {
			elections++
		}
	}
	b.ReportMetric(float64(elections), "elections")
	s := l.logs[0].Stats()
	b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "commands/s")
	b.ReportMetric(float64(b.N)/float64(max(1, s.Syncs-before.Syncs)), "commands/sync")
	b.ReportMetric(float64(s.Written-before.Written)/float64(b.N*len(payload)), "written/payload")
}

// BenchmarkFailover kills one of three in-process nodes while a thousand groups are under light
// load. It measures the milliseconds until half, and then all, of that node's groups have a new
// leader. The second survivor detects the failure 3 ms after the first.
func BenchmarkFailover(b *testing.B) {
	const groups = 1000
	var half, all time.Duration
	for range b.N {
		h, a := failover(b, groups)
		half, all = half+h, max(all, a)
	}
	b.ReportMetric(float64(half.Milliseconds())/float64(b.N), "ms-half")
	b.ReportMetric(float64(all.Milliseconds()), "ms-all-worst")
	b.ReportMetric(0, "ns/op")
}

func failover(b *testing.B, groups uint64) (half, all time.Duration) {
	dir := filepath.ToSlash(b.TempDir())
	l := newLive(b, 3, int(groups), func(i int) (vfs.FS, string) { return vfs.OS{}, fmt.Sprintf("%s/%d", dir, i) })
	defer l.stop()
	leads := func(g uint64, hosts []*Host) bool {
		return slices.ContainsFunc(hosts, func(h *Host) bool { return h.Group(g).Leadership().Mine })
	}
	var lost []uint64
	for g := range groups {
		for !leads(g, l.hosts) {
			time.Sleep(time.Millisecond)
		}
		if leads(g, l.hosts[:1]) {
			lost = append(lost, g)
		}
	}
	stop := make(chan struct{})
	var load sync.WaitGroup
	load.Go(func() {
		for g := uint64(0); ; g = (g + 1) % groups {
			select {
			case <-stop:
				return
			case <-time.After(20 * time.Microsecond):
			}
			for _, h := range l.hosts {
				// Replicas that are not the leader reject the proposal.
				_ = h.Group(g).Propose(Proposal{Data: []byte("x")})
			}
		}
	})
	time.Sleep(500 * time.Millisecond)
	l.hosts[0].opt.Transport.(*channels).dead.Store(true)
	stopProbe := probe(b, dir)
	began, cpu := time.Now(), cpuTime()
	l.hosts[1].NodeDown(1)
	time.Sleep(3 * time.Millisecond)
	l.hosts[2].NodeDown(1)
	for total := len(lost); len(lost) > 0; time.Sleep(time.Millisecond) {
		lost = slices.DeleteFunc(lost, func(g uint64) bool { return leads(g, l.hosts[1:]) })
		if half == 0 && len(lost) <= total/2 {
			half = time.Since(began)
		}
	}
	all = time.Since(began)
	b.ReportMetric(float64((cpuTime() - cpu).Milliseconds()), "cpu-ms")
	b.ReportMetric(float64(stopProbe().Milliseconds()), "ms-slowest-sync")
	close(stop)
	load.Wait()
	return half, all
}

// probe syncs a small file repeatedly until stop is called. stop returns the longest sync time.
func probe(b *testing.B, dir string) (stop func() time.Duration) {
	f, err := os.Create(dir + "/probe")
	if err != nil {
		b.Fatal(err)
	}
	end, slowest := make(chan struct{}), make(chan time.Duration)
	go func() { // exits when stop is called
		defer f.Close()
		worst := time.Duration(0)
		for {
			select {
			case <-end:
				slowest <- worst
				return
			default:
			}
			at := time.Now()
			_, err := f.WriteAt([]byte("x"), 0)
			if err = errors.Join(err, f.Sync()); err != nil {
				b.Error(err)
			}
			worst = max(worst, time.Since(at))
		}
	}()
	return func() time.Duration { close(end); return <-slowest }
}
