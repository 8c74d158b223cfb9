//go:build planted

package wal

// epochAt has a planted bug: it accepts records from an earlier use of the segment.
func (v *segmentReadBuffer) epochAt(off int64) uint32 {
	if b, err := v.at(off, recordHeader); err == nil && len(b) >= recordHeader {
		return leUint32(b[8:])
	}
	return v.seg.epoch32()
}
