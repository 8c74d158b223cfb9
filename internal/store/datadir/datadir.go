package datadir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// The names of the files and subdirectories in a data directory.
const (
	Log   = "log"
	State = "state"
	// Checkpoint holds a temporary copy of the session tables while a backup is running.
	Checkpoint = "checkpoint"
	// LogEnd records the end position of the log, so that a truncated log is detected.
	LogEnd = "LOG-END"

	// NodesFile lists the last known cluster members, so that a node can contact its peers before
	// the catalog is available.
	NodesFile = "NODES"

	// PeersFile records the last known log position of each peer.
	PeersFile = "PEERS"
	// StandbyFile marks the directory of a standby, and holds its recovery point.
	StandbyFile = "STANDBY"
	// PredecessorFile names the cluster that a restored or promoted directory continues, until the
	// catalog has that.
	PredecessorFile = "PREDECESSOR"
	// UnsentFile lists peer nodes. For each of them, this node may be holding messages in memory
	// that have not been delivered to the peer's clients.
	UnsentFile = "UNSENT"
	// UsageFile holds the traffic counters of tenants.
	UsageFile = "USAGE"
	// TimelineFile holds the node's record of alarms, node changes and admin actions.
	TimelineFile = "TIMELINE"
	// TimelineReserveFile is disk space for the newest events of a node that stops on a full disk.
	TimelineReserveFile = "TIMELINE-RESERVE"
	// BaselineFile records the cluster settings of the node's own configuration that were in
	// effect.
	BaselineFile = "BASELINE"
	// ProtectionFile records the access settings that the next start must not omit.
	ProtectionFile = "PROTECTION"
	// CapacityFile records the disk space that the node could recently use.
	CapacityFile = "CAPACITY"
	// TicketsFile holds the secrets for TLS session tickets.
	TicketsFile = "TICKETS"

	FormatFile = "FORMAT"
	ClockFile  = "CLOCK"
	ErasedFile = "ERASED"
	LockFile   = "LOCK"

	// Users and Rules are files that operators may edit. FileNames returns their possible names.
	Users = "users"
	Rules = "rules"

	restoring  = "RESTORING"
	formatText = "millrace data directory, format %d\n"
	levelText  = "feature level %d\n" // the second line of FORMAT
	tempSuffix = ".new"               // suffix of a temporary file that is being written
)

// Format is the data directory format that this version writes. Increase it whenever this version
// writes data that an earlier version cannot read, so that the earlier version refuses to start
// before it changes anything.
//
// A new feature level does not need a new format. Besides the format, the FORMAT file records the
// highest feature level that the node has ever supported. A version that supports only a lower
// level refuses to open the directory. A node therefore never goes back to a lower level. Other
// nodes rely on this when they raise the level of the cluster.
const Format = 12

// OldestFormat is the lowest format that this version reads. It never rises, because stored data
// must open in every later version. Development builds wrote the lower formats. The stores decode
// all formats from this one on, so an upgrade rewrites only the FORMAT file.
const OldestFormat = 10

// FileNames returns the possible names of the Users or Rules file, one for each file format.
func FileNames(name string) []string { return []string{name, name + ".yaml", name + ".json"} }

var (
	// ErrFormat means that this version does not support the directory's format.
	ErrFormat = errors.New("unsupported format")
	// ErrRestoring means that a restore into the directory was interrupted or is still running.
	ErrRestoring = errors.New("a restore from backup did not complete")
	// ErrNotEmpty is returned by BeginRestore if the directory is not empty.
	ErrNotEmpty = errors.New("the directory is not empty: restore the backup to a new or empty directory")

	errNoDataDir        = fmt.Errorf("%w: not a Millrace data directory", ErrFormat)
	errDevelopmentBuild = fmt.Errorf("%w: the data directory was written by a development build of Millrace, and this version cannot read it; the directory is unchanged: "+
		"set node.data_dir to a new or empty directory, or run the build that wrote it", ErrFormat)
)

// Dir is a data directory that this process has locked exclusively until Close.
type Dir struct {
	fs   vfs.FS
	path string
	lock io.Closer
}

// Open locks a data directory for a node, creating it if necessary, and calls Upgrade. It returns
// vfs.ErrLocked while another process uses the directory. Other possible errors are ErrFormat and
// ErrRestoring.
func Open(fs vfs.FS, dir string) (*Dir, error) {
	if err := fs.MkdirAll(dir); err != nil {
		return nil, err
	}
	d, err := lockUnlessRestoring(fs, dir)
	if err != nil {
		return nil, err
	}
	return d.closeOnError(d.Upgrade())
}

// Upgrade durably updates the FORMAT file to this version's format and feature level, so that
// earlier versions refuse the directory. Call it before the stores are written. It returns an
// ErrFormat if this version must not use the directory.
func (d *Dir) Upgrade() error {
	isCurrent, err := d.checkFormat()
	if errors.Is(err, vfs.ErrNotExist) || err == nil && !isCurrent {
		return d.Write(FormatFile, FormatText())
	}
	return err
}

