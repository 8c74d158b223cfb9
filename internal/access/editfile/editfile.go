package editfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

// editLockTimeout is how long Replace waits for another process that is editing the same file.
const editLockTimeout = 10 * time.Second

// Replace atomically replaces the contents of any file with the result of the change callback.
// Concurrent edits are serialized. A missing file is created with mode 0600 and the owner of its
// directory. If any step fails, the file is not modified.
func Replace(path string, change func(old []byte) (text []byte, err error)) error {
	return WithLock(path, func(path string) error { return Rewrite(path, change) })
}

// WithLock calls edit with the real path of a file, while it holds a lock on the file's
// directory. The lock ends with the process, so an interrupted edit cannot block later ones.
func WithLock(path string, edit func(path string) error) error {
	if real, err := filepath.EvalSymlinks(path); err == nil {
		path = real
	}
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	defer dir.Close()
	for end := time.Now().Add(editLockTimeout); ; time.Sleep(10 * time.Millisecond) {
		err = vfs.LockFile(dir)
		if err == nil {
			break
		} else if !errors.Is(err, syscall.EWOULDBLOCK) {
			return fmt.Errorf("cannot lock the directory of %s: %w", path, err)
		} else if time.Now().After(end) {
			return fmt.Errorf("%s: %w", path, ErrInProgress)
		}
	}
	err = edit(path)
	if err == nil {
		_ = dir.Sync() // makes a rename durable; some platforms do not support it
	}
	return err
}

// ErrInProgress means that another edit has held the lock for ten seconds.
var ErrInProgress = errors.New("another edit is in progress; try again when it has finished")

// Rewrite implements Replace. The caller must hold the edit lock.
func Rewrite(path string, change func([]byte) ([]byte, error)) error {
	old, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	text, err := change(old)
	if err != nil {
		return err
	}
	mode, owner := fs.FileMode(0o600), filepath.Dir(path)
	if info, err := os.Stat(path); err == nil {
		mode, owner = info.Mode().Perm(), path
	}
	_ = os.Remove(path + ".new") // exists only if an editor was killed
	tmp, err := os.OpenFile(path+".new", os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	if err = keepOwner(tmp, owner); err != nil {
		err = fmt.Errorf("cannot preserve the owner of %s: %w", path, err)
	} else {
		_, err = tmp.Write(text)
	}
	err = errors.Join(err, tmp.Chmod(mode), tmp.Sync(), tmp.Close())
	if err == nil {
		err = os.Rename(tmp.Name(), path)
	}
	if err != nil {
		_ = os.Remove(tmp.Name()) // the next edit tries again
	}
	return err
}
