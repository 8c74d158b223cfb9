package wal

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"strings"
)

// BackupImage is the log at one moment, as a power cut would have left it then: recovery makes a
// log of a copy of its files. It is held, not copied: segments that are in it are not used again
// before Release, and what is appended meanwhile goes elsewhere, so that it holds back nothing but
// the room of segments that would have become free.
//
// How it can be had without stopping anybody: a segment's records never change once they are on
// disk, and a batch is published, segment by segment, when it is. So the ends of the segments,
// taken from the newest to the oldest, are those of a prefix of what was written. The oldest
// segments change by the reclaimer alone, which is kept out while the list is made. Of a header,
// which the reclaimer may change later, a copy is taken.
type BackupImage struct {
	log  *Log
	segs []backupSegment
}

type backupSegment struct {
	*segment
	head []byte // the header page
	end  int64  // of what is on disk
}

// Hold takes an image with everything that was appended before the call, and possibly some of what
// is appended during it. It syncs the log, and waits for a step of the reclaimer. Error: ErrClosed,
// or what stopped the log.
func (l *Log) Hold() (*BackupImage, error) {
	l.reclaim.Lock()
	defer l.reclaim.Unlock()
	if err := l.sync(); err != nil {
		return nil, err
	}
	i := &BackupImage{log: l}
	l.mu.Lock()
	if err := l.usable(); err != nil {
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
			return nil, fmt.Errorf("wal: header of %s: %w", s.name, err)
		}
	}
	return i, nil
}

// Release lets the segments be used again, and gives those to the file system that are not needed.
// The image is of no use any more.
func (i *BackupImage) Release() {
	for n := range i.segs {
		i.segs[n].refs.Add(-1)
	}
	i.segs = nil
	notify(i.log.useless)
}

// BackupFile is a file of an image.
type BackupFile struct {
	Name string // without a folder
	Size int64  // in bytes
	// Open gives the bytes, any number of times until Release, and until the log is closed.
	Open func() io.Reader
}

// Files gives the files of the image: a folder that has these and no others is a log.
func (i *BackupImage) Files() []BackupFile {
	files := make([]BackupFile, 0, len(i.segs)+1)
	for _, s := range i.segs {
		files = append(files, BackupFile{Name: s.name, Size: s.size, Open: s.read})
	}
	mark := func() io.Reader { return strings.NewReader(markText) }
	return append(files, BackupFile{Name: markName, Size: int64(len(markText)), Open: mark})
}

// read gives the header of then, the records that were on disk, and zeros up to the segment's
// length.
func (s backupSegment) read() io.Reader {
	records := io.NewSectionReader(s.file, headerPage, s.end-headerPage)
	return io.MultiReader(bytes.NewReader(s.head), records, io.LimitReader(zeroReader{}, s.size-s.end))
}

// zeroReader reads as an endless run of zeros.
type zeroReader struct{}

func (zeroReader) Read(b []byte) (int, error) {
	clear(b)
	return len(b), nil
}

// trimFree gives free segments back to the file system beyond those that are kept: an image has
// held more, or the log has come to rest.
func (l *Log) trimFree() error {
	l.mu.Lock()
	var more []*segment
	for n := len(l.mu.free) - 1; n >= 0 && len(l.mu.free) > l.spares(); n-- {
		if s := l.mu.free[n]; s.refs.Load() == 0 {
			l.mu.free = slices.Delete(l.mu.free, n, n+1)
			more = append(more, s)
		}
	}
	l.mu.Unlock()
	return l.discard(more...)
}
