package wal

import (
	"errors"
	"io"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

// segmentReadBuffer reads a segment sequentially in blocks, so that recovery does not hold a whole
// segment in memory. The zero value is ready to use, and the buffer is reused across segments.
type segmentReadBuffer struct {
	seg  *segment
	size int64 // file size in bytes
	buf  []byte
	from int64 // offset of buf in the file
	// read, if not nil, is called with the size of each file read. Returning an error aborts the
	// read.
	read func(bytes int) error
}

// readBufferSize is the number of bytes read at a time, unless a record is larger.
const readBufferSize = 1 << 20

// setSegment switches the buffer to segment s.
func (srb *segmentReadBuffer) setSegment(s *segment) (err error) {
	srb.seg = s
	srb.buf = srb.buf[:0]
	srb.from = 0
	srb.size, err = s.file.Size()
	return err
}

// dataEnd returns an offset from which the segment contains only zeros, so that callers need not
// read further. Most of a new segment is unwritten, and reading that part would make the kernel
// allocate and clear pages for it.
func (srb *segmentReadBuffer) dataEnd() int64 {
	if end, known := vfs.DataEnd(srb.seg.file); known {
		return end
	}
	return srb.size
}

// at returns at least n bytes starting at off, or fewer at the end of the file. The result is valid
// until the next call.
func (srb *segmentReadBuffer) at(off int64, n int) ([]byte, error) {
	if off >= srb.size {
		return nil, nil
	}
	n = int(min(int64(n), srb.size-off))
	if skip := off - srb.from; skip >= 0 && int64(len(srb.buf)) >= skip+int64(n) {
		return srb.buf[skip:], nil
	}
	want := int(min(int64(max(n, readBufferSize)), srb.size-off))
	if cap(srb.buf) < want {
		srb.buf = make([]byte, want)
	}
	srb.buf, srb.from = srb.buf[:want], off
	if srb.read != nil {
		if err := srb.read(want); err != nil {
			return nil, err
		}
	}
	if m, err := srb.seg.file.ReadAt(srb.buf, off); err != nil && (!errors.Is(err, io.EOF) || m < want) {
		srb.buf = srb.buf[:0]
		return nil, srb.seg.unreadable(off+int64(m), err)
	}
	return srb.buf, nil
}

// record decodes the record at off, like decodeRecord. The payload is valid until the next call.
func (srb *segmentReadBuffer) record(off int64, salt, epoch uint32) (r record, n int, f decodeFailure, err error) {
	b, err := srb.at(off, recordHeader)
	if err != nil || len(b) < recordHeader {
		return r, 0, faultShort, err
	}
	// If the buffer holds only part of the record, the rest is read below. Skip that read if the
	// header claims a payload that extends beyond the segment.
	r, n, f = decodeRecord(b, salt, epoch)
	if f != faultShort || int64(leUint32(b[4:])) > srb.size-off {
		return r, n, f, nil
	}
	if b, err = srb.at(off, recordHeader+int(leUint32(b[4:]))); err != nil {
		return r, 0, f, err
	}
	r, n, f = decodeRecord(b, salt, epoch)
	return r, n, f, nil
}
