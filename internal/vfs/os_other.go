//go:build !linux

package vfs

import (
	"errors"
	"os"
)

func syncData(f *os.File) error { return f.Sync() }

func reserve(*os.File, int64) error { return errors.ErrUnsupported }

// DataEnd gives an offset behind which nothing was ever written to a file; on Linux alone.
func DataEnd(File) (end int64, known bool) { return 0, false }
