//go:build !planted

package wal

// epochAt is the epoch that a record at an offset must have: that of the segment's present use.
func (v *segmentReadBuffer) epochAt(int64) uint32 { return v.seg.epoch32() }
