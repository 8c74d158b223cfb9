package wal

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/platform/wake"
)

// BackupImage is a point-in-time view of the log, equivalent to the state after a power loss at
// that moment. A copy of its files can be opened as a log. The image pins segments instead of
// copying them: a pinned segment is not reused until Release is called. Appends continue, so the
// only cost is the disk space of segments that would otherwise have been freed.
//
// Creating an image does not stop the writer. Records never change once they are on disk, so the
// image needs only the end offset of each segment. After syncing a batch, the writer advances these
// offsets one segment at a time, oldest first. NewBackupImage reads the offsets newest first. If it
// sees part of a batch in one segment, it therefore also sees the parts in older segments, so the
// image is always a prefix of the log. Only the reclaimer changes the oldest segments, and it
// cannot run while NewBackupImage builds the list of segments. Segment headers are copied because
// the reclaimer may change them later.
type BackupImage struct {
	log  *Log
	segs []backupSegment

	redactor *groupRedactor // nil if the records are copied unchanged
}

// Redact makes the image apply the given Redactor to the entries of a Raft group when the image's
// files are read.
func (i *BackupImage) Redact(group uint64, redact Redactor) {
	i.redactor = &groupRedactor{group, redact}
}

type backupSegment struct {
	*segment
	head []byte // copy of the header page
	end  int64  // end offset of the synced records
}

// NewBackupImage returns an image that contains all updates appended before the call, and possibly
// some that are appended during it. It waits for the reclaimer to finish its current step, and
// syncs the log. It returns ErrClosed after Close, or the error that stopped the log.
func (l *Log) NewBackupImage() (*BackupImage, error) {
	l.reclaim.Lock()
	defer l.reclaim.Unlock()
	if err := l.sync(); err != nil {
		return nil, err
	}
	i := &BackupImage{log: l}
	l.mu.Lock()
	if err := l.checkOpen(); err != nil {
		l.mu.Unlock()
		return nil, err
	}
	for _, s := range slices.Concat(l.mu.cold, l.mu.hot) {
		s.refs.Add(1)
		i.segs = append(i.segs, backupSegment{segment: s})
	}
	for n := range slices.Backward(i.segs) {
		i.segs[n].end = i.segs[n].segment.end.Load()
	}
	l.mu.Unlock()
	for n := range i.segs {
		s := &i.segs[n]
		s.head = make([]byte, headerPage)
		if _, err := s.file.ReadAt(s.head, 0); err != nil {
			i.Release()
			return nil, fmt.Errorf("wal: failed to read the header of %s: %w", s.name, err)
		}
	}
	return i, nil
}

// Release unpins the image's segments, so that they can be reused or deleted. The image must not be
// used afterwards.
func (i *BackupImage) Release() {
	for n := range i.segs {
		i.segs[n].refs.Add(-1)
	}
	i.segs = nil
	wake.Signal(i.log.reclaimWanted)
}

// BackupFile is one file of a BackupImage.
type BackupFile struct {
	Name string // base name, without a directory
	Size int64  // in bytes
	// Open returns a reader for the file's contents. It may be called repeatedly until the image is
	// released or the log is closed.
	Open func() io.Reader
}

// Files returns the files of the image. A directory that contains exactly these files is a valid
// log.
func (i *BackupImage) Files() []BackupFile {
	files := make([]BackupFile, 0, len(i.segs)+1)
	for _, s := range i.segs {
		files = append(files, BackupFile{Name: s.name, Size: s.size, Open: func() io.Reader { return i.read(s) }})
	}
	mark := func() io.Reader { return strings.NewReader(formatFileText) }
	return append(files, BackupFile{Name: formatFileName, Size: int64(len(formatFileText)), Open: mark})
}

// read returns the segment as it was when the image was created: the saved header, the synced
// records, and zeros up to the segment size.
func (i *BackupImage) read(s backupSegment) io.Reader {
	var records io.Reader = io.NewSectionReader(s.file, headerPage, s.end-headerPage)
	if i.redactor != nil {
		records = &redactingReader{segment: s, salt: i.log.salt, redactor: i.redactor, off: headerPage}
	}
	return io.MultiReader(bytes.NewReader(s.head), records, io.LimitReader(zeroReader{}, s.size-s.end))
}

// zeroReader returns an endless stream of zero bytes.
type zeroReader struct{}

func (zeroReader) Read(b []byte) (int, error) {
	clear(b)
	return len(b), nil
}

// trimFree deletes the free segments that exceed spareCount. Such segments accumulate when a backup
// image is released, or when the log becomes idle.
func (l *Log) trimFree() error {
	l.mu.Lock()
	var more []*segment
	for n := len(l.mu.free) - 1; n >= 0 && len(l.mu.free) > l.spareCount(); n-- {
		if s := l.mu.free[n]; s.refs.Load() == 0 {
			l.mu.free = slices.Delete(l.mu.free, n, n+1)
			more = append(more, s)
		}
	}
	l.mu.Unlock()
	return l.discard(more...)
}
