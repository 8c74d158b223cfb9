package wal

import (
	"encoding/binary"
	"fmt"
)

func leUint32(b []byte) uint32 { return binary.LittleEndian.Uint32(b) }

// segmentScanner iterates over the records of a segment.
type segmentScanner struct {
	salt uint32
}

// scanResult describes where a scan stopped: at an End record, or at bytes that are not a valid
// record.
type scanResult struct {
	end     int64 // end offset of the last valid record
	sealed  bool
	next    uint64        // epoch of the next segment, from the End record; 0 if no segment follows
	fault   decodeFailure // why the scan stopped, if the segment is not sealed
	batch   uint16        // batch number of the last valid record
	written int64         // start offset of the last write; 0 if the segment has no records
	records int
	writes  int64 // number of writes; unlike batch, it does not wrap at 65536
}

// scan reads the segment that v is set to, and calls the function each for every record. The
// parameter from is the offset at which to start. The scan stops at the End record or at the first
// invalid record. A record is valid only until the callback returns. scan returns an error only if
// the callback fails or the file cannot be read.
func (sc segmentScanner) scan(v *segmentReadBuffer, from int64, each func(off int64, r *record) error) (scanResult, error) {
	res := scanResult{end: from}
	var r record
	for {
		var n int
		var err error
		r, n, res.fault, err = v.record(res.end, sc.salt, v.epochAt(res.end))
		if err != nil || res.fault != decodeOK {
			return res, err
		}
		if r.kind == kindEnd {
			if r.index != uint64(res.end) {
				res.fault = "end record is at the wrong offset"
				return res, nil
			}
			res.sealed, res.next = true, r.term
		} else if err := each(res.end, &r); err != nil {
			return res, err
		}
		if r.first {
			res.written = res.end
			res.writes++
		}
		res.end += int64(n)
		res.batch = r.batch
		res.records++
		if res.sealed {
			return res, nil
		}
	}
}

// startsRecord reports whether a record, valid or not, was written at the given offset during the
// segment's current use.
func (srb *segmentReadBuffer) startsRecord(off int64) bool {
	b, err := srb.at(off, recordHeader)
	return err == nil && len(b) >= recordHeader && leUint32(b[8:]) == srb.seg.epoch32()
}

// checkTail is called when the scan of the newest segment has ended at an invalid record. It
// returns a CorruptError unless a power loss can explain that record.
//
// The writer starts a batch only after the previous batch is on disk, so a power loss can damage
// only the last batch. Let N be the batch number of the last valid record before the invalid one.
// The invalid record belongs to batch N or N+1. If one of the following comes after the invalid
// record, that record cannot be in the last batch, so the log is corrupt:
//
//   - a valid record of batch N+2 or later;
//   - the first record of batch N+1, which proves that the invalid record belongs to batch N.
func (sc segmentScanner) checkTail(v *segmentReadBuffer, res scanResult) error {
	epoch := v.seg.epoch32()
	for at, end := res.end+align, v.dataEnd(); at < end; {
		b, err := v.at(at, recordHeader)
		if err != nil {
			return err
		}
		if len(b) < recordHeader {
			return nil
		}
		// Only a record with this segment's epoch can be valid, and most of the remaining data does
		// not match. Skip ahead in the buffer to the next position whose epoch field matches,
		// without decoding any records.
		next := at
		for ; len(b) >= recordHeader; b = b[align:] {
			if leUint32(b[8:]) == epoch {
				break
			}
			next += align
		}
		if len(b) < recordHeader {
			at = next
			continue
		}
		r, _, f, err := v.record(next, sc.salt, epoch)
		if err != nil {
			return err
		}
		if ahead := r.batch - res.batch; f == decodeOK && (ahead >= 2 || ahead == 1 && r.first) {
			return v.seg.corrupt(res.end, fmt.Sprintf("%s; an interrupted write cannot explain this damage, because valid data follows at offset %d", res.fault, next))
		}
		at = next + align
	}
	return nil
}
