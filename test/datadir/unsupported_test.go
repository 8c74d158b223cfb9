package datadir

import (
	"errors"
	"log/slog"
	"path/filepath"
	"slices"
	"testing"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// A node does not start if a log has a committed command that it cannot decode, and removes no log.
func TestUnknownCommandStopsTheStart(t *testing.T) {
	for name, group := range map[string]func(id uint64) bool{
		"catalog":   func(id uint64) bool { return id == catalog.Group },
		"partition": func(id uint64) bool { return id >= catalog.FirstGroup },
		"sessions":  func(id uint64) bool { return id > catalog.Group && id < catalog.FirstGroup },
	} {
		t.Run(name, func(t *testing.T) {
			dir := used(t)
			appendTo(t, dir, group, []byte{1, 2, 99, 1})
			before := listGroups(t, dir)
			node, err := millrace.Start(t.Context(), config(dir), slog.New(slog.DiscardHandler))
			if err == nil {
				t.Fatalf("the node started (and stopped with %v)", node.Stop(t.Context()))
			}
			if !errors.Is(err, feature.ErrUnsupported) {
				t.Errorf("the error does not name the version to run: %v", err)
			}
			if after := listGroups(t, dir); !slices.Equal(after, before) {
				t.Errorf("the logs were %v, and are %v", before, after)
			}
		})
	}
}

func listGroups(t *testing.T, dir string) []uint64 {
	t.Helper()
	log, err := wal.Open(wal.Options{FS: vfs.OS{}, Dir: filepath.Join(dir, datadir.Log)})
	if err != nil {
		t.Fatal(err)
	}
	groups := slices.Sorted(slices.Values(log.Groups()))
	if err := log.Close(); err != nil {
		t.Fatal(err)
	}
	return groups
}
