package wal

import (
	"errors"
	"slices"
)

// ScrubCursor is the progress of one pass over the log. The zero value starts a pass.
type ScrubCursor struct {
	epoch  uint64 // segment to continue in
	offset int64
	last   uint64 // highest epoch when the pass began; newer segments are skipped
	view   segmentReadBuffer
}

// Scrub verifies about 1 MiB of the log and advances the cursor. It returns the number of bytes
// that it covered, or 0 at the end of the pass. Damage is reported through DamageFound. An error
// means that the log is closed or has failed.
func (l *Log) Scrub(c *ScrubCursor) (bytes int64, err error) {
	err = l.runOnReclaimer(func() error {
		var next *segment
		for _, s := range l.listUsedSegments() {
			if c.epoch == 0 {
				c.last = max(c.last, s.epoch)
			}
			if c.epoch <= s.epoch && s.epoch <= c.last && (next == nil || s.epoch < next.epoch) {
				next = s
			}
		}
		if next == nil {
			return nil
		}
		if next.epoch != c.epoch {
			c.epoch, c.offset = next.epoch, 0
		}
		end := next.end.Load()
		// Verify slightly less than one read buffer of data. The last record extends past that
		// limit, but then usually still fits in the buffer, so one read suffices.
		reached, damage := l.verifyRange(&c.view, next, c.offset, min(end, c.offset+readBufferSize*15/16))
		bytes, c.offset = max(reached-c.offset, headerPage), reached
		if l.recordDamage(damage) != nil || reached >= end {
			c.epoch, c.offset = c.epoch+1, 0
		}
		return nil
	})
	return bytes, err
}

// verifyRange verifies the records of s that start in [from, to), and the header if from is 0. It
// returns the offset after the last valid record. Any error is a CorruptError.
func (l *Log) verifyRange(v *segmentReadBuffer, s *segment, from, to int64) (int64, error) {
	if err := v.setSegment(s); err != nil {
		return from, s.unreadable(from, err)
	}
	if from == 0 {
		stored := segment{file: s.file}
		switch _, err := stored.readHeader(); {
		case err != nil:
			return 0, s.unreadable(0, err)
		case stored.epoch != s.epoch, s.class == classCold && stored.class != classCold:
			return 0, s.corrupt(0, "the header is damaged")
		case v.size < s.size:
			return 0, s.corrupt(v.size, "the file is truncated")
		}
		from = headerPage
	}
	for from < to {
		_, n, fault, err := v.record(from, l.salt, s.epoch32())
		if err != nil {
			return from, err
		}
		if fault != decodeOK {
			return from, s.corrupt(from, string(fault))
		}
		from += int64(n)
	}
	return from, nil
}

func (l *Log) listUsedSegments() []*segment {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Concat(l.mu.hot, l.mu.cold)
}

// runOnReclaimer runs task on the reclaimer's goroutine, so that no segment is freed meanwhile, and
// waits for it. An error from the task, other than ErrClosed, stops the log.
func (l *Log) runOnReclaimer(task func() error) error {
	result := make(chan error, 1)
	run := func() {
		err := task()
		if err != nil && !errors.Is(err, ErrClosed) {
			l.Fail(err)
		}
		result <- err
	}
	if l.opt.Manual {
		run()
		return <-result
	}
	select {
	case l.tasks <- run:
		return <-result
	case <-l.stop:
		return ErrClosed
	case <-l.failed:
		return l.Err()
	}
}
