package wal

import (
	"errors"
	"io"

	"github.com/millrace-mq/millrace/internal/vfs"
)

// segmentReadBuffer reads a segment from its beginning to its end, piece by piece: a start should
// not take the memory of a whole segment for what it reads once. The zero value is ready; its
// buffer serves one segment after the other.
type segmentReadBuffer struct {
	seg  *segment
	size int64 // of the file
	buf  []byte
	from int64 // offset of buf in the file
	// read, if not nil, is told how many bytes were read, and ends the reading with its error.
	read func(bytes int) error
}

// viewPiece is how much is read at a time, and more for a longer record.
const viewPiece = 1 << 20

// show turns to another segment.
func (v *segmentReadBuffer) show(s *segment) (err error) {
	v.seg, v.buf, v.from = s, v.buf[:0], 0
	v.size, err = s.file.Size()
	return err
}

// dataEnd is an offset from which on the segment has only zeros: most of a new one, which the
// system would take memory for, and clear it, to show that.
func (v *segmentReadBuffer) dataEnd() int64 {
	if end, known := vfs.DataEnd(v.seg.file); known {
		return end
	}
	return v.size
}

// at gives n bytes from an offset on, or more, or as many as there are up to the end of the file.
// They are good until the next call.
func (v *segmentReadBuffer) at(off int64, n int) ([]byte, error) {
	if off >= v.size {
		return nil, nil
	}
	n = int(min(int64(n), v.size-off))
	if skip := off - v.from; skip >= 0 && int64(len(v.buf)) >= skip+int64(n) {
		return v.buf[skip:], nil
	}
	want := int(min(int64(max(n, viewPiece)), v.size-off))
	if cap(v.buf) < want {
		v.buf = make([]byte, want)
	}
	v.buf, v.from = v.buf[:want], off
	if v.read != nil {
		if err := v.read(want); err != nil {
			return nil, err
		}
	}
	if m, err := v.seg.file.ReadAt(v.buf, off); err != nil && (!errors.Is(err, io.EOF) || m < want) {
		v.buf = v.buf[:0]
		return nil, v.seg.unreadable(off+int64(m), err)
	}
	return v.buf, nil
}

// record decodes the record at an offset, as decodeRecord does. It is good until the next call.
func (v *segmentReadBuffer) record(off int64, salt, epoch uint32) (r record, n int, f decodeFailure, err error) {
	b, err := v.at(off, recordHeader)
	if err != nil || len(b) < recordHeader {
		return r, 0, faultShort, err
	}
	// No record is longer than a quarter of its segment: what says so is none, and need not be
	// read.
	if r, n, f = decodeRecord(b, salt, epoch); f != faultShort || int64(leUint32(b[4:])) > v.seg.size/4 {
		return r, n, f, nil
	}
	if b, err = v.at(off, recordHeader+int(leUint32(b[4:]))); err != nil {
		return r, 0, f, err
	}
	r, n, f = decodeRecord(b, salt, epoch)
	return r, n, f, nil
}
