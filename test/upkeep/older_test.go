package upkeep

import (
	"archive/tar"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// unpack returns a copy of a data directory from an older build. testdata has one for each format
// change, named by commit.
func unpack(t *testing.T, commit string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	f, err := os.Open(filepath.Join("testdata", commit+".tar.gz"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	for r := tar.NewReader(z); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return dir
		}
		if err != nil {
			t.Fatal(err)
		}
		name := filepath.Join(dir, h.Name)
		if h.Typeflag == tar.TypeDir {
			err = os.MkdirAll(name, 0o700)
		} else {
			var b []byte
			if b, err = io.ReadAll(r); err == nil {
				err = os.WriteFile(name, b, 0o600)
			}
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}

// versions is a sessionstore.LoadVisitor that records each topic's retained message and whether it
// has a version.
type versions map[string]string

func (versions) Session(uint64, *session.Snapshot) error { return nil }
func (versions) Posted(_ sessionstore.OutboxOrigin, _ uint64, _ uint16, m *message.Message) {
	m.Release()
}
func (v versions) Retained(m *message.Message, version uint64) error {
	v[string(m.Topic)] = fmt.Sprintf("%s %v", m.Payload, version > 1)
	return nil
}

// The fixture is from a node that was killed after part of its state was flushed to tables: old/a
// is 1, old/b was changed to 2, old/c was cleared, and old/d is new. The client keeper has a
// session and a will, both for 136 years. The retained messages have no versions. All of this data
// must load, and newly published messages must get a version.
func TestRetainedMessagesWithoutVersions(t *testing.T) {
	cfg := config(unpack(t, "1dc2509"))
	cfg.Cluster.Address, cfg.Sys.Enabled = "127.0.0.1:0", false
	node, stop := start(t, cfg)
	keeper := connect(t, node, "keeper", false)
	if !keeper.Connack().SessionPresent {
		t.Error("the session is gone")
	}
	publish(t, keeper, "old/b", "3", 1, true)
	publish(t, keeper, "old/d", "", 1, true)
	stop()
	store, err := sessionstore.OpenStore(sessionstore.StoreOptions{Dir: filepath.Join(cfg.Node.DataDir, "state"), Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	got := versions{}
	for _, s := range sessionstore.NewLocal(store, slog.New(slog.DiscardHandler), func(int) sessionstore.ShardLog { return nil }).Shards() {
		if err := s.Load(got); err != nil {
			t.Fatal(err)
		}
	}
	if want := "map[old/a:1 false old/b:3 true]"; fmt.Sprint(got) != want {
		t.Errorf("the disk has %v, want %s", got, want)
	}
}