// OpenReadOnly locks an existing data directory without upgrading it. It creates only the lock
// file. The errors are the same as for Open, plus vfs.ErrNotExist if the directory does not exist.
func OpenReadOnly(fs vfs.FS, dir string) (*Dir, error) {
	names, err := fs.List(dir)
	if err != nil {
		return nil, err
	}
	if !slices.Contains(names, FormatFile) && !slices.Contains(names, Log) && !slices.Contains(names, restoring) {
		return nil, errNoDataDir
	}
	d, err := lockUnlessRestoring(fs, dir)
	if err != nil {
		return nil, err
	}
	_, err = d.checkFormat()
	if errors.Is(err, vfs.ErrNotExist) {
		err = errNoDataDir
	}
	return d.closeOnError(err)
}

// BeginRestore locks an empty directory for a restore, creating it if necessary. No node can start
// on it until FinishRestore is called. Errors: ErrNotEmpty, vfs.ErrLocked.
func BeginRestore(fs vfs.FS, dir string) (*Dir, error) {
	if err := fs.MkdirAll(dir); err != nil {
		return nil, err
	}
	d, err := lock(fs, dir)
	if err != nil {
		return nil, err
	}
	names, err := fs.List(dir)
	if err == nil && slices.ContainsFunc(names, countsAsContent) {
		err = ErrNotEmpty
	}
	if err == nil {
		err = d.Write(restoring, "A backup is being restored to this directory. If no restore process is running, the restore was interrupted: empty this directory.\n")
	}
	return d.closeOnError(err)
}

// countsAsContent reports whether an entry makes a directory nonempty. The lock file and the
// lost+found directory of a new file system do not.
func countsAsContent(name string) bool { return name != LockFile && name != "lost+found" }

// FinishRestore removes the restore marker, so that a node can start on the directory. All restored
// files must already be synced.
func (d *Dir) FinishRestore() error {
	// Sync the directory and all its ancestors, because BeginRestore may have created them too.
	for at := d.path; ; at = path.Dir(at) {
		if err := d.fs.SyncDir(at); err != nil {
			return err
		}
		if at == path.Dir(at) || at == "." {
			break
		}
	}
	if err := d.fs.Remove(path.Join(d.path, restoring)); err != nil {
		return err
	}
	return d.fs.SyncDir(d.path)
}

// AbortRestore removes the files of a failed restore. The restore marker is removed last, so the
// directory stays unusable if the cleanup fails.
func (d *Dir) AbortRestore() error {
	var files []string
	for _, c := range Contents {
		if c.Saved && !strings.HasSuffix(c.Name, "/") {
			files = append(files, FileNames(c.Name)...)
		}
	}
	for _, folder := range []string{Log, State} {
		names, err := d.fs.List(path.Join(d.path, folder))
		if err != nil && !errors.Is(err, vfs.ErrNotExist) {
			return err
		}
		for _, name := range names {
			files = append(files, path.Join(folder, name))
		}
	}
	for _, name := range files {
		if err := d.fs.Remove(path.Join(d.path, name)); err != nil && !errors.Is(err, vfs.ErrNotExist) {
			return err
		}
	}
	if err := d.fs.SyncDir(d.path); err != nil {
		return err
	}
	if err := d.fs.Remove(path.Join(d.path, restoring)); err != nil {
		return err
	}
	for _, folder := range []string{Log, State} {
		_ = d.fs.Remove(path.Join(d.path, folder)) // best effort: an empty directory is harmless
	}
	return nil
}

// Close releases the lock on the directory.
func (d *Dir) Close() error { return d.lock.Close() }

func lock(fs vfs.FS, dir string) (*Dir, error) {
	l, err := fs.Lock(path.Join(dir, LockFile))
	if err != nil {
		return nil, err
	}
	return &Dir{fs: fs, path: dir, lock: l}, nil
}

// lockUnlessRestoring locks a directory. It returns ErrRestoring if the directory has a restore
// marker.
func lockUnlessRestoring(fs vfs.FS, dir string) (*Dir, error) {
	d, err := lock(fs, dir)
	if err != nil {
		return nil, err
	}
	f, err := fs.Open(path.Join(dir, restoring))
	switch {
	case errors.Is(err, vfs.ErrNotExist):
		return d, nil
	case err == nil:
		err = errors.Join(fmt.Errorf("%w: empty the directory and restore again", ErrRestoring), f.Close())
	}
	return d.closeOnError(err)
}

