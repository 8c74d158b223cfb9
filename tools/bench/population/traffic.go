package main

import (
	"context"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
)

// traffic holds a node's counters of disk, network and kernel use.
type traffic struct {
	LogBytes  float64 `json:"log_written_bytes"`
	Syncs     float64 `json:"log_syncs"`
	PeerBytes float64 `json:"sent_to_peers_bytes"`
	// Calls counts the system calls that read or write, and WakeUps the times that a thread slept.
	Calls   float64 `json:"read_write_calls"`
	WakeUps float64 `json:"wake_ups"`
}

func (t traffic) since(before traffic) traffic {
	return traffic{t.LogBytes - before.LogBytes, t.Syncs - before.Syncs, t.PeerBytes - before.PeerBytes, t.Calls - before.Calls, t.WakeUps - before.WakeUps}
}

// readTraffic returns the node's counters, or zeros if the node does not respond.
func (n *node) readTraffic(ctx context.Context) (t traffic) {
	text, _ := n.get(ctx, "/metrics")
	for line := range strings.Lines(string(text)) {
		name, number, _ := strings.Cut(strings.TrimSpace(line), " ")
		value, _ := strconv.ParseFloat(number, 64) // 0 for a comment
		switch {
		case name == "millrace_log_written_bytes_total":
			t.LogBytes = value
		case name == "millrace_log_syncs_total":
			t.Syncs = value
		case strings.HasPrefix(name, "millrace_cluster_bytes_total{") && strings.Contains(name, `direction="sent"`):
			t.PeerBytes += value
		}
	}
	process := fmt.Sprint("/proc/", n.process.Pid)
	t.Calls, t.WakeUps = sumCounters(process+"/io", "syscr", "syscw"), sumCounters(process+"/task/*/status", "voluntary_ctxt_switches")
	return t
}

// sumCounters adds up the named counters in the files of /proc that match a pattern.
func sumCounters(pattern string, names ...string) (sum float64) {
	files, _ := filepath.Glob(pattern) // the pattern is valid
	for _, file := range files {
		text, _ := os.ReadFile(file) // the thread may have ended
		for line := range strings.Lines(string(text)) {
			if name, number, _ := strings.Cut(line, ":"); slices.Contains(names, name) {
				value, _ := strconv.ParseFloat(strings.TrimSpace(number), 64)
				sum += value
			}
		}
	}
	return sum
}

// measureDisk returns the size of the node's data directory in bytes.
func (n *node) measureDisk() (size int64) {
	// The node deletes files meanwhile, so errors are ignored.
	_ = filepath.WalkDir(n.dir, func(_ string, d fs.DirEntry, err error) error {
		if err == nil {
			if info, err := d.Info(); err == nil {
				size += info.Size()
			}
		}
		return nil
	})
	return size
}
