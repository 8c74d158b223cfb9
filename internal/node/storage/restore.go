package storage

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/backup"
	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// BackupInfo describes a backup.
type BackupInfo struct {
	Node     string    `json:"node"`
	Millrace string    `json:"millrace"` // Millrace version that wrote the backup
	Time     time.Time `json:"time"`
	Files    int       `json:"files"`
	Bytes    int64     `json:"bytes"` // total size of the restored files
	// Lacks is the number of the cluster's Raft logs that are missing from this backup. Backups of
	// other nodes contain them.
	Lacks int `json:"lacks,omitempty"`
	// Unconfirmed is the number of logs that had no quorum, and may lack their latest writes.
	Unconfirmed int `json:"unconfirmed,omitempty"`
	// Emptied names the queues that a restore has left without messages, because a standby was
	// copying them during its partial backup.
	Emptied []string `json:"emptied,omitempty"`
}

func backupInfo(m *backup.Manifest) *BackupInfo {
	return &BackupInfo{Node: m.Node, Millrace: m.Millrace, Time: m.Time, Files: len(m.Files), Bytes: m.Size(), Lacks: m.MissingLogs, Unconfirmed: m.Unconfirmed}
}

// VerifyBackup reads and verifies an entire backup as Restore does, but writes nothing. If progress
// is not nil, it is called repeatedly with the bytes processed so far and the total.
func VerifyBackup(r io.Reader, progress func(done, total int64)) (*BackupInfo, error) {
	t := &restoreTarget{progress: progress}
	m, err := backup.Read(r, t)
	if err != nil {
		return nil, err
	}
	return backupInfo(m), nil
}

// Restore extracts a backup into dir, which can then be used as node.data_dir. The directory must
// be empty or not exist. No node can use it until all files are verified and synced. After an
// error, the directory is left empty. The progress callback works as in VerifyBackup.
//
// The backup of a cluster member is restored as the first node of a new cluster. Raft logs that are
// missing from that backup are taken from the last arguments, which are backups of other members.
// Restore returns ErrIncomplete if a log is in none of the backups.
//
// The result continues the cluster of the backup, unless isDrill is set; see catalog.Lineage.
func Restore(first io.Reader, dir string, isDrill bool, progress func(done, total int64), others ...io.Reader) (*BackupInfo, error) {
	return restore(vfs.OS{}, first, dir, isDrill, progress, others...)
}

func restore(fs vfs.FS, first io.Reader, dir string, isDrill bool, progress func(done, total int64), others ...io.Reader) (*BackupInfo, error) {
	folder, err := datadir.BeginRestore(fs, dir)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", dir, err)
	}
	targets := make([]*restoreTarget, 1+len(others))
	var m *backup.Manifest // manifest of the first backup
	var emptied []string
	for i, r := range append([]io.Reader{first}, others...) {
		t := &restoreTarget{fs: fs, dir: dir, progress: progress}
		targets[i] = t
		if i > 0 {
			t.dir = path.Join(dir, fmt.Sprint("of-other-", i))
			defer os.RemoveAll(t.dir) // best effort: leftovers only waste disk space
			err = fs.MkdirAll(t.dir)
		}
		var now *backup.Manifest
		if err == nil {
			now, err = backup.Read(r, t)
		}
		if err == nil {
			err = t.sync()
		}
		if err == nil && now.IsOfStandby {
			// Only a partial backup can lack a queue, and its other data must stay reachable.
			emptied, err = finishMirror(&Disk{Log: fs}, t.dir, wal.ExpectedEnd{}, len(others) == 0, func() error { return nil })
		}
		if i == 0 {
			m = now
		} else if err == nil && (m.Cluster == "" || now.Cluster != m.Cluster) {
			err = fmt.Errorf("backup %d is not from the same cluster as the first backup", i+1)
		}
		if err != nil {
			break
		}
	}
	if err == nil && m.Cluster != "" {
		err = mergeBackups(fs, folder, targets, m.IsOfStandby)
	}
	if err == nil {
		err = savePredecessor(folder, predecessor{Cluster: cmp.Or(m.Identity, m.Cluster), IsDrill: isDrill})
	}
	if err == nil {
		err = folder.FinishRestore()
	}
	if err != nil {
		return nil, errors.Join(err, folder.AbortRestore(), folder.Close())
	}
	info := backupInfo(m)
	info.Emptied = emptied
	return info, folder.Close()
}

// mergeBackups merges the restored data of several cluster members into the first target's
// directory, as a single-node cluster. The logs that a standby lacks are newer than its backup.
func mergeBackups(fs vfs.FS, folder *datadir.Dir, targets []*restoreTarget, isOfStandby bool) error {
	var others []string
	for _, t := range targets[1:] {
		others = append(others, t.dir)
	}
	return convertToSingleNode(&Disk{Log: fs}, targets[0].dir, conversionOptions{others: others, allowIncomplete: isOfStandby}, folder.Upgrade)
}

// restoreTarget writes the files of a backup to a directory. If fs is nil, it discards them.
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
		return fmt.Errorf("the backup has data format %d, and this version supports formats up to %d: use a newer version of Millrace", m.DataFormat, datadir.Format)
	}
	if m.DataFormat < datadir.OldestFormat {
		return fmt.Errorf("the backup has data format %d of a development build, and this version reads formats from %d on: restore it with the build that wrote it", m.DataFormat, datadir.OldestFormat)
	}
	if t.fs == nil {
		return nil
	}
	space, err := t.fs.Space(t.dir)
	if err == nil && space.Free < t.total {
		err = fmt.Errorf("the backup needs %d bytes, but the disk of %s has only %d bytes free: %w", t.total, t.dir, space.Free, vfs.ErrNoSpace)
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

// sync syncs the subdirectories, so that the entries of the restored files are durable.
func (t *restoreTarget) sync() error {
	for _, folder := range t.folders {
		if err := t.fs.SyncDir(path.Join(t.dir, folder)); err != nil {
			return err
		}
	}
	return nil
}

// restoredFile writes one restored file sequentially and reports progress.
type restoredFile struct {
	t    *restoreTarget
	file vfs.File // nil if the data is discarded
	off  int64
}

func (f *restoredFile) Write(b []byte) (n int, err error) {
	n = len(b)
	if f.file != nil {
		n, err = f.file.WriteAt(b, f.off)
	}
	f.off += int64(n)
	f.t.done += int64(n)
	if f.t.progress != nil {
		f.t.progress(f.t.done, f.t.total)
	}
	return n, err
}

func (f *restoredFile) Close() error {
	if f.file == nil {
		return nil
	}
	return errors.Join(f.file.Sync(), f.file.Close())
}
