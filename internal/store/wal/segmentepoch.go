//go:build !planted

package wal

// epochAt returns the epoch that a valid record at the given offset must have, which is the
// segment's current epoch.
func (srb *segmentReadBuffer) epochAt(int64) uint32 { return srb.seg.epoch32() }
