package datadir

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/vfs"
)

// Names within the folder.
const (
	Log   = "log"
	State = "state"
	// Checkpoint is where a backup that is being made has its tables. It is of no use later.
	Checkpoint = "checkpoint"
	// LogEnd says how far the log has reached, so that one which has lost its end is noticed.
	LogEnd = "LOG-END"

	// NodesFile says which nodes the cluster had when that last changed, so that a node finds them
	// before its log says who they are.
	NodesFile = "NODES"
	// AccessFile says what the files of users and rules were when they last said the same as the
	// cluster.
	AccessFile = "ACCESS"

	// PeersFile says how far the logs of other nodes had come, when the links to them ended.
	PeersFile = "PEERS"
	// UnsentFile says for the clients of which other nodes messages may be waiting in memory.
	UnsentFile = "UNSENT"

	FormatFile = "FORMAT"
	ClockFile  = "CLOCK"
	LockFile   = "LOCK"

	// Users and Rules are files that people write, too: each has one of the names in FormsOf.
	Users = "users"
	Rules = "rules"

	restoring  = "RESTORING"
	formatText = "millrace data directory, format %d\n"
	fresh      = ".new" // of a file that is not complete
)

// Format is the one that this program writes. It is raised whenever an older program cannot read
// something that this one writes, in any file of the folder, so that it says so before it has
// touched anything. Formats up to this one are read.
const Format = 4

// FormsOf gives the names that the file of Users or Rules may have, which tell its form.
func FormsOf(name string) []string { return []string{name, name + ".yaml", name + ".json"} }

var (
	// ErrFormat: the folder is of a format that this program does not know.
	ErrFormat = errors.New("unknown format")
	// ErrRestoring: a restore was interrupted, or goes on.
	ErrRestoring = errors.New("a backup was not restored to its end")
	// ErrNotEmpty: Fill wants an empty folder.
	ErrNotEmpty = errors.New("the folder is not empty: a backup is restored to a new one")
)

// Dir is a folder that this process has for itself, until Close.
type Dir struct {
	fs   vfs.FS
	path string
	lock io.Closer
}

// Open takes a folder for a node. It is made if it does not exist, and given this program's FORMAT
// if it has none or an older one. Errors: vfs.ErrLocked while another process has it, ErrFormat,
// ErrRestoring.
func Open(fs vfs.FS, dir string) (*Dir, error) {
	if err := fs.MkdirAll(dir); err != nil {
		return nil, err
	}
	d, err := take(fs, dir)
	if err != nil {
		return nil, err
	}
	n, err := d.format()
	if err == nil {
		err = known(n)
	}
	if errors.Is(err, vfs.ErrNotExist) || err == nil && n < Format {
		err = d.Write(FormatFile, FormatText())
	}
	return d.or(err)
}

// Look takes a folder to read it only: nothing but the lock is made in it. found is the format that
// it says, 0 if it is from before there was a FORMAT. Errors: those of Open, and vfs.ErrNotExist if
// there is no such folder.
func Look(fs vfs.FS, dir string) (d *Dir, found int, err error) {
	names, err := fs.List(dir)
	if err != nil {
		return nil, 0, err
	}
	if !slices.Contains(names, FormatFile) && !slices.Contains(names, Log) && !slices.Contains(names, restoring) {
		return nil, 0, fmt.Errorf("%w: no node has kept its data there", ErrFormat)
	}
	if d, err = take(fs, dir); err != nil {
		return nil, 0, err
	}
	found, err = d.format()
	if errors.Is(err, vfs.ErrNotExist) {
		found, err = 0, nil
	}
	if err == nil && found != 0 {
		err = known(found)
	}
	d, err = d.or(err)
	return d, found, err
}

// Fill takes an empty folder, made if it does not exist, to write a backup to it. Until Filled no
// node starts on it. Errors: ErrNotEmpty, vfs.ErrLocked.
func Fill(fs vfs.FS, dir string) (*Dir, error) {
	if err := fs.MkdirAll(dir); err != nil {
		return nil, err
	}
	d, err := lock(fs, dir)
	if err != nil {
		return nil, err
	}
	names, err := fs.List(dir)
	if err == nil && slices.ContainsFunc(names, foreign) {
		err = ErrNotEmpty
	}
	if err == nil {
		err = d.Write(restoring, "A backup is being restored to this folder. If no restore is running, it was interrupted: empty the folder.\n")
	}
	return d.or(err)
}

