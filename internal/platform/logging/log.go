package logging

import (
	"context"
	"fmt"
	"io"
	"log/slog"
	"math"
	"sync"
	"sync/atomic"
	"time"
)

// Size limits.
const (
	MaxValue = 512 // maximum length of an attribute value, in bytes
	// MaxMessage is the maximum length of a message, in bytes. It is large enough for the stack
	// trace of a panic logged by net/http.
	MaxMessage = 8 << 10
	MaxWaiting = 1 << 20 // maximum total size of queued records, in bytes
)

// Fatal is the level for a record that is logged just before the process exits. The logging call
// blocks until the record and all earlier records are written, or FlushTime has passed.
const Fatal = slog.LevelError + 4

// FlushTime is how long an exiting process waits for blocked log output.
const FlushTime = time.Second

// Log is a non-blocking log sink for slog. A Log and all loggers derived from its Logger are safe
// for concurrent use.
type Log struct {
	next  slog.Handler // writes one record; may block
	out   io.Writer    // destination for Print
	level slog.LevelVar

	nodeNames atomic.Pointer[func(number uint64) string]

	mu      sync.Mutex
	limiter repeatLimiter
	waiting []queuedRecord
	size    int           // total bytes of queued records, including the one being written
	idle    chan struct{} // closed when the queue is empty; nil while no writer goroutine runs
	written uint64        // number of records processed by the writer
	stuck   uint64        // written+1 when Flush last timed out; detects a stalled writer
	missing uint64        // records lost since the last report
	dropped DroppedCounts
}

// DroppedCounts counts the records that a Log has dropped since it was created.
type DroppedCounts struct {
	Repeated  uint64 // suppressed by the rate limit for repeated messages
	Unwritten uint64 // lost because the queue was full or the write failed
}

type queuedRecord struct {
	write func() error
	size  int
}

// New returns a Log that writes to w. level is the minimum level (debug, info, warn or error), and
// format is text or json.
func New(w io.Writer, level, format string) (*Log, error) {
	w = escapingWriter{w}
	// handler.Enabled filters by level, so the inner handler accepts all levels.
	o := &slog.HandlerOptions{Level: slog.Level(math.MinInt), ReplaceAttr: nameFatal}
	l := &Log{out: w}
	switch format {
	case "text":
		l.next = slog.NewTextHandler(w, o)
	case "json":
		l.next = slog.NewJSONHandler(w, o)
	default:
		return nil, fmt.Errorf("invalid log format %q: use text or json", format)
	}
	return l, l.SetLevel(level)
}

// FromLogger returns the Log that logger writes to. If logger was not created by a Log, it returns
// a new Log that forwards records to logger's handler.
func FromLogger(logger *slog.Logger) *Log {
	if h, ok := logger.Handler().(*handler); ok {
		return h.log
	}
	l := &Log{next: logger.Handler(), out: io.Discard}
	l.level.Set(math.MinInt) // leave level filtering to logger's handler
	return l
}

// Logger returns a slog.Logger that writes to the Log.
func (l *Log) Logger() *slog.Logger { return slog.New(&handler{l, l.next}) }

// SetNodeNames adds the attribute "name" to each record that has a node's number in the attribute
// "node". name is called on the goroutine that writes the records.
func (l *Log) SetNodeNames(name func(number uint64) string) { l.nodeNames.Store(&name) }

// addNodeName implements SetNodeNames.
func (l *Log) addNodeName(r *slog.Record) {
	var number uint64
	hasName := false
	for a := range r.Attrs {
		hasName = hasName || a.Key == "name"
		if a.Key == "node" && a.Value.Kind() == slog.KindUint64 {
			number = a.Value.Uint64()
		}
	}
	if name := l.nodeNames.Load(); name != nil && number != 0 && !hasName {
		r.AddAttrs(truncateAttr(slog.String("name", (*name)(number))))
	}
}

// SetLevel sets the minimum level (debug, info, warn or error) for subsequent records.
func (l *Log) SetLevel(level string) error {
	var least slog.Level
	if err := least.UnmarshalText([]byte(level)); err != nil {
		return fmt.Errorf("invalid log level: %w", err)
	}
	l.level.Set(least)
	return nil
}

// Print queues plain text, which is written in order with the log records.
func (l *Log) Print(text string) {
	l.enqueue(queuedRecord{func() error { _, err := io.WriteString(l.out, text); return err }, len(text)})
}

// Dropped returns the number of records dropped so far.
func (l *Log) Dropped() DroppedCounts {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.dropped
}

// Flush reports suppressed records, and blocks until all queued records are written or limit has
// passed. If a previous Flush timed out and no record has been written since, it returns
// immediately.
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

// enqueue adds a record to the queue, or drops it if the queue is full. It starts the writer
// goroutine if necessary.
func (l *Log) enqueue(e queuedRecord) {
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
		go l.write() // exits when the queue is empty, or with the process if the output blocks
	}
}

// write writes queued records until the queue is empty.
func (l *Log) write() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for len(l.waiting) > 0 {
		e := l.waiting[0]
		l.waiting[0] = queuedRecord{}
		l.waiting = l.waiting[1:]
		if !l.callUnlocked(e.write) {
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

// callUnlocked releases mu, calls write and reacquires mu. It reports whether write succeeded.
func (l *Log) callUnlocked(write func() error) bool {
	l.mu.Unlock()
	defer l.mu.Lock()
	return write() == nil
}

// reportMissing logs the number of lost records. If that write also fails, the count is kept for
// the next report.
func (l *Log) reportMissing() {
	n := l.missing
	if n == 0 {
		return
	}
	r := slog.NewRecord(time.Now(), slog.LevelWarn, "log lines lost: the log could not be written in time", 0)
	r.AddAttrs(slog.Uint64("lines", n))
	if l.callUnlocked(func() error { return l.next.Handle(context.Background(), r) }) {
		l.missing -= n
	}
}

// nameFatal formats the Fatal level as "FATAL".
func nameFatal(groups []string, a slog.Attr) slog.Attr {
	if level, ok := a.Value.Any().(slog.Level); ok && len(groups) == 0 && a.Key == slog.LevelKey && level == Fatal {
		return slog.String(slog.LevelKey, "FATAL")
	}
	return a
}
