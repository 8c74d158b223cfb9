package storage

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/backup"
	"github.com/millrace-mq/millrace/internal/datadir"
	"github.com/millrace-mq/millrace/internal/vfs"
	"github.com/millrace-mq/millrace/internal/wal"
)

// usersUnsaved is a file of users without any: it keeps everybody out whom no other setting lets
// in.
const usersUnsaved = "# The backup that was restored here is of a program that saved no users and no rules.\n# Nobody is let in until there are some: millrace user add NAME\n"

// BackupInfo says what a backup is of.
type BackupInfo struct {
	Node     string    `json:"node"`
	Millrace string    `json:"millrace"` // version of the program that made it
	Time     time.Time `json:"time"`
	Files    int       `json:"files"`
	Bytes    int64     `json:"bytes"` // of the files, as they are when restored
	// Lacks is how many of the cluster's logs are not in it: those of other nodes have them.
	Lacks int `json:"lacks,omitempty"`
	// Access tells whether it has the users and rules, if there were any. Those of older programs
	// do not; restored, they let nobody in until there are users.
	Access bool `json:"access"`
}

func backupInfo(m *backup.Manifest) *BackupInfo {
	return &BackupInfo{Node: m.Node, Millrace: m.Millrace, Time: m.Time, Files: len(m.Files), Bytes: m.Size(), Lacks: m.Lacks, Access: m.HasAccess()}
}

// VerifyBackup reads a backup to its end and verifies all of it, as Restore does, without keeping
// anything. progress, unless nil, is called now and then with the bytes of files so far and in all.
func VerifyBackup(r io.Reader, progress func(done, total int64)) (*BackupInfo, error) {
	t := &restoreTarget{progress: progress}
	m, err := backup.Read(r, t)
	if err != nil {
		return nil, err
	}
	return backupInfo(m), nil
}

// Restore writes a backup to a folder, from which a node with node.data_dir set to it then goes on.
// The folder is made, or must be empty. Everything is verified and on disk before a node can use
// it; after an error it is as empty as before. progress as for VerifyBackup.
//
// Of a node in a cluster it becomes the first node of a new one. What that node kept no copy of is
// taken from backups of others; ErrIncomplete: something is in none of them.
func Restore(r io.Reader, dir string, progress func(done, total int64), others ...io.Reader) (*BackupInfo, error) {
	return restore(vfs.OS{}, r, dir, progress, others...)
}

func restore(fs vfs.FS, first io.Reader, dir string, progress func(done, total int64), others ...io.Reader) (*BackupInfo, error) {
	folder, err := datadir.Fill(fs, dir)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", dir, err)
	}
	targets := make([]*restoreTarget, 1+len(others))
	var m *backup.Manifest // of the first
	for i, r := range append([]io.Reader{first}, others...) {
		t := &restoreTarget{fs: fs, dir: dir, progress: progress}
		if targets[i] = t; i > 0 {
			t.dir = path.Join(dir, fmt.Sprint("of-other-", i))
			defer os.RemoveAll(t.dir) // what stays takes nothing but room
			err = fs.MkdirAll(t.dir)
		}
		var now *backup.Manifest
		if err == nil {
			now, err = backup.Read(r, t)
		}
		if err == nil {
			err = t.sync()
		}
		if i == 0 {
			m = now
		} else if err == nil && (m.Cluster == "" || now.Cluster != m.Cluster) {
			err = fmt.Errorf("backup %d is not of another node of the cluster that the first one is of", i+1)
		}
		if err != nil {
			break
		}
	}
	if err == nil && m.Cluster != "" {
		err = unite(fs, targets)
	}
	if err == nil && !m.HasAccess() {
		err = folder.Write(datadir.Users, usersUnsaved)
	}
	if err == nil {
		err = folder.Filled()
	}
	if err != nil {
		return nil, errors.Join(err, folder.GiveUp(), folder.Close())
	}
	return backupInfo(m), folder.Close()
}

// unite makes what nodes of a cluster kept that of a node alone, in the folder of the first.
func unite(fs vfs.FS, targets []*restoreTarget) error {
	var others []string
	for _, t := range targets[1:] {
		others = append(others, t.dir)
	}
	return standAlone(fs, targets[0].dir, others, wal.ExpectedEnd{}, false, func() error { return nil })
}

// restoreTarget takes the files of a backup to a folder, or nowhere if it has none.
type restoreTarget struct {
	fs       vfs.FS
	dir      string
	progress func(done, total int64)

	folders     []string
	done, total int64
}

// Begin implements backup.RestoreTarget.
func (t *restoreTarget) Begin(m *backup.Manifest) error {
	t.total = m.Size()
	if m.DataFormat > datadir.Format {
		return fmt.Errorf("the backup is of data of format %d, this program knows %d: use a newer millrace", m.DataFormat, datadir.Format)
	}
	if t.fs == nil {
		return nil
	}
	space, err := t.fs.Space(t.dir)
	if err == nil && space.Free < t.total {
		err = fmt.Errorf("the backup takes %d bytes, and the disk of %s has %d: %w", t.total, t.dir, space.Free, vfs.ErrNoSpace)
	}
	for _, f := range m.Files {
		if folder := path.Dir(f.Name); err == nil && folder != "." && !slices.Contains(t.folders, folder) {
			t.folders = append(t.folders, folder)
			err = t.fs.MkdirAll(path.Join(t.dir, folder))
		}
	}
	return err
}

// Create implements backup.RestoreTarget.
func (t *restoreTarget) Create(f backup.ManifestEntry) (io.WriteCloser, error) {
	if t.fs == nil {
		return &restoredFile{t: t}, nil
	}
	file, err := t.fs.Create(path.Join(t.dir, f.Name))
	if err != nil {
		return nil, err
	}
	return &restoredFile{t: t, file: file}, nil
}

// sync makes the names of all files durable.
func (t *restoreTarget) sync() error {
	for _, folder := range t.folders {
		if err := t.fs.SyncDir(path.Join(t.dir, folder)); err != nil {
			return err
		}
	}
	return nil
}

// restoredFile is a file that is being written from its beginning.
type restoredFile struct {
	t    *restoreTarget
	file vfs.File // nil: nowhere
	off  int64
}

func (w *restoredFile) Write(b []byte) (n int, err error) {
	if n = len(b); w.file != nil {
		n, err = w.file.WriteAt(b, w.off)
	}
	w.off += int64(n)
	if w.t.done += int64(n); w.t.progress != nil {
		w.t.progress(w.t.done, w.t.total)
	}
	return n, err
}

func (w *restoredFile) Close() error {
	if w.file == nil {
		return nil
	}
	return errors.Join(w.file.Sync(), w.file.Close())
}
