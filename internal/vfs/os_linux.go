package vfs

import (
	"errors"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// retry repeats a system call that a signal interrupted.
func retry(call func() error) error {
	for {
		if err := call(); !errors.Is(err, syscall.EINTR) {
			return err
		}
	}
}

// syncData flushes the data and the metadata that is needed to read it back,
// not the times: in a preallocated file that saves a journal commit.
func syncData(f *os.File) error {
	return control(f, "fdatasync", syscall.Fdatasync)
}

func reserve(f *os.File, size int64) error {
	return control(f, "fallocate", func(fd int) error { return syscall.Fallocate(fd, 0, 0, size) })
}

// DataEnd gives, without reading, an offset behind which nothing was ever written to a file of OS.
// Blocks that are only reserved count as holes until they are read; a file system that knows no
// holes says that all is data.
func DataEnd(f File) (end int64, known bool) {
	o, ok := f.(*osFile)
	if !ok {
		return 0, false
	}
	for {
		data, err := o.f.Seek(end, unix.SEEK_DATA)
		if err != nil {
			return end, errors.Is(err, syscall.ENXIO) // there is no more
		}
		if end, err = o.f.Seek(data, unix.SEEK_HOLE); err != nil || end <= data {
			return 0, false
		}
	}
}

// control calls fn with the file's descriptor while f cannot be closed.
func control(f *os.File, op string, fn func(fd int) error) error {
	c, err := f.SyscallConn()
	if err != nil {
		return err
	}
	var inner error
	err = c.Control(func(fd uintptr) { inner = retry(func() error { return fn(int(fd)) }) })
	if err == nil {
		err = inner
	}
	if err != nil {
		return &os.PathError{Op: op, Path: f.Name(), Err: err}
	}
	return nil
}
