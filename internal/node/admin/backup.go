package admin

import (
	"errors"
	"net/http"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/storage"
)

// backupWriteTimeout is how long a client may stop reading before its backup is aborted. The limit
// is needed because the node cannot reclaim disk space while a backup is running.
const backupWriteTimeout = time.Minute

// backupConflictErrors are the errors that mean this node cannot make the backup now. They result
// in status 409.
var backupConflictErrors = []error{storage.ErrBackupRunning, storage.ErrBackupFull, storage.ErrBackupTables, replicas.ErrBehind}

// backup streams a backup. A failure after the first byte aborts the connection; the backup format
// lets readers detect the truncation.
func (a *api) backup(w http.ResponseWriter, r *http.Request, in *struct {
	Partial bool `query:"partial" doc:"Allow a backup from a node that has replicas of only some queues and sessions. To restore such a backup, you also need backups of other nodes."`
}) {
	a.sendBackup(w, r, in.Partial)
}

func (o *Options) sendBackup(w http.ResponseWriter, r *http.Request, isPartial bool) {
	s := &backupResponseWriter{w: w, c: http.NewResponseController(w)}
	o.Log.Info("backup started", "peer", r.RemoteAddr)
	began := time.Now()
	err := o.Backup(r.Context(), s, isPartial)
	switch {
	case err == nil:
		o.Log.Info("backup completed", "peer", r.RemoteAddr, "bytes", s.bytes, "took", time.Since(began).Round(time.Millisecond).String())
		return
	case errors.Is(err, replicas.ErrPartial):
		o.Log.Warn("backup refused", "peer", r.RemoteAddr, "error", err)
		writeJSON(w, http.StatusConflict, &adminapi.Failure{Message: err.Error(), Code: adminapi.CodePartialBackup})
		return
	case slices.ContainsFunc(backupConflictErrors, func(r error) bool { return errors.Is(err, r) }):
		o.Log.Warn("backup refused", "peer", r.RemoteAddr, "error", err)
		writeJSONField(w, http.StatusConflict, "error", err.Error())
		return
	}
	o.Log.Error("backup failed", "peer", r.RemoteAddr, "bytes", s.bytes, "error", err)
	if s.bytes > 0 {
		panic(http.ErrAbortHandler) // lets the client detect the truncation
	}
	writeJSONField(w, http.StatusInternalServerError, "error", err.Error())
}

// backupResponseWriter extends the write deadline before each write, so that a backup can take any
// amount of time while the client keeps reading.
type backupResponseWriter struct {
	w     http.ResponseWriter
	c     *http.ResponseController
	bytes int64
}

func (w *backupResponseWriter) Write(b []byte) (int, error) {
	if w.bytes == 0 {
		h := w.w.Header()
		h.Set("Content-Type", "application/zstd")
		h.Set("Content-Disposition", `attachment; filename="millrace-backup.tar.zst"`)
		h.Set("Cache-Control", "no-store")
	}
	if err := w.c.SetWriteDeadline(time.Now().Add(backupWriteTimeout)); err != nil && !errors.Is(err, http.ErrNotSupported) {
		return 0, err
	}
	n, err := w.w.Write(b)
	w.bytes += int64(n)
	return n, err
}
