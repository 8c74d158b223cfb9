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

// syncData calls fdatasync. Unlike fsync it does not flush timestamps, which saves a journal commit
// for a preallocated file.
func syncData(f *os.File) error {
	return control(f, "fdatasync", syscall.Fdatasync)
}

func reserve(f *os.File, size int64) error {
	return control(f, "fallocate", func(fd int) error { return syscall.Fallocate(fd, 0, 0, size) })
}

// DataEnd returns an offset beyond which nothing has ever been written to the file. It does not
// read the file. The second result is false unless f was opened through the OS type. The offset
// comes from the file system's record of holes, which are ranges that hold no data. Preallocated
// blocks count as holes until they are read. On a file system that does not support holes, the
// whole file counts as data.
func DataEnd(f File) (end int64, known bool) {
	o, ok := f.(*osFile)
	if !ok {
		return 0, false
	}
	for {
		data, err := o.f.Seek(end, unix.SEEK_DATA)
		if err != nil {
			return end, errors.Is(err, syscall.ENXIO) // ENXIO means that no data follows
		}
		end, err = o.f.Seek(data, unix.SEEK_HOLE)
		if err != nil || end <= data {
			return 0, false
		}
	}
}

// control calls fn with the file's descriptor, which stays open during the call.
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
