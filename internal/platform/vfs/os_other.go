//go:build !linux

package vfs

import (
	"errors"
	"os"
)

func syncData(f *os.File) error { return f.Sync() }

func reserve(*os.File, int64) error { return errors.ErrUnsupported }

// DataEnd returns an offset beyond which nothing has ever been written to the file. It is supported
// only on Linux, so the second result is always false here.
func DataEnd(File) (end int64, known bool) { return 0, false }
