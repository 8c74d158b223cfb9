package admin

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/node/storage"
)

// backups starts a server with short timeouts that serves the given backup function.
func backups(t *testing.T, token string, backup func(ctx context.Context, w io.Writer) error) string {
	t.Helper()
	o := Options{Token: token, audit: new(adminauth.AuditLog), Backup: func(ctx context.Context, w io.Writer, _ bool) error { return backup(ctx, w) }, Log: slog.New(slog.DiscardHandler), Metrics: http.NotFoundHandler(), Ready: func() error { return nil }}
	s := httptest.NewUnstartedServer(routes(o))
	s.Config.ReadTimeout, s.Config.WriteTimeout = 50*time.Millisecond, 50*time.Millisecond
	s.Config.ErrorLog = slog.NewLogLogger(slog.DiscardHandler, slog.LevelError)
	s.Start()
	t.Cleanup(s.Close)
	return s.URL + "/api/v1/backup"
}

// The server's timeouts do not apply to a backup.
func TestBackupOutlastsTheTimeouts(t *testing.T) {
	url := backups(t, "", func(ctx context.Context, w io.Writer) error {
		for i := range 6 {
			time.Sleep(50 * time.Millisecond)
			if ctx.Err() != nil {
				return ctx.Err()
			}
			if _, err := fmt.Fprintln(w, i, strings.Repeat("x", 8<<10)); err != nil {
				return err
			}
		}
		return nil
	})
	code, text := call(t, "POST", url, "", "")
	if code != http.StatusOK || strings.Count(text, "\n") != 6 {
		t.Errorf("%d: %d bytes", code, len(text))
	}
}

func TestBackupThatFails(t *testing.T) {
	for name, c := range map[string]struct {
		err  error
		code int
	}{
		"before it begins":  {errors.New("no disk"), http.StatusInternalServerError},
		"beside another":    {fmt.Errorf("%w: wait", storage.ErrBackupRunning), http.StatusConflict},
		"without the token": {nil, http.StatusUnauthorized},
	} {
		token := ""
		if c.err == nil {
			token = "t"
		}
		url := backups(t, token, func(context.Context, io.Writer) error { return c.err })
		if code, text := call(t, "POST", url, "", ""); code != c.code || !strings.HasPrefix(text, `{"error":`) {
			t.Errorf("%s: %d %s", name, code, text)
		}
	}
	url := backups(t, "", func(_ context.Context, w io.Writer) error {
		_, err := w.Write(make([]byte, 100<<10))
		return errors.Join(err, errors.New("the disk broke"))
	})
	answer, err := http.Post(url, "", nil)
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	if n, err := io.Copy(io.Discard, answer.Body); err == nil {
		t.Errorf("a backup that broke off after %d bytes looks whole", n)
	}
}
