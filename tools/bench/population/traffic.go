package main

import (
	"context"
	"io/fs"
	"path/filepath"
	"strconv"
	"strings"
)

// traffic holds a node's counters of disk and network use.
type traffic struct {
	LogBytes  float64 `json:"log_written_bytes"`
	Syncs     float64 `json:"log_syncs"`
	PeerBytes float64 `json:"sent_to_peers_bytes"`
}

func (t traffic) since(before traffic) traffic {
	return traffic{t.LogBytes - before.LogBytes, t.Syncs - before.Syncs, t.PeerBytes - before.PeerBytes}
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
	return t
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
