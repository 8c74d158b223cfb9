//go:build !linux

package vfs

import (
	"errors"
	"os"
)

func syncData(f *os.File) error { return f.Sync() }

func reserve(*os.File, int64) error { return errors.ErrUnsupported }

// DataEnd returns an offset after which the file has never been written. It is supported only on
// Linux, so known is always false here.
func DataEnd(File) (end int64, known bool) { return 0, false }
