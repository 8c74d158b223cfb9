package vfs

import (
	"errors"
	"syscall"
	"time"
)

// patience is how long an operation that met a lack of descriptors or memory is tried again.
const patience = time.Second

// Patiently calls open until it succeeds, fails otherwise than for want of descriptors or memory,
// or has been tried for a second: as a rule somebody else closes something meanwhile. An error that
// stays is an ErrExhausted.
func Patiently(open func() error) error {
	for pause := time.Millisecond; ; pause *= 2 {
		err := open()
		if !exhausted(err) {
			return err
		}
		if pause > patience/2 {
			return &fdExhaustedError{err}
		}
		time.Sleep(pause)
	}
}

func exhausted(err error) bool {
	for _, e := range []syscall.Errno{syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ENOBUFS, syscall.EAGAIN, syscall.EINTR} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

// fdExhaustedError is an ErrExhausted that says what it was.
type fdExhaustedError struct{ error }

func (e *fdExhaustedError) Unwrap() error { return e.error }

// Is makes it an ErrExhausted.
func (e *fdExhaustedError) Is(target error) bool { return target == ErrExhausted }

// ConnectionDescriptors is below which number descriptors may be given to connections, so that
// enough are left for files. 0: the system has no limit that is known.
func ConnectionDescriptors() int { return forConnections(maxDescriptors()) }

// forConnections leaves to files a third of a limit, at most 768 and a 256th of it: Pebble opens
// 500 tables, and the log some dozen segments.
func forConnections(limit int) int { return limit - min(limit/3, 768+limit/256) }
