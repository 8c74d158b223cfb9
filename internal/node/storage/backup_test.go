package storage

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/membership"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/backup"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/faultydisk"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// small returns a valid archive of dummy files, which a node could not start from.
func small(t *testing.T, format int) ([]byte, map[string]string) {
	t.Helper()
	files := map[string]string{"FORMAT": datadir.FormatText(), "log/00000001.seg": strings.Repeat("log", 500), "state/000004.sst": "table"}
	var sources []backup.SourceFile
	for _, name := range []string{"FORMAT", "log/00000001.seg", "state/000004.sst"} {
		text := files[name]
		sources = append(sources, backup.SourceFile{
			ManifestEntry: backup.ManifestEntry{Name: name, Size: int64(len(text))},
			Open:          func() (io.ReadCloser, error) { return io.NopCloser(strings.NewReader(text)), nil },
		})
	}
	var b bytes.Buffer
	if err := backup.Write(&b, backup.Manifest{DataFormat: format}, sources); err != nil {
		t.Fatal(err)
	}
	return b.Bytes(), files
}

// Under continuous writes, the session tables in a backup are never ahead of its log, and the log
// keeps every entry that the tables lack.
func TestBackupImageIsConsistent(t *testing.T) {
	cfg := config.Default()
	// No history, because the test has no scheduler for queues.
	cfg.Node.DataDir, cfg.History.Enabled = t.TempDir(), false
	s, err := Open(t.Context(), &Options{
		Options: membership.Options{Config: cfg.Completed(), Log: slog.New(slog.DiscardHandler), Clock: clock.New(clock.System()), Step: func(string) {}},
		Disk:    SystemDisk(),
	})
	if err != nil {
		t.Fatal(err)
	}
	rounds := tier.Choose(1, 3)
	var running sync.WaitGroup
	var stop atomic.Bool
	stopWriters := func() { stop.Store(true); running.Wait() }
	defer stopWriters()
	running.Go(func() { // exits when stop is set
		for i := 0; !stop.Load(); i++ {
			shard := s.Sessions.Set.Shard(i % sessionstore.Shards)
			shard.Head(sessionstore.CommitWaiters{}, shard.NewSession(), &session.Snapshot{ClientID: fmt.Sprint(i), Version: mqtt.V5, Expiry: session.Never})
			s.Sessions.Set.FlushDirty()
			if i%50 == 0 {
				time.Sleep(time.Millisecond)
			}
		}
	})
	running.Go(func() { // exits when stop is set
		for !stop.Load() {
			if err := s.Sessions.Tables.Sync(); err != nil {
				t.Error(err)
			}
		}
	})
	for began := time.Now(); ; time.Sleep(time.Millisecond) {
		isEmpty, err := s.Sessions.Tables.IsEmpty()
		if err != nil || time.Since(began) > time.Minute {
			t.Fatalf("no session reached the tables: %v", err)
		}
		if !isEmpty {
			break
		}
	}
	for range rounds {
		time.Sleep(50 * time.Millisecond)
		i, err := s.captureImage()
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(50 * time.Millisecond) // let the writers continue after the capture
		dir := filepath.Join(t.TempDir(), "d")
		var b bytes.Buffer
		err = backup.Write(&b, backup.Manifest{DataFormat: datadir.Format}, i.sources)
		if err = errors.Join(err, i.release()); err == nil {
			_, err = Restore(&b, dir, false, nil)
		}
		if err != nil {
			t.Fatal(err)
		}
		rep, err := Check(dir)
		if err != nil || len(rep.Problems) > 0 || rep.State.Sessions == 0 {
			t.Fatalf("%+v, %v", rep, err)
		}
		if err := os.RemoveAll(dir); err != nil {
			t.Fatal(err)
		}
	}
	stopWriters()
	for s.Sessions.Set.FlushDirty(); !s.Sessions.Set.Idle(); {
		time.Sleep(time.Millisecond)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
}

// A power cut at any point of a restore leaves either a complete directory or one that no node
// starts on.
func TestRestoreAfterAnyPowerCut(t *testing.T) {
	b, files := small(t, datadir.Format)
	for cut := 1; ; cut++ {
		disk := faultydisk.New(uint64(cut))
		disk.CutPower(cut)
		_, failed := restore(disk, bytes.NewReader(b), "/a/d", false, nil)
		for range 4 {
			found := disk.Crash()
			d, err := datadir.OpenReadOnly(found, "/a/d")
			if err != nil {
				if failed == nil {
					t.Errorf("cut %d: restored, and then: %v", cut, err)
				} else if !errors.Is(err, datadir.ErrRestoring) && !errors.Is(err, vfs.ErrNotExist) && !errors.Is(err, datadir.ErrFormat) {
					t.Errorf("cut %d: %v", cut, err)
				}
				continue
			}
			if err := d.Close(); err != nil {
				t.Fatal(err)
			}
			for name, text := range files {
				if got := contentOf(found, path.Join("/a/d", name)); got != text {
					t.Errorf("cut %d: %s is %q", cut, name, got)
				}
			}
		}
		if failed == nil {
			break
		}
	}
}

func contentOf(fs vfs.FS, name string) string {
	f, err := fs.Open(name)
	if err != nil {
		return err.Error()
	}
	b, err := io.ReadAll(io.NewSectionReader(f, 0, 1<<20))
	if err = errors.Join(err, f.Close()); err != nil {
		return err.Error()
	}
	return string(b)
}

// A failed restore leaves no files behind, whether the cause is a full disk, an I/O error or a
// newer data format.
func TestFailedRestoreLeavesNoFiles(t *testing.T) {
	b, _ := small(t, datadir.Format)
	newer, _ := small(t, datadir.Format+1)
	tooOld, _ := small(t, datadir.OldestFormat-1)
	for name, c := range map[string]struct {
		b     []byte
		spoil func(*faultydisk.Disk)
		want  string
	}{
		"no room":        {b, func(f *faultydisk.Disk) { f.SetCapacity(1000) }, "the disk of /d has"},
		"a failed fsync": {b, func(f *faultydisk.Disk) { f.FailSync(3) }, "injected fsync failure"},
		"too old":        {tooOld, func(*faultydisk.Disk) {}, "data format 9 of a development build"},
		"newer data":     {newer, func(*faultydisk.Disk) {}, fmt.Sprintf("data format %d, and this version supports formats up to %d", datadir.Format+1, datadir.Format)},
		"cut short":      {b[:len(b)-3], func(*faultydisk.Disk) {}, "the archive is truncated"},
	} {
		disk := faultydisk.New(1)
		c.spoil(disk)
		if _, err := restore(disk, bytes.NewReader(c.b), "/d", false, nil); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: %v", name, err)
		}
		for _, folder := range []string{"/d", "/d/log", "/d/state"} {
			names, err := disk.List(folder)
			if err != nil && !errors.Is(err, vfs.ErrNotExist) {
				t.Error(err)
			}
			for _, n := range names {
				if n != datadir.Log && n != datadir.State {
					t.Errorf("%s: leaves %s in %s", name, n, folder)
				}
			}
		}
	}
}
