package wal

import (
	"errors"
	"testing"

	"github.com/millrace-mq/millrace/internal/platform/vfs"
)

// Recovery searches past the end of the log for later writes. It skips unwritten regions of the
// file, but still finds data after a hole.
func TestRecoverySkipsUnwrittenRegions(t *testing.T) {
	const size, far = 64 << 20, 48 << 20
	dir := t.TempDir()
	s, err := createSegment(vfs.OS{}, dir, 1, size, nil)
	check(t, err)
	defer s.file.Close()
	if end, known := vfs.DataEnd(s.file); !known || end == size {
		t.Skipf("the file system of %s knows no holes", dir)
	}
	check(t, s.startUse(segmentHeader{epoch: 1}))
	read := 0
	v := segmentReadBuffer{read: func(bytes int) error {
		read += bytes
		return nil
	}}
	check(t, v.setSegment(s))
	check(t, segmentScanner{}.checkTail(&v, scanResult{end: headerPage}))
	if read > size/4 {
		t.Errorf("%d bytes of a new segment were read", read)
	}
	check(t, s.overwrite(appendRecord(nil, 0, &record{kind: kindEntry, epoch: 1, batch: 2}), far))
	if err := (segmentScanner{}).checkTail(&v, scanResult{end: headerPage}); !errors.Is(err, ErrCorrupt) {
		t.Errorf("with a later write behind a hole: %v", err)
	}
}
