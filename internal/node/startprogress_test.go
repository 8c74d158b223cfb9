package node_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"

	pebblefs "github.com/cockroachdb/pebble/v2/vfs"

	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/platform/vfs/memdisk"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

// slowFS blocks the first read of the log until the test releases it.
type slowFS struct {
	vfs.FS
	reading, goOn chan struct{}
}

func (s slowFS) OpenWrite(name string) (vfs.File, error) {
	f, err := s.FS.OpenWrite(name)
	return slowFile{f, s}, err
}

type slowFile struct {
	vfs.File
	fs slowFS
}

func (f slowFile) ReadAt(b []byte, off int64) (int, error) {
	if off > 0 { // not the header
		select {
		case f.fs.reading <- struct{}{}:
			<-f.fs.goOn
		case <-f.fs.goOn:
		}
	}
	return f.File.ReadAt(b, off)
}

// A slow start reports its progress, serves no API requests, and stops when it is canceled.
func TestSlowStartReportsProgressAndCanBeCanceled(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	cfg := nodetest.NewConfig("data")
	cfg.Admin.Address = l.Addr().String()
	if err := l.Close(); err != nil {
		t.Fatal(err)
	}
	disk := storage.Disk{Log: memdisk.New(), State: pebblefs.NewMem()}
	n, err := node.Start(t.Context(), cfg, slog.New(slog.DiscardHandler), node.OnDisk(disk))
	if err != nil {
		t.Fatal(err)
	}
	if err := n.Stop(t.Context()); err != nil {
		t.Fatal(err)
	}
	slow := slowFS{disk.Log, make(chan struct{}), make(chan struct{})}
	disk.Log = slow
	ctx, cancel := context.WithCancelCause(t.Context())
	ended := make(chan error)
	go func() {
		_, err := node.Start(ctx, cfg, slog.New(slog.DiscardHandler), node.OnDisk(disk))
		ended <- err
	}()
	<-slow.reading
	for path, want := range map[string]string{"/livez": "200 live", "/readyz": "503 starting: reading the write-ahead log: ", "/metrics": "503 starting"} {
		answer, err := http.Get("http://" + cfg.Admin.Address + path)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(answer.Body)
		_ = answer.Body.Close()
		code, part, _ := strings.Cut(want, " ")
		if err != nil || !strings.HasPrefix(answer.Status, code) || !strings.Contains(string(text), part) {
			t.Errorf("%s: %s %s %v, want %s", path, answer.Status, text, err, want)
		}
	}
	enough := errors.New("enough")
	cancel(enough)
	close(slow.goOn)
	if err := <-ended; !errors.Is(err, enough) {
		t.Errorf("Start = %v", err)
	}
}

// A readiness check before the first startup step reports that the node is starting.
func TestNotReadyBeforeFirstStartupStep(t *testing.T) {
	n := node.NewUnstarted(t.Context())
	if err := n.CheckReady(); err == nil || !strings.Contains(err.Error(), "starting") {
		t.Errorf("ready: %v", err)
	}
}
