package wal

import (
	"errors"
	"fmt"
	"io"
	"path"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/vfs"
)

const segmentSuffix = ".seg"

// segment is one file. Its name is a number without meaning: what it holds is
// said by its header, which changes at each use.
type segment struct {
	// constant while it is in use
	segmentHeader
	file vfs.File
	name string // without directory
	num  uint64

	// copies says that it was made for copies, not as a part of the log.
	copies bool
	// indexed says that it has an index, or that one was tried; of the reclaimer.
	indexed bool
	// slot is where the header stands.
	slot int64
	// stamped says that a stamp was found at start, missing how many bytes the file lacked of the
	// length in its header.
	stamped bool
	missing int64

	// refs counts the readers. A segment leaves the free list only without any.
	refs atomic.Int32
	// end is the number of bytes up to which its records are on disk.
	end atomic.Int64

	// off is where the next record goes, batch the number of the current write;
	// guarded by Log.mu, or owned by the reclaimer in a cold one.
	off   int64
	batch uint16
	// stale says that the segment holds an entry that a later one replaced, so
	// that it cannot become a cold one as it is; guarded by Log.mu.
	stale bool
}

// recordLocation is where a record stands.
type recordLocation struct {
	seg *segment
	off int64
	len int // payload bytes
}

func segmentName(num uint64) string { return fmt.Sprintf("%08d%s", num, segmentSuffix) }

// segmentNumber is the inverse of segmentName; ok is false for other names.
func segmentNumber(name string) (num uint64, ok bool) {
	digits, ok := strings.CutSuffix(name, segmentSuffix)
	if !ok {
		return 0, false
	}
	num, err := strconv.ParseUint(digits, 10, 64)
	return num, err == nil && segmentName(num) == name
}

// createSegment makes a file for a segment and reserves its blocks; the
// directory is synced, so that records in it can be relied on. Unless zeroPiece is nil it
// is also written once, so many bytes at a time as that says: the first write to a reserved
// block costs a journal commit, which the fdatasync of a batch then need not wait for.
func createSegment(fs vfs.FS, dir string, num uint64, size int64, zeroPiece func() int) (s *segment, err error) {
	name := segmentName(num)
	f, err := fs.Create(path.Join(dir, name))
	if err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, f.Close(), fs.Remove(path.Join(dir, name)))
		}
	}()
	if err = f.Allocate(size); err != nil {
		return nil, err
	}
	if zeroPiece != nil {
		if err = zeroFile(f, 0, size, zeroPiece); err != nil {
			return nil, err
		}
	}
	if err = f.Sync(); err != nil {
		return nil, err
	}
	if err = fs.SyncDir(dir); err != nil {
		return nil, err
	}
	s = &segment{file: f, name: name, num: num, slot: 1}
	s.size = size
	return s, nil
}

// wipe overwrites what stands behind the last record, so that the segment can be appended to after
// a restart: what an interrupted write has left there would become part of the log again, if a new
// record happened to end where it begins. It takes no room on the disk.
func (s *segment) wipe() error {
	return zeroFile(s.file, s.off, s.size, func() int { return len(zeros) })
}

// zeros is only read, so the system needs no memory for it.
var zeros [1 << 20]byte

// zeroFile syncs each piece, so that no batch that is synced meanwhile waits for much of it.
func zeroFile(f vfs.File, off, size int64, piece func() int) error {
	for off < size {
		n, err := f.WriteAt(zeros[:min(int64(piece()), size-off)], off)
		if err == nil {
			err = f.Sync()
		}
		if err != nil {
			return err
		}
		off += int64(n)
	}
	return nil
}

// begin gives the segment a new use: it writes the header and syncs it, so that
// the first batch finds it in place.
func (s *segment) begin(h segmentHeader) error {
	h.size = s.size
	// its size others may just be adding up
	s.class, s.epoch, s.prev, s.oldest, s.salt = h.class, h.epoch, h.prev, h.oldest, h.salt
	s.copies = h.class == classCold
	s.off = headerPage
	s.batch = 0
	s.stale, s.indexed = false, false
	s.end.Store(headerPage)
	s.slot = 1 - s.slot
	return s.overwrite(h.append(make([]byte, 0, headerLen)), s.slot*slotSize)
}

// stamp makes a hot segment a cold one where it stands.
func (s *segment) stamp() error {
	return s.overwrite(appendStamp(make([]byte, 0, stampLen), s.epoch), s.slot*slotSize+stampAt)
}

// unstamp takes the mark back: the step after it was interrupted, and the next
// attempt may decide otherwise.
func (s *segment) unstamp() error {
	s.stamped = false
	return s.overwrite(make([]byte, stampLen), s.slot*slotSize+stampAt)
}

func (s *segment) overwrite(b []byte, off int64) error {
	if _, err := s.file.WriteAt(b, off); err != nil {
		return err
	}
	return s.file.Sync()
}

// rewrite writes what a segment has from an offset on once more. The process before may have ended
// because a sync failed: then the system has bytes in memory that it takes for written, and no
// other sync brings them to the disk.
func (s *segment) rewrite(from int64) error {
	b := make([]byte, min(s.off-from, 1<<20))
	for off := from; off < s.off; off += int64(len(b)) {
		b = b[:min(int64(len(b)), s.off-off)]
		if _, err := s.file.ReadAt(b, off); err != nil {
			return err
		}
		if _, err := s.file.WriteAt(b, off); err != nil {
			return err
		}
	}
	return s.file.Sync()
}

// readHeader reads what a segment is used for; ok is false when it is free.
func (s *segment) readHeader() (ok bool, err error) {
	var b [2 * slotSize]byte
	if n, err := s.file.ReadAt(b[:], 0); err != nil {
		if !errors.Is(err, io.EOF) {
			return false, err
		}
		clear(b[n:]) // cut short while it was made
	}
	s.slot = 1
	for slot := range int64(2) {
		at := b[slot*slotSize:][:slotSize]
		h, sound, err := decodeHeader(at)
		if err != nil {
			return false, err
		}
		if !sound || h.epoch <= s.epoch {
			continue
		}
		s.segmentHeader, s.slot, ok = h, slot, true
		s.copies = h.class == classCold
		s.stamped = isStamped(at[stampAt:], h.epoch)
	}
	if s.stamped {
		s.class = classCold
	}
	return ok, nil
}

func (s *segment) epoch32() uint32 { return uint32(s.epoch) }

// unreadable is corrupt for what the disk does not give back at all.
func (s *segment) unreadable(off int64, err error) *CorruptError {
	return &CorruptError{File: s.name, Offset: off, What: "cannot be read: " + err.Error(), Cause: err}
}

func (s *segment) corrupt(off int64, what string) *CorruptError {
	return &CorruptError{File: s.name, Offset: off, What: what}
}
