package access

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// editLockTimeout is how long EditFile waits for another process that is editing the same file.
const editLockTimeout = 10 * time.Second

// EditUsers atomically edits a password file with the change callback. Concurrent edits, including
// edits by other processes, are serialized. A missing file is created with mode 0600 and the owner
// of its directory. If the callback or any other step fails, the file is not modified.
func EditUsers(path string, change func(*UserFile) error) error {
	return EditFile(path, func(old []byte) ([]byte, error) {
		if err := checkPlain(path); err != nil {
			return nil, err
		}
		f := userFile(old)
		if err := change(f); err != nil || len(f.lines) == 0 {
			return nil, err
		}
		return []byte(f.text()), nil
	})
}

func (f *UserFile) text() string { return strings.Join(f.lines, "\n") + "\n" }

// MergeUsers performs a three-way merge of password files and returns the merged contents. Each
// argument holds the contents of one file: "base" is the original, "mine" is an edited copy of it,
// and "text" is the file to merge into. Each user that the edit added, changed or removed is also
// added, changed or removed in the merged file.
func MergeUsers(base, mine, text string) string {
	was, is, f := userFile([]byte(base)).byName(), userFile([]byte(mine)).byName(), userFile([]byte(text))
	for name, u := range is {
		if old := was[name]; old == nil || old.String() != u.String() {
			f.put(u)
		}
	}
	for name := range was {
		if is[name] == nil {
			f.Remove(name)
		}
	}
	if len(f.lines) == 0 {
		return ""
	}
	return f.text()
}

// EditFile atomically replaces the contents of any file with the result of the change callback. It
// provides the same guarantees as EditUsers.
func EditFile(path string, change func(old []byte) (text []byte, err error)) error {
	if real, err := filepath.EvalSymlinks(path); err == nil {
		path = real
	}
	mode, owner := fs.FileMode(0o600), filepath.Dir(path)
	if info, err := os.Stat(path); err == nil {
		mode, owner = info.Mode().Perm(), path
	}
	fresh, err := createTempExclusive(path+".new", mode)
	if err != nil {
		return err
	}
	if err := rewrite(path, fresh, owner, change); err != nil {
		return errors.Join(err, fresh.Close(), os.Remove(fresh.Name()))
	}
	return fresh.Close()
}

// rewrite passes the contents of the file at path to editFunc, and writes the result to the
// temporary file tmp. It then syncs the temporary file and renames it to path.
func rewrite(path string, tmp *os.File, owner string, editFunc func([]byte) ([]byte, error)) error {
	old, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	text, err := editFunc(old)
	if err != nil {
		return err
	}
	if err := keepOwner(tmp, owner); err != nil {
		return fmt.Errorf("cannot preserve the owner of %s: %w", path, err)
	}
	if _, err := tmp.Write(text); err != nil {
		return err
	}
	if err := tmp.Sync(); err != nil {
		return err
	}
	return os.Rename(tmp.Name(), path)
}

// createTempExclusive creates the temporary file that will replace the edited file. The file
// doubles as a lock: while it exists, other editors wait for up to editLockTimeout.
func createTempExclusive(name string, mode fs.FileMode) (*os.File, error) {
	for end := time.Now().Add(editLockTimeout); ; time.Sleep(10 * time.Millisecond) {
		f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
		if err == nil {
			return f, f.Chmod(mode) // override the umask
		}
		if !errors.Is(err, fs.ErrExist) {
			return nil, err
		}
		if time.Now().After(end) {
			return nil, fmt.Errorf("temporary file %s exists because another edit is in progress or was interrupted; if no edit is in progress, remove the temporary file", name)
		}
	}
}
