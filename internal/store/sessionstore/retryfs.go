package sessionstore

import (
	"errors"
	"strings"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	disk "github.com/millrace-mq/millrace/internal/platform/vfs"
)

// retryFS keeps Pebble from exiting the process when disk space or file descriptors are exhausted.
// It does so by retrying the file operations whose failure Pebble treats as fatal. Use retryFS
// through a pointer, because Pebble compares vfs.FS values and the struct is not comparable.
//
// Pebble handles a failed table write itself: it deletes the table, which frees its space, and
// retries later. But it treats any error on the manifest (the list of live tables) or on the
// manifest's marker file as fatal, although a full disk is a temporary condition. These files are
// tiny, so retryFS retries operations on them until they succeed.
type retryFS struct {
	vfs.FS
	onFull      func() error                // StoreOptions.OnFull
	beforeTable func(vfs.DiskWriteCategory) // is called before a table is created; may be nil
}

// Create implements vfs.FS.
func (r *retryFS) Create(name string, c vfs.DiskWriteCategory) (f vfs.File, err error) {
	if !r.isCritical(name) {
		if r.beforeTable != nil {
			r.beforeTable(c)
		}
		err = disk.RetryIfExhausted(func() error {
			f, err = r.FS.Create(name, c)
			return err
		})
		return f, err
	}
	r.retry(func() error {
		f, err = r.FS.Create(name, c)
		return err
	})
	if err == nil {
		f = retryingFile{f, r}
	}
	return f, err
}

// Open implements vfs.FS.
func (r *retryFS) Open(name string, o ...vfs.OpenOption) (f vfs.File, err error) {
	err = disk.RetryIfExhausted(func() error {
		f, err = r.FS.Open(name, o...)
		return err
	})
	return f, err
}

// OpenDir implements vfs.FS.
func (r *retryFS) OpenDir(name string) (f vfs.File, err error) {
	err = disk.RetryIfExhausted(func() error {
		f, err = r.FS.OpenDir(name)
		return err
	})
	return f, err
}

// Remove implements vfs.FS.
func (r *retryFS) Remove(name string) (err error) {
	if !r.isCritical(name) {
		return r.FS.Remove(name)
	}
	r.retry(func() error {
		err = r.FS.Remove(name)
		return err
	})
	return err
}

// Unwrap implements vfs.FS.
func (r *retryFS) Unwrap() vfs.FS { return r.FS }

// isCritical reports whether Pebble treats an error on the named file as fatal.
func (r *retryFS) isCritical(name string) bool {
	base := r.PathBase(name)
	return strings.HasPrefix(base, "MANIFEST-") || strings.HasPrefix(base, "marker.") || strings.HasPrefix(base, "OPTIONS-")
}

// retryingFile is a file whose writes are retried until disk space is available.
type retryingFile struct {
	vfs.File
	fs *retryFS
}

// Write implements vfs.File.
func (f retryingFile) Write(b []byte) (written int, err error) {
	f.fs.retry(func() error {
		var n int
		n, err = f.File.Write(b[written:])
		written += n
		return err
	})
	return written, err
}

// retry calls f repeatedly while it fails because disk space or file descriptors are exhausted.
func (r *retryFS) retry(f func() error) {
	for err := disk.RetryIfExhausted(f); DiskFull(err) || errors.Is(err, disk.ErrExhausted); err = disk.RetryIfExhausted(f) {
		if DiskFull(err) {
			_ = r.onFull() // best effort; the loop retries either way
		}
		time.Sleep(firstPause)
	}
}

// DiskFull reports whether err means that the disk is full or a disk quota is exceeded.
func DiskFull(err error) bool {
	return errors.Is(err, disk.ErrNoSpace) || errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || vfs.IsNoSpaceError(err)
}
