package wal

import (
	"errors"
	"fmt"
	"io"
	"path"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

const segmentSuffix = ".seg"

// segment is one file of the log. The number in its name has no meaning. The header, which changes
// with each reuse, describes the contents.
type segment struct {
	// The header is constant while the segment is in use.
	segmentHeader
	file vfs.File
	name string // base name, without the directory
	num  uint64

	// copies is true if the segment was created as a cold segment and was never hot.
	copies bool
	// indexed is true if the segment has an index file, or an attempt was made to write one. It is
	// owned by the reclaimer.
	indexed bool
	// slot is the header slot (0 or 1) that holds the current header.
	slot int64
	// stamped is true if recovery found the marker that makes a hot segment cold; see stamp. The
	// field missing is the number of bytes by which the file was shorter than the size in its
	// header.
	stamped bool
	missing int64

	// refs counts the readers and backup images that pin the segment. A free segment is reused only
	// when refs is 0.
	refs atomic.Int32
	// end is the offset up to which every record of the segment has either been synced, or been
	// written with its sync deferred.
	end atomic.Int64
	// damage is the first damage found in the segment, or nil. evacuating is true if the reclaimer
	// must move the live data out of the segment. See damage.go.
	damage     atomic.Pointer[CorruptError]
	evacuating atomic.Bool
	// wiped is true if the file is known to hold no leftovers from an earlier use. See erase.go.
	wiped atomic.Bool
	// carries lists the offsets of the kindCarry records, in units of align, so that RepairEntry
	// can rewrite them with the same kind.
	carries struct {
		sync.Mutex
		offs []uint32
	}

	// off is the offset of the next record, and batch is the number of the current write. Both are
	// guarded by Log.mu in a hot segment, and owned by the reclaimer in a cold segment.
	off   int64
	batch uint16
	// stale is true if the segment holds an entry that was later replaced. Such a segment cannot be
	// converted to a cold segment in place. stale is guarded by Log.mu.
	stale bool
}

// recordLocation is the position of a record in a segment.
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

// createSegment creates a segment file, allocates its blocks and syncs the directory, so that the
// file survives a power loss.
//
// If zeroPiece is not nil, the file is also filled with zeros, in writes of the size that zeroPiece
// returns. The first write to an allocated block makes the file system commit its journal. Zeroing
// incurs that cost in advance, so that it does not slow down the fdatasync of a batch.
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
	s.wiped.Store(true)
	return s, nil
}

// zeroTail zeroes the part of the segment after its last record, so that the log can append to the
// segment after a restart. An interrupted write may have left old records there. Without zeroing,
// they would become part of the log if a new record happened to end exactly where one of them
// begins. zeroTail needs no additional disk space.
func (s *segment) zeroTail() error {
	return zeroFile(s.file, s.off, s.size, func() int { return len(zeros) })
}

// zeros is never written, so it uses no physical memory.
var zeros [1 << 20]byte

// zeroFile writes zeros from off up to size. It syncs after each piece, so that a concurrent batch
// sync has little data to wait for.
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

// startUse resets the segment for a new use, and writes and syncs the header h before any record is
// written.
func (s *segment) startUse(h segmentHeader) error {
	h.size = s.size
	// Copy the header field by field, leaving out size, because other goroutines may be reading
	// s.size.
	s.class = h.class
	s.epoch = h.epoch
	s.prev = h.prev
	s.oldest = h.oldest
	s.salt = h.salt
	s.copies = h.class == classCold
	s.off = headerPage
	s.batch = 0
	s.stale, s.indexed = false, false
	s.end.Store(headerPage)
	s.carries.offs = nil
	if h.class != classFree { // keep the damage mark, so that Log.release deletes the file
		s.damage.Store(nil)
		s.evacuating.Store(false)
	}
	s.slot = 1 - s.slot
	return s.overwrite(h.append(make([]byte, 0, headerLen)), s.slot*slotSize)
}

// stamp converts a hot segment to a cold segment in place, by writing a marker next to its header.
func (s *segment) stamp() error {
	return s.overwrite(appendStamp(make([]byte, 0, stampLen), s.epoch), s.slot*slotSize+stampAt)
}

// unstamp removes the cold marker that stamp wrote. Open calls it if the process crashed after
// marking the segment, but before removing the segment from the hot list. The marker must not
// remain, because the next reclaim pass may decide to copy the segment instead of converting it in
// place.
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

// rewrite reads the segment's data, starting at the given offset, writes it back to the same place
// and syncs it. This is needed because the previous process may have exited after a failed sync.
// The page cache then holds pages that are marked clean but are not on disk, and a sync alone would
// not write them.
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

// readHeader reads the segment's current header. ok is false if it has no valid header, which means
// that it is free.
func (s *segment) readHeader() (ok bool, err error) {
	var b [2 * slotSize]byte
	if n, err := s.file.ReadAt(b[:], 0); err != nil {
		if !errors.Is(err, io.EOF) {
			return false, err
		}
		clear(b[n:]) // the file's creation was interrupted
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
		s.segmentHeader = h
		s.slot = slot
		ok = true
		s.copies = h.class == classCold
		s.stamped = isStamped(at[stampAt:], h.epoch)
	}
	if s.stamped {
		s.class = classCold
	}
	return ok, nil
}

func (s *segment) epoch32() uint32 { return uint32(s.epoch) }

// unreadable returns a CorruptError for an I/O error at offset off.
func (s *segment) unreadable(off int64, err error) *CorruptError {
	return &CorruptError{File: s.name, Offset: off, What: "cannot be read: " + err.Error(), Cause: err}
}

func (s *segment) corrupt(off int64, what string) *CorruptError {
	return &CorruptError{File: s.name, Offset: off, What: what}
}
