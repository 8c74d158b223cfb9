package sessionstore

import (
	"errors"
	"strings"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	disk "github.com/millrace-mq/millrace/internal/vfs"
)

// retryFS waits for room and descriptors where Pebble would end the process. Pebble compares file
// systems, so it is a pointer.
//
// A table that cannot be written is given up, which gives its room back, and written anew later.
// But an error of the manifest, which says which tables count, or of the marker that names it, is
// the end for Pebble, though nothing is wrong with a full disk that waiting does not mend. These
// files take next to nothing.
type retryFS struct {
	vfs.FS
	onFull func() error // StoreOptions.OnFull
}

// Create implements vfs.FS.
func (p *retryFS) Create(name string, c vfs.DiskWriteCategory) (f vfs.File, err error) {
	if !p.vital(name) {
		err = disk.Patiently(func() error {
			f, err = p.FS.Create(name, c)
			return err
		})
		return f, err
	}
	p.persist(func() error {
		f, err = p.FS.Create(name, c)
		return err
	})
	if err == nil {
		f = retryingFile{f, p}
	}
	return f, err
}

// Open implements vfs.FS.
func (p *retryFS) Open(name string, o ...vfs.OpenOption) (f vfs.File, err error) {
	err = disk.Patiently(func() error {
		f, err = p.FS.Open(name, o...)
		return err
	})
	return f, err
}

// OpenDir implements vfs.FS.
func (p *retryFS) OpenDir(name string) (f vfs.File, err error) {
	err = disk.Patiently(func() error {
		f, err = p.FS.OpenDir(name)
		return err
	})
	return f, err
}

// Remove implements vfs.FS.
func (p *retryFS) Remove(name string) (err error) {
	if !p.vital(name) {
		return p.FS.Remove(name)
	}
	p.persist(func() error {
		err = p.FS.Remove(name)
		return err
	})
	return err
}

// Unwrap implements vfs.FS.
func (p *retryFS) Unwrap() vfs.FS { return p.FS }

// vital tells whether Pebble cannot go on without a file.
func (p *retryFS) vital(name string) bool {
	base := p.PathBase(name)
	return strings.HasPrefix(base, "MANIFEST-") || strings.HasPrefix(base, "marker.") || strings.HasPrefix(base, "OPTIONS-")
}

// retryingFile is a file whose writes wait for room.
type retryingFile struct {
	vfs.File
	in *retryFS
}

// Write implements vfs.File.
func (f retryingFile) Write(b []byte) (written int, err error) {
	f.in.persist(func() error {
		var n int
		n, err = f.File.Write(b[written:])
		written += n
		return err
	})
	return written, err
}

// persist calls f until it does not fail for want of room or descriptors.
func (p *retryFS) persist(f func() error) {
	for err := disk.Patiently(f); DiskFull(err) || errors.Is(err, disk.ErrExhausted); err = disk.Patiently(f) {
		if DiskFull(err) {
			_ = p.onFull() // if it fails there is no more room than before
		}
		time.Sleep(firstPause)
	}
}

// DiskFull tells whether an error is a lack of room.
func DiskFull(err error) bool {
	return errors.Is(err, disk.ErrNoSpace) || errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) || vfs.IsNoSpaceError(err)
}
