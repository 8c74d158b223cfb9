package storage

import (
	"context"
	"errors"
	"io"
	"path"
	"path/filepath"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/backup"
	"github.com/millrace-mq/millrace/internal/datadir"
	"github.com/millrace-mq/millrace/internal/replicas"
	"github.com/millrace-mq/millrace/internal/sessionstore"
	"github.com/millrace-mq/millrace/internal/vfs"
	"github.com/millrace-mq/millrace/internal/wal"
)

// ErrBackupRuns: one backup at a time is made of a node.
var ErrBackupRuns = errors.New("a backup is being made already")

// ErrBackupFull: room that the log cannot get back while a backup is made would be missed most.
var ErrBackupFull = errors.New("the disk has less room than storage.min_free: make room first")

// wholeTime is how long a backup waits until the node has all that other nodes have acknowledged.
const wholeTime = 10 * time.Second

// ErrBackupTables: a backup begins with writing tables.
var ErrBackupTables = errors.New("the state of sessions cannot be written at the moment; the log says why")

// BackupTextFile is a small file as a backup has it.
type BackupTextFile struct{ Name, Text string }

// BackupOptions say what a backup has beside what the Storage keeps.
type BackupOptions struct {
	Node, Version string // the name of the node, and the version of its program
	// Partial allows a backup of a node that does not keep a copy of everything.
	Partial bool
	// Access gives the users and the rules.
	Access func() ([]BackupTextFile, error)
}

// Backup writes what a power cut at one moment, after the call and before the first byte, would
// leave, as Restore reads it. It ends early when ctx does, or when w fails. Errors: ErrBackupRuns,
// ErrBackupFull, ErrBackupTables, replicas.ErrPartial.
func (s *Storage) Backup(ctx context.Context, w io.Writer, o BackupOptions) error {
	if !s.backup.TryLock() {
		return ErrBackupRuns
	}
	defer s.backup.Unlock()
	lacks, err := s.whole(ctx)
	if errors.Is(err, replicas.ErrPartial) && o.Partial {
		err = nil
	}
	if err != nil {
		return err
	}
	i, err := s.image()
	if err != nil {
		return err
	}
	files, err := o.Access()
	if err != nil {
		return errors.Join(err, i.release())
	}
	for _, f := range files {
		i.addText(f.Name, f.Text)
	}
	m := backup.Manifest{Lacks: lacks, DataFormat: datadir.Format, Millrace: o.Version, Node: o.Node, Time: time.Now().UTC().Truncate(time.Second)}
	if s.Member.Mesh() != nil {
		m.Cluster = s.Member.ID().Cluster
	}
	err = backup.Write(&contextWriter{ctx, w}, m, i.sources)
	return errors.Join(err, i.release())
}

// whole returns when the node has all that the cluster has acknowledged, of what it keeps a copy
// of: of so many logs it does not.
func (s *Storage) whole(ctx context.Context) (lacks int, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, wholeTime, errors.New("other nodes have more, or are missing"))
	defer cancel()
	return s.Replicas.Complete(ctx)
}

// contextWriter writes as long as a context has not ended.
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

// backupImage is the files of one moment.
type backupImage struct {
	sources []backup.SourceFile
	log     *wal.BackupImage
	tables  *sessionstore.Checkpoint // nil: there are none
}

// image takes one. The tables come first, and while no log entry that they lack can be dropped, the
// log: so it has all entries that the tables do not contain, and, as entries are applied only when
// they are on disk, all that they contain.
func (s *Storage) image() (i *backupImage, err error) {
	if s.WAL.Full() {
		return nil, ErrBackupFull
	}
	if s.Sessions != nil && s.Sessions.Tables.Trouble() != nil { // it would wait until they can
		return nil, ErrBackupTables
	}
	i = &backupImage{}
	defer func() {
		if err != nil {
			err = errors.Join(err, i.release())
		}
	}()
	hold := func() (err error) {
		i.log, err = s.WAL.Hold()
		return err
	}
	i.addText(datadir.FormatFile, datadir.FormatText())
	if s.Sessions == nil {
		if err = hold(); err == nil {
			err = i.addFolder(s.fs, filepath.Join(s.root, datadir.State))
		}
	} else if i.tables, err = s.Sessions.Tables.Checkpoint(filepath.Join(s.root, datadir.Checkpoint), hold); err == nil {
		err = i.addTables()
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

// addFolder adds tables that nobody has open, because sessions are not durable any more. There may
// be none.
func (i *backupImage) addFolder(fs vfs.FS, dir string) error {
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

// fileReader reads a file from its beginning.
type fileReader struct {
	*io.SectionReader
	io.Closer
}

// release lets go of everything that the image holds.
func (i *backupImage) release() error {
	if i.log != nil {
		i.log.Release()
	}
	if i.tables == nil {
		return nil
	}
	return i.tables.Remove()
}
