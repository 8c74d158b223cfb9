package storage

import (
	"context"
	"errors"
	"io"
	"path"
	"path/filepath"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/backup"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// ErrBackupRunning means that another backup of this node is in progress.
var ErrBackupRunning = errors.New("a backup is already in progress")

// ErrBackupFull means that the disk is too full for a backup. The log cannot reclaim space while a
// backup is running.
var ErrBackupFull = errors.New("free disk space is below storage.min_free: free up space before taking a backup")

// catchUpTimeout is how long a backup waits for this node to store everything that the cluster has
// acknowledged.
const catchUpTimeout = 10 * time.Second

// ErrBackupTables means that the session store cannot flush its tables, which is the first step of
// a backup.
var ErrBackupTables = errors.New("the session store cannot be written at the moment; see the node's log for the cause")

// BackupTextFile is a small text file to include in a backup.
type BackupTextFile struct{ Name, Text string }

// BackupOptions configure Storage.Backup.
type BackupOptions struct {
	Node, Version string // node name and Millrace version, for the manifest
	// Partial allows a backup of a node that does not have a current replica of every Raft group.
	Partial bool
	// Access returns the users and ACL rules files to include.
	Access func() ([]BackupTextFile, error)
	// Redact, if not nil, is called with the image of the log to remove deleted data from it.
	Redact func(*wal.BackupImage) error
}

// Backup writes a crash-consistent archive of the node's data to w, in the format that Restore
// reads. The archive reflects one instant between the call and the first byte written. Backup stops
// early if ctx is done or w fails. Other errors include ErrBackupRunning, ErrBackupFull,
// ErrBackupTables, replicas.ErrBehind and replicas.ErrPartial.
func (s *Storage) Backup(ctx context.Context, w io.Writer, o BackupOptions) error {
	return s.writeBackup(ctx, w, o, func(m *backup.Manifest) (err error) {
		if m.Identity = s.Member.ID().Cluster; s.Member.Mesh() != nil {
			m.Cluster = m.Identity
		}
		m.MissingLogs, m.Unconfirmed, err = s.awaitCatchUp(ctx)
		m.Time = time.Now()
		return err
	})
}

// writeBackup implements Backup. catchUp waits for the data, and describes it in the manifest.
func (s *Storage) writeBackup(ctx context.Context, w io.Writer, o BackupOptions, catchUp func(*backup.Manifest) error) error {
	if !s.backup.TryLock() {
		return ErrBackupRunning
	}
	defer s.backup.Unlock()
	// Check this first, because a full disk also keeps the replicas from catching up.
	if s.WAL.Full() {
		return ErrBackupFull
	}
	m := backup.Manifest{DataFormat: datadir.Format, Millrace: o.Version, Node: o.Node}
	err := catchUp(&m)
	if errors.Is(err, replicas.ErrPartial) && o.Partial {
		err = nil
	}
	if err != nil {
		return err
	}
	if err := s.storeHeld(ctx); err != nil {
		return err
	}
	i, err := s.captureImage()
	if err != nil {
		return err
	}
	files, err := o.Access()
	if err == nil && o.Redact != nil {
		err = o.Redact(i.log)
	}
	if err != nil {
		return errors.Join(err, i.release())
	}
	for _, f := range files {
		i.addText(f.Name, f.Text)
	}
	m.Time = m.Time.UTC().Truncate(time.Second)
	err = backup.Write(&contextWriter{ctx, w}, m, i.sources)
	return errors.Join(err, i.release())
}

// awaitCatchUp blocks until the local replicas have everything that the cluster has acknowledged.
// The result lacks is the number of Raft logs without a replica on this node, and unconfirmed is
// the number of replicas that were skipped because their logs have no quorum. For the errors, see
// replicas.Controller.AwaitLocalReplicas.
func (s *Storage) awaitCatchUp(ctx context.Context) (lacks, unconfirmed int, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, catchUpTimeout, errors.New("timed out catching up with the cluster: this node is lagging, or other nodes are unreachable"))
	defer cancel()
	return s.Replicas.AwaitLocalReplicas(ctx)
}