// closeOnError returns the receiver if err is nil. Otherwise it closes the directory and returns
// the error.
func (d *Dir) closeOnError(err error) (*Dir, error) {
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

// checkFormat reports whether FORMAT records this version's format and feature level. It returns an
// ErrFormat if this version must not use the directory, and vfs.ErrNotExist if the directory is
// new.
func (d *Dir) checkFormat() (isCurrent bool, err error) {
	format, level, err := d.readFormat()
	switch {
	case errors.Is(err, vfs.ErrNotExist) && d.hasData(), err == nil && format < OldestFormat:
		err = errDevelopmentBuild
	case format > Format:
		err = fmt.Errorf("%w: the data directory has format %d, and this version supports formats up to %d: use the version that wrote it, or a newer one", ErrFormat, format, Format)
	case level > feature.Supported():
		err = fmt.Errorf("%w: the data directory needs feature level %d, but this version of Millrace supports only up to level %d: use the version that wrote it, or a newer one",
			ErrFormat, level, feature.Supported())
	}
	return format == Format && level == feature.Supported(), err
}

// ReadLevel returns the feature level that the FORMAT file of a directory records. It does not lock
// the directory, and returns vfs.ErrNotExist if that has no data.
func ReadLevel(fs vfs.FS, dir string) (feature.Level, error) {
	d := &Dir{fs: fs, path: dir}
	if !d.hasData() {
		return 0, vfs.ErrNotExist
	}
	_, level, err := d.readFormat()
	return level, err
}

// StoredFormat returns the format that the FORMAT file records, or 0 if it cannot be read.
func (d *Dir) StoredFormat() int {
	format, _, _ := d.readFormat() // opening the directory has reported any error
	return format
}

// hasData reports whether the Log or State directory contains a file.
func (d *Dir) hasData() bool {
	return slices.ContainsFunc([]string{Log, State}, func(folder string) bool {
		names, _ := d.fs.List(path.Join(d.path, folder)) // a missing directory has no files
		return slices.ContainsFunc(names, countsAsContent)
	})
}

// ReadJSON decodes a JSON file in the directory into v. If the file does not exist, v is unchanged
// and the error is nil. Errors include the file name.
func (d *Dir) ReadJSON(name string, v any) error {
	text, err := d.Read(name)
	if err == nil {
		err = json.Unmarshal([]byte(text), v)
	}
	if err != nil && !errors.Is(err, vfs.ErrNotExist) {
		return fmt.Errorf("%s: %w", name, err)
	}
	return nil
}

// Read returns the contents of a file in the directory. It returns vfs.ErrNotExist if
// the file does not exist.
func (d *Dir) Read(name string) (string, error) {
	f, err := d.fs.Open(path.Join(d.path, name))
	if err != nil {
		return "", err
	}
	size, err := f.Size()
	b := make([]byte, size)
	n := 0
	if err == nil {
		n, err = f.ReadAt(b, 0)
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return string(b[:n]), errors.Join(err, f.Close())
}

// readFormat returns the format and the feature level that FORMAT records.
func (d *Dir) readFormat() (format int, level feature.Level, err error) {
	text, err := d.Read(FormatFile)
	if err != nil {
		return 0, 0, err
	}
	_, err = fmt.Sscanf(text, formatText, &format)
	if _, rest, _ := strings.Cut(text, "\n"); err == nil && OldestFormat <= format && format <= Format {
		_, err = fmt.Sscanf(rest, levelText, &level)
	}
	if err != nil {
		return 0, 0, fmt.Errorf("%w: the %s file is malformed", ErrFormat, FormatFile)
	}
	return format, level, nil
}

// Write atomically and durably creates or replaces a file in the directory.
func (d *Dir) Write(name, text string) error {
	whole := path.Join(d.path, name)
	if err := d.fs.Remove(whole + tempSuffix); err != nil && !errors.Is(err, vfs.ErrNotExist) {
		return err
	}
	f, err := d.fs.Create(whole + tempSuffix)
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte(text), 0)
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := d.fs.Rename(whole+tempSuffix, whole); err != nil {
		return err
	}
	return d.fs.SyncDir(d.path)
}

// Overwrite durably replaces the start of an existing file. Unlike Write, it is not atomic, and
// needs no free disk space unless the text is longer than the file.
func (d *Dir) Overwrite(name, text string) error {
	f, err := d.fs.OpenWrite(path.Join(d.path, name))
	if err != nil {
		return err
	}
	if _, err = f.WriteAt([]byte(text), 0); err == nil {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

// Remove durably removes a file from the directory. A missing file is not an error.
func (d *Dir) Remove(name string) error {
	if err := d.fs.Remove(path.Join(d.path, name)); err != nil && !errors.Is(err, vfs.ErrNotExist) {
		return err
	}
	return d.fs.SyncDir(d.path)
}

// FormatText returns the contents of FORMAT for this version.
func FormatText() string { return fmt.Sprintf(formatText+levelText, Format, feature.Supported()) }
