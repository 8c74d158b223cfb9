package admin

import (
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/storage"
)

// stalled is how long a client may take nothing of a backup, before it is given up: the node holds
// room for it.
const stalled = time.Minute

// backupRefusals say that a backup was asked for at the wrong moment, or of the wrong node.
var backupRefusals = []error{storage.ErrBackupRuns, storage.ErrBackupFull, storage.ErrBackupTables, replicas.ErrPartial}

// backup streams a backup. Whether it is whole, it says itself: a failure after the first byte
// breaks the connection.
func (a *api) backup(w http.ResponseWriter, r *http.Request, in *struct {
	Partial bool `query:"partial" doc:"Also if the node keeps a copy of some queues and sessions alone: to restore it takes the backups of other nodes as well."`
}) {
	s := &backupResponseWriter{w: w, c: http.NewResponseController(w)}
	a.Log.Info("backup begins", "peer", r.RemoteAddr)
	began := time.Now()
	err := a.Backup(r.Context(), s, in.Partial)
	switch {
	case err == nil:
		a.Log.Info("backup made", "peer", r.RemoteAddr, "bytes", s.bytes, "took", time.Since(began).Round(time.Millisecond).String())
		return
	case slices.ContainsFunc(backupRefusals, func(r error) bool { return errors.Is(err, r) }):
		reply(w, http.StatusConflict, "error", err.Error())
		return
	}
	a.Log.Error("backup failed", "peer", r.RemoteAddr, "bytes", s.bytes, "error", err)
	if s.bytes > 0 {
		panic(http.ErrAbortHandler) // so that the client sees that it is cut short
	}
	reply(w, http.StatusInternalServerError, "error", err.Error())
}

// backupResponseWriter writes a response that may take any time, as long as the client goes on
// reading.
type backupResponseWriter struct {
	w     http.ResponseWriter
	c     *http.ResponseController
	bytes int64
}

func (s *backupResponseWriter) Write(b []byte) (int, error) {
	if s.bytes == 0 {
		h := s.w.Header()
		h.Set("Content-Type", "application/zstd")
		h.Set("Content-Disposition", `attachment; filename="millrace-backup.tar.zst"`)
		h.Set("Cache-Control", "no-store")
	}
	if err := s.c.SetWriteDeadline(time.Now().Add(stalled)); err != nil && !errors.Is(err, http.ErrNotSupported) {
		return 0, err
	}
	n, err := s.w.Write(b)
	s.bytes += int64(n)
	return n, err
}
