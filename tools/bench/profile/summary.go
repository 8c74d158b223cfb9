package main

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/cli/bench"
)

const (
	minPercent = 5.0 // minimum share, in percent, for a function to be listed
	maxLines   = 12  // maximum number of lines per list
)

// entry is one line of `pprof -top` output.
type entry struct {
	flat        string
	flatPercent float64
	cumPercent  float64
	name        string
}

// entries parses the output of `pprof -top`, whose columns are flat, flat%, sum%, cum, cum% and
// name.
func entries(text string) []entry {
	var all []entry
	for line := range strings.Lines(text) {
		f := strings.Fields(line)
		if len(f) < 6 || !strings.HasSuffix(f[1], "%") || !strings.HasSuffix(f[4], "%") {
			continue
		}
		flat, err1 := strconv.ParseFloat(strings.TrimSuffix(f[1], "%"), 64)
		cum, err2 := strconv.ParseFloat(strings.TrimSuffix(f[4], "%"), 64)
		if err1 == nil && err2 == nil {
			all = append(all, entry{f[0], flat, cum, strings.Join(f[5:], " ")})
		}
	}
	return all
}

// summarize writes summary.txt and result.txt, and prints the summary.
func (pf *profileFetcher) summarize(s bench.Scenario, r *bench.Result) error {
	var table, b bytes.Buffer
	if err := bench.WriteTable(&table, r); err != nil {
		return err
	}
	if err := os.WriteFile(filepath.Join(pf.dir, "result.txt"), table.Bytes(), 0o644); err != nil {
		return err
	}
	fmt.Fprintf(&b, "millrace profile for scenario %s: %s\n", s.Name, s.About)
	for i := range r.Stages {
		st := &r.Stages[i]
		fmt.Fprintf(&b, "%s: %d %s, %.3g CPU-s per million\n", st.Name, st.Units, st.Unit, st.BrokerPerM)
	}
	for _, p := range r.Problems {
		fmt.Fprintf(&b, "PROBLEM: %s\n", p)
	}
	if err := pf.writePackageShares(&b); err != nil {
		return err
	}
	for _, part := range []struct {
		title string
		args  []string
		keep  func(entry) bool
		show  func(entry) string
	}{
		{
			"CPU: functions with at least 5 % self time", []string{"cpu.prof"},
			func(e entry) bool { return e.flatPercent >= minPercent },
			func(e entry) string {
				return fmt.Sprintf("%5.1f %%  (with callees %5.1f %%)  %s", e.flatPercent, e.cumPercent, e.name)
			},
		},
		{
			"CPU: functions with at least 5 % cumulative time", []string{"-cum", "cpu.prof"},
			func(e entry) bool { return e.cumPercent >= minPercent },
			func(e entry) string { return fmt.Sprintf("%5.1f %%  %s", e.cumPercent, e.name) },
		},
		{
			"objects allocated during the run, by allocation site", []string{"-sample_index=alloc_objects", "-base=allocs-before.prof", "allocs.prof"},
			func(e entry) bool { return e.flatPercent >= 1 },
			func(e entry) string { return fmt.Sprintf("%12s  %5.1f %%  %s", e.flat, e.flatPercent, e.name) },
		},
		{
			"memory in use at the end of the run, by allocation site", []string{"-sample_index=inuse_space", "heap.prof"},
			func(e entry) bool { return e.flatPercent >= minPercent },
			func(e entry) string { return fmt.Sprintf("%12s  %5.1f %%  %s", e.flat, e.flatPercent, e.name) },
		},
		{
			"lock contention: time spent waiting for mutexes", []string{"mutex.prof"}, func(e entry) bool { return e.flatPercent >= 1 },
			func(e entry) string { return fmt.Sprintf("%12s  %5.1f %%  %s", e.flat, e.flatPercent, e.name) },
		},
		{
			"blocking: time that goroutines spent blocked", []string{"block.prof"}, func(e entry) bool { return e.flatPercent >= 1 },
			func(e entry) string { return fmt.Sprintf("%12s  %5.1f %%  %s", e.flat, e.flatPercent, e.name) },
		},
	} {
		text, err := pf.top(pf.inDir(part.args)...)
		if err != nil {
			return fmt.Errorf("%s: %w", part.title, err)
		}
		fmt.Fprintf(&b, "\n%s\n", part.title)
		n := 0
		for _, e := range entries(text) {
			if part.keep(e) && n < maxLines {
				fmt.Fprintf(&b, "  %s\n", part.show(e))
				n++
			}
		}
		if n == 0 {
			fmt.Fprintln(&b, "  none")
		}
	}
	fmt.Printf("%s\nprofiles: %s\n", b.String(), pf.dir)
	return os.WriteFile(filepath.Join(pf.dir, "summary.txt"), b.Bytes(), 0o644)
}

// writePackageShares writes each package's share of the CPU time to b. Kernel time is listed by
// system call.
func (pf *profileFetcher) writePackageShares(b *bytes.Buffer) error {
	text, err := pf.top(pf.inDir([]string{"-nodecount=100000", "-nodefraction=0", "cpu.prof"})...)
	if err != nil {
		return err
	}
	share := map[string]float64{}
	kernel := 0.0
	for _, e := range entries(text) {
		share[packageOf(e.name)] += e.flatPercent
		if call, ok := systemCalls[e.name[strings.LastIndexByte(e.name, '/')+1:]]; ok {
			share[call] += e.cumPercent
			kernel += e.cumPercent
		}
	}
	// pprof attributes the time of all system calls to the runtime package named below. Subtract
	// the system calls that already have their own entries, and list the remainder as one entry.
	const raw = "internal/runtime/syscall/linux"
	share["kernel: other system calls"] = max(0, share[raw]-kernel)
	delete(share, raw)
	names := slices.SortedFunc(maps.Keys(share), func(x, y string) int { return cmp.Compare(share[y], share[x]) })
	fmt.Fprintln(b, "\nCPU time by package")
	for _, n := range names {
		if share[n] >= 0.5 {
			fmt.Fprintf(b, "  %5.1f %%  %s\n", share[n], n)
		}
	}
	return nil
}

// systemCalls maps functions that only wrap a system call to their label in the summary.
var systemCalls = map[string]string{
	"netpoll.sysWrite": "kernel: write", "netpoll.sysWritev": "kernel: writev", "netpoll.sysRead": "kernel: read",
	"netpoll.(*epoll).poll": "kernel: epoll_wait", "netpoll.(*epoll).control": "kernel: epoll_ctl",
	"linux.EpollWait": "kernel: epoll_wait of a parked event loop", "netpoll.sysAccept": "kernel: accept", "netpoll.sysClose": "kernel: close",
}

// packageOf returns the package path of a qualified function name, without Millrace's module
// prefix.
func packageOf(name string) string {
	name, _, _ = strings.Cut(name, "[") // drop type arguments, which also contain package paths
	slash := strings.LastIndexByte(name, '/') + 1
	if dot := strings.IndexByte(name[slash:], '.'); dot >= 0 {
		name = name[:slash+dot]
	}
	return strings.TrimPrefix(name, "github.com/millrace-mq/millrace/")
}

// inDir returns args with the profile directory prepended to each file name.
func (pf *profileFetcher) inDir(args []string) []string {
	var all []string
	for _, a := range args {
		switch base, isBase := strings.CutPrefix(a, "-base="); {
		case isBase:
			a = "-base=" + filepath.Join(pf.dir, base)
		case !strings.HasPrefix(a, "-"):
			a = filepath.Join(pf.dir, a)
		}
		all = append(all, a)
	}
	return all
}
