package logging

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"math"
	"sync"
	"time"
)

// Limits of the log.
const (
	MaxValue = 512 // bytes of an attribute's value
	// bytes of a message: long enough for the stack of a panic that net/http reports
	MaxMessage = 8 << 10
	MaxWaiting = 1 << 20 // bytes of records that wait to be written
)

// Fatal is the level of a record after which the process ends. It is written, with all before it,
// when the call returns, or after FlushTime.
const Fatal = slog.LevelError + 4

// FlushTime is how long a process that ends waits for a log that nobody reads.
const FlushTime = time.Second

// Log is a slog.Handler that takes records without waiting. It and all that is derived from its
// Logger are safe for concurrent use.
type Log struct {
	next  slog.Handler // writes one record, and may take its time
	out   io.Writer    // for Print
	level slog.LevelVar

	mu      sync.Mutex
	limiter repeatLimiter
	waiting []queuedRecord
	size    int           // of waiting, and of what is being written
	idle    chan struct{} // closed when nothing waits any more; nil while nobody writes
	written uint64        // entries
	stuck   uint64        // written when a Flush gave up, plus one
	missing uint64        // records that were lost since a line said how many
	dropped DroppedCounts
}

// DroppedCounts counts the records that a Log left out since it was made.
type DroppedCounts struct {
	Repeated  uint64 // the same message came too often
	Unwritten uint64 // nobody read the log, or it could not be written
}

type queuedRecord struct {
	write func() error
	size  int
}

// New returns a log that writes records of a level and above (debug, info, warn, error) to w, as
// text or json.
func New(w io.Writer, level, format string) (*Log, error) {
	w = escapingWriter{w}
	// the level is judged before
	o := &slog.HandlerOptions{Level: slog.Level(math.MinInt), ReplaceAttr: nameFatal}
	l := &Log{out: w}
	switch format {
	case "text":
		l.next = slog.NewTextHandler(w, o)
	case "json":
		l.next = slog.NewJSONHandler(w, o)
	default:
		return nil, fmt.Errorf("log format %q is neither text nor json", format)
	}
	return l, l.SetLevel(level)
}

// Of returns the Log behind logger, or a new one that gives its records to logger's handler.
func Of(logger *slog.Logger) *Log {
	if h, ok := logger.Handler().(*handler); ok {
		return h.log
	}
	l := &Log{next: logger.Handler(), out: io.Discard}
	l.level.Set(math.MinInt) // logger's own level counts
	return l
}

// Logger gives l in the form in which the parts of a node take it.
func (l *Log) Logger() *slog.Logger { return slog.New(&handler{l, l.next}) }

// SetLevel changes the lowest level (debug, info, warn, error) that is written, from now on.
func (l *Log) SetLevel(level string) error {
	var least slog.Level
	if err := least.UnmarshalText([]byte(level)); err != nil {
		return fmt.Errorf("log level: %w", err)
	}
	l.level.Set(least)
	return nil
}

// Print writes text that is no record, in its turn.
func (l *Log) Print(text string) {
	l.put(queuedRecord{func() error { _, err := io.WriteString(l.out, text); return err }, len(text)})
}

// Dropped says what was left out so far.
func (l *Log) Dropped() DroppedCounts {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.dropped
}

// Flush returns when everything is written that was logged before, and what was left out is counted
// in the log; or after limit. Where it gave up and nothing was written since, it does not wait
// again.
func (l *Log) Flush(limit time.Duration) {
	l.reportRepeated()
	l.mu.Lock()
	idle := l.idle
	stuck := l.stuck == l.written+1
	l.mu.Unlock()
	if idle == nil || stuck {
		return
	}
	select {
	case <-idle:
	case <-time.After(limit):
		l.mu.Lock()
		l.stuck = l.written + 1
		l.mu.Unlock()
	}
}

// put adds an entry for the goroutine that writes, if there is room.
func (l *Log) put(e queuedRecord) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.size+e.size > MaxWaiting {
		l.missing++
		l.dropped.Unwritten++
		return
	}
	l.size += e.size
	l.waiting = append(l.waiting, e)
	if l.idle == nil {
		l.idle = make(chan struct{})
		go l.write() // ends when nothing waits, or with the process while nobody reads
	}
}

// write writes what waits.
func (l *Log) write() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for len(l.waiting) > 0 {
		e := l.waiting[0]
		l.waiting[0] = queuedRecord{}
		l.waiting = l.waiting[1:]
		if !l.unlocked(e.write) {
			l.missing++
			l.dropped.Unwritten++
		}
		l.written++
		l.size -= e.size
		if l.size <= MaxWaiting/2 {
			l.reportMissing()
		}
	}
	l.waiting = nil
	close(l.idle)
	l.idle = nil
}

// unlocked calls write without the mutex, which its caller holds, and tells whether it worked.
func (l *Log) unlocked(write func() error) bool {
	l.mu.Unlock()
	defer l.mu.Lock()
	return write() == nil
}

// reportMissing says in the log how many records nobody will find there. When that cannot be
// written either, the next time does.
func (l *Log) reportMissing() {
	n := l.missing
	if n == 0 {
		return
	}
	r := slog.NewRecord(time.Now(), slog.LevelWarn, "log lines lost: the log could not be written in time", 0)
	r.AddAttrs(slog.Uint64("lines", n))
	if l.unlocked(func() error { return l.next.Handle(context.Background(), r) }) {
		l.missing -= n
	}
}

// nameFatal gives the level Fatal its name.
func nameFatal(groups []string, a slog.Attr) slog.Attr {
	if level, ok := a.Value.Any().(slog.Level); ok && len(groups) == 0 && a.Key == slog.LevelKey && level == Fatal {
		return slog.String(slog.LevelKey, "FATAL")
	}
	return a
}