// contextWriter is a writer that fails once its context is done.
type contextWriter struct {
	ctx context.Context
	w   io.Writer
}

func (w *contextWriter) Write(b []byte) (int, error) {
	if w.ctx.Err() != nil {
		return 0, context.Cause(w.ctx)
	}
	return w.w.Write(b)
}

// backupImage is a consistent point-in-time set of files for a backup.
type backupImage struct {
	sources []backup.SourceFile
	log     *wal.BackupImage
	tables  *sessionstore.Checkpoint // nil if sessions are not durable
}

// captureImage captures a consistent set of files for a backup. It takes a checkpoint of the
// session tables. It then pins the write-ahead log, which keeps the log's entries from being
// dropped. The pin is in place before any entry newer than the checkpoint can be dropped, so the
// captured log has every entry that is missing from the tables. The tables are also never ahead of
// the log, because the log is synced before tables are written.
func (s *Storage) captureImage() (i *backupImage, err error) {
	if s.WAL.Full() {
		return nil, ErrBackupFull
	}
	// Fail early: the checkpoint would block until the tables are writable again.
	if s.Sessions != nil && s.Sessions.Tables.WriteError() != nil {
		return nil, ErrBackupTables
	}
	i = &backupImage{}
	defer func() {
		if err != nil {
			err = errors.Join(err, i.release())
		}
	}()
	hold := func() (err error) {
		i.log, err = s.WAL.NewBackupImage()
		return err
	}
	i.addText(datadir.FormatFile, datadir.FormatText())
	if s.Sessions == nil {
		err = hold()
		if err == nil {
			err = i.addDir(s.fs, filepath.Join(s.root, datadir.State))
		}
	} else {
		i.tables, err = s.Sessions.Tables.Checkpoint(filepath.Join(s.root, datadir.Checkpoint), hold)
		if err == nil {
			err = i.addTables()
		}
	}
	if err != nil {
		return i, err
	}
	i.addText(datadir.ClockFile, s.time.text())
	for _, f := range i.log.Files() {
		i.add(datadir.Log, f.Name, f.Size, func() (io.ReadCloser, error) { return io.NopCloser(f.Open()), nil })
	}
	return i, nil
}

func (i *backupImage) add(folder, name string, size int64, open func() (io.ReadCloser, error)) {
	i.sources = append(i.sources, backup.SourceFile{ManifestEntry: backup.ManifestEntry{Name: path.Join(folder, name), Size: size}, Open: open})
}

func (i *backupImage) addText(name, text string) {
	i.add("", name, int64(len(text)), func() (io.ReadCloser, error) { return io.NopCloser(strings.NewReader(text)), nil })
}

func (i *backupImage) addTables() error {
	files, err := i.tables.Files()
	for _, f := range files {
		i.add(datadir.State, f.Name, f.Size, f.Open)
	}
	return err
}

// addDir adds the files in dir to the image. It is used for a session store that still exists on
// disk, but is not open because sessions.durable was turned off. The directory need not exist.
func (i *backupImage) addDir(fs vfs.FS, dir string) error {
	names, err := fs.List(dir)
	if errors.Is(err, vfs.ErrNotExist) {
		return nil
	}
	for _, name := range names {
		if err != nil || name == datadir.LockFile {
			continue
		}
		err = i.addFile(fs, dir, name)
	}
	return err
}

func (i *backupImage) addFile(fs vfs.FS, dir, name string) error {
	f, err := fs.Open(path.Join(dir, name))
	if err != nil {
		return err
	}
	size, err := f.Size()
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	i.add(datadir.State, name, size, func() (io.ReadCloser, error) {
		f, err := fs.Open(path.Join(dir, name))
		if err != nil {
			return nil, err
		}
		return &fileReader{io.NewSectionReader(f, 0, size), f}, nil
	})
	return nil
}

// fileReader adapts a vfs.File to io.ReadCloser.
type fileReader struct {
	*io.SectionReader
	io.Closer
}

// release unpins the log and removes the checkpoint.
func (i *backupImage) release() error {
	if i.log != nil {
		i.log.Release()
	}
	if i.tables == nil {
		return nil
	}
	return i.tables.Remove()
}
