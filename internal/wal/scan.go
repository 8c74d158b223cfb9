package wal

import (
	"encoding/binary"
	"fmt"
)

func leUint32(b []byte) uint32 { return binary.LittleEndian.Uint32(b) }

// segmentScanner goes through the records of a segment.
type segmentScanner struct {
	salt uint32
}

// scanResult is how a scan ended: at an End record, or at bytes that are none.
type scanResult struct {
	end     int64 // of the last sound record
	sealed  bool
	next    uint64        // where the log goes on after the End record; 0 nowhere
	fault   decodeFailure // if it was not sealed
	batch   uint16        // of the last sound record
	written int64         // where the last write begins; 0: there is none
	records int
	writes  int64 // that they came by; batch begins anew after 65536
}

// scan calls each for the records of the segment in view, from an offset on, up to the End record
// or the first fault. r is valid during the call. The error is that of each, or of a file that
// cannot be read.
func (sc segmentScanner) scan(v *segmentReadBuffer, from int64, each func(off int64, r *record) error) (scanResult, error) {
	res := scanResult{end: from}
	var r record
	for {
		var n int
		var err error
		if r, n, res.fault, err = v.record(res.end, sc.salt, v.epochAt(res.end)); err != nil || res.fault != sound {
			return res, err
		}
		if r.kind == kindEnd {
			if r.index != uint64(res.end) {
				res.fault = "end record of another place"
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

// judgeTail tells whether the fault at which the scan of the newest segment
// stopped can be the work of a power loss. The writer begins a batch only when
// the one before is on disk. So it can be, if the bad record was of the last
// batch that was written; and it cannot be, if a later batch is there:
//
//   - a record of two batches on, or more, was found further on, or
//   - one that says that it is the first of the next batch: the bad record,
//     which stands before it, is then of the batch before.
//
// The error names what a bad record in the middle is: corruption.
func (sc segmentScanner) judgeTail(v *segmentReadBuffer, res scanResult) error {
	epoch := v.seg.epoch32()
	for at, end := res.end+align, v.dataEnd(); at < end; {
		b, err := v.at(at, recordHeader)
		if err != nil {
			return err
		}
		if len(b) < recordHeader {
			return nil
		}
		// Most of what stands here is of another epoch, and is passed over within the piece.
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
		if ahead := r.batch - res.batch; f == sound && (ahead >= 2 || ahead == 1 && r.first) {
			return v.seg.corrupt(res.end, fmt.Sprintf("%s, though a later write at offset %d is complete", res.fault, next))
		}
		at = next + align
	}
	return nil
}
