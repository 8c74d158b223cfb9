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

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/internal/sessionstore"
)

// unpack gives a copy of a data folder that an older build has left: testdata has one for each
// change of a format, by the commit.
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

// versions is a sessionstore.LoadVisitor: what is retained for each topic, and whether that has a
// version.
type versions map[string]string

func (versions) Session(uint64, *session.Snapshot) error { return nil }
func (versions) Posted(_ sessionstore.OutboxOrigin, _ uint64, _ uint16, m *message.Message) {
	m.Release()
}
func (v versions) Retained(m *message.Message, version uint64) error {
	v[string(m.Topic)] = fmt.Sprintf("%s %v", m.Payload, version > 1)
	return nil
}

// The folder of a node of 1dc2509 was killed after some of it had come to tables: old/a is 1, old/b
// was changed to 2, old/c cleared, old/d is new, and keeper has a session with a will, both for 136
// years. What it retains has no version. It is all there, and what is published now has one.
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
