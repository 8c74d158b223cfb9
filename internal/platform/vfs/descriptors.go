package vfs

import (
	"errors"
	"syscall"
	"time"
)

// exhaustedRetryTime is how long an operation is retried when file descriptors or memory are
// exhausted.
const exhaustedRetryTime = time.Second

// RetryIfExhausted calls the function open. If that fails for lack of file descriptors or memory,
// it retries for about a second, because another goroutine usually closes a descriptor in the
// meantime. If the condition persists, the returned error matches ErrExhausted.
func RetryIfExhausted(open func() error) error {
	for pause := time.Millisecond; ; pause *= 2 {
		err := open()
		if !isExhausted(err) {
			return err
		}
		if pause > exhaustedRetryTime/2 {
			return &fdExhaustedError{err}
		}
		time.Sleep(pause)
	}
}

func isExhausted(err error) bool {
	for _, e := range []syscall.Errno{syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ENOBUFS, syscall.EAGAIN, syscall.EINTR} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

// fdExhaustedError wraps a system error so that it also matches ErrExhausted.
type fdExhaustedError struct{ error }

func (e *fdExhaustedError) Unwrap() error { return e.error }

// Is reports whether target is ErrExhausted.
func (e *fdExhaustedError) Is(target error) bool { return target == ErrExhausted }

// ConnectionDescriptors returns how many file descriptors connections may use, so that enough
// remain for files. It returns 0 if the system has no known limit.
func ConnectionDescriptors() int { return connectionShare(maxDescriptors()) }

// connectionShare returns the part of a descriptor limit that connections may use. It reserves 768
// descriptors plus 1/256 of the limit for files, but no more than a third of the limit. The reserve
// covers up to 500 open Pebble tables and a few dozen write-ahead log segments.
func connectionShare(limit int) int { return limit - min(limit/3, 768+limit/256) }