// foreign tells whether a name means that the folder is in use: a new file system has one of its
// own.
func foreign(name string) bool { return name != LockFile && name != "lost+found" }

// Filled makes the folder one that a node can start on, once all its files are on disk.
func (d *Dir) Filled() error {
	for at := d.path; ; at = path.Dir(at) { // what leads to it may have been made by Fill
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

// GiveUp removes what a restore has made before it failed. If anything of it stays, the folder
// stays as unusable as it was.
func (d *Dir) GiveUp() error {
	var files []string
	for _, c := range Contents {
		if c.Saved && !strings.HasSuffix(c.Name, "/") {
			files = append(files, FormsOf(c.Name)...)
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
		_ = d.fs.Remove(path.Join(d.path, folder)) // empty, or not made; it does no harm
	}
	return nil
}

// Close gives the folder back.
func (d *Dir) Close() error { return d.lock.Close() }

func lock(fs vfs.FS, dir string) (*Dir, error) {
	l, err := fs.Lock(path.Join(dir, LockFile))
	if err != nil {
		return nil, err
	}
	return &Dir{fs: fs, path: dir, lock: l}, nil
}

// take locks a folder that is not being restored to.
func take(fs vfs.FS, dir string) (*Dir, error) {
	d, err := lock(fs, dir)
	if err != nil {
		return nil, err
	}
	f, err := fs.Open(path.Join(dir, restoring))
	switch {
	case errors.Is(err, vfs.ErrNotExist):
		return d, nil
	case err == nil:
		err = errors.Join(fmt.Errorf("%w: empty the folder and restore again", ErrRestoring), f.Close())
	}
	return d.or(err)
}

// or gives the folder, or gives it back and nothing but the error.
func (d *Dir) or(err error) (*Dir, error) {
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

func known(format int) error {
	if 0 < format && format <= Format {
		return nil
	}
	return fmt.Errorf("%w: the data is of format %d, this program knows %d: use the millrace that wrote it, or a newer one", ErrFormat, format, Format)
}

// ReadJSON decodes a file in the folder into v, which stays as it is if there is no such file. An
// error names the file.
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

// Read gives what a file in the folder says, its first 64 MiB. Error: vfs.ErrNotExist.
func (d *Dir) Read(name string) (string, error) {
	f, err := d.fs.Open(path.Join(d.path, name))
	if err != nil {
		return "", err
	}
	size, err := f.Size()
	b := make([]byte, min(size, 64<<20))
	n := 0
	if err == nil {
		n, err = f.ReadAt(b, 0)
	}
	if errors.Is(err, io.EOF) {
		err = nil
	}
	return string(b[:n]), errors.Join(err, f.Close())
}

// format reads which format the folder says it is of.
func (d *Dir) format() (int, error) {
	text, err := d.Read(FormatFile)
	if err != nil {
		return 0, err
	}
	var format int
	if _, err := fmt.Sscanf(text, formatText, &format); err != nil {
		return 0, fmt.Errorf("%w: %s does not say which", ErrFormat, FormatFile)
	}
	return format, nil
}

// Write puts a file in place of the one of before, whole or not at all, and durably.
func (d *Dir) Write(name, text string) error {
	whole := path.Join(d.path, name)
	if err := d.fs.Remove(whole + fresh); err != nil && !errors.Is(err, vfs.ErrNotExist) {
		return err
	}
	f, err := d.fs.Create(whole + fresh)
	if err != nil {
		return err
	}
	if _, err = f.WriteAt([]byte(text), 0); err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := d.fs.Rename(whole+fresh, whole); err != nil {
		return err
	}
	return d.fs.SyncDir(d.path)
}

// Remove removes a small file durably, if there is one.
func (d *Dir) Remove(name string) error {
	if err := d.fs.Remove(path.Join(d.path, name)); err != nil && !errors.Is(err, vfs.ErrNotExist) {
		return err
	}
	return d.fs.SyncDir(d.path)
}

// FormatText is what FORMAT says for this program's format.
func FormatText() string { return fmt.Sprintf(formatText, Format) }
