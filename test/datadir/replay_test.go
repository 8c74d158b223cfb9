package datadir

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// written receives the result of writing an update to disk.
type written chan error

func (w written) Durable(err error) { w <- err }

// appendTo adds an entry to the log of a group, as a later version might.
func appendTo(t *testing.T, dir string, group func(id uint64) bool, data []byte) {
	t.Helper()
	log, err := wal.Open(wal.Options{FS: vfs.OS{}, Dir: filepath.Join(dir, datadir.Log)})
	if err != nil {
		t.Fatal(err)
	}
	done := false
	for _, id := range log.Groups() {
		if done || !group(id) {
			continue
		}
		info, err := log.Info(id)
		if err != nil {
			t.Fatal(err)
		}
		done = true
		now := info.State
		now.Commit = info.Last + 1
		w := make(written, 1)
		u := &wal.GroupUpdate{Group: id, Entries: []wal.Entry{{Index: info.Last + 1, Term: now.Term, Data: data}}, State: &now}
		if err := log.Append(u, w); err != nil {
			t.Fatal(err)
		}
		if err := <-w; err != nil {
			t.Fatal(err)
		}
	}
	if err := log.Close(); err != nil || !done {
		t.Fatalf("no such group, or %v", err)
	}
}

// The check detects an intact log entry that cannot be decoded, before a node starts on it.
func TestCheckReplaysTheLog(t *testing.T) {
	isQueue := func(id uint64) bool { return id >= 1<<32 }
	for _, c := range []struct {
		name  string
		group func(id uint64) bool
		data  []byte // log entry: a version, then length-prefixed commands
		want  string
	}{
		{"no frame", isQueue, []byte{99}, "replog: entry is not a valid command frame"},
		{"a queue's command of a later version", isQueue, []byte{1, 2, 99, 1}, "queue: command is from a newer version of Millrace"},
		{"a catalog's", func(id uint64) bool { return id == 0 }, []byte{1, 2, 99, 1}, "queue: the catalog command is malformed or from a newer version"},
		{"a session's", func(id uint64) bool { return id > 0 && !isQueue(id) }, []byte{1, 2, 99, 1}, "session store: "},
	} {
		t.Run(c.name, func(t *testing.T) {
			dir := used(t)
			appendTo(t, dir, c.group, c.data)
			rep := check(t, dir)
			if len(rep.Problems) != 1 || !strings.Contains(rep.Problems[0].What, c.want) || !strings.Contains(rep.Problems[0].What, "entry ") {
				t.Errorf("%+v, want one that says %q", rep.Problems, c.want)
			}
		})
	}
}
