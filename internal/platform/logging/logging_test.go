package logging

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// reader simulates a standard error stream that can block or fail.
type reader struct {
	mu     sync.Mutex
	text   bytes.Buffer
	broken error
}

func (r *reader) Write(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.broken != nil {
		return 0, r.broken
	}
	return r.text.Write(p)
}

func (r *reader) lines() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Split(strings.TrimSuffix(r.text.String(), "\n"), "\n")
}

func open(t *testing.T, w io.Writer, level, format string) (*Log, *slog.Logger) {
	t.Helper()
	l, err := New(w, level, format)
	if err != nil {
		t.Fatal(err)
	}
	return l, l.Logger()
}

func TestLevelAndFormat(t *testing.T) {
	var out reader
	l, log := open(t, &out, "warn", "json")
	log.Info("quiet")
	log.Warn("loud", "client", "a\n{\"level\":\"ERROR\"}")
	if err := l.SetLevel("info"); err != nil {
		t.Fatal(err)
	}
	log.With("node", "n1").WithGroup("g").Info("now", "n", 7)
	l.Flush(time.Minute)
	var records []map[string]any
	for _, line := range out.lines() {
		var r map[string]any
		if err := json.Unmarshal([]byte(line), &r); err != nil {
			t.Fatalf("%v in %s", err, line)
		}
		records = append(records, r)
	}
	if len(records) != 2 || records[0]["msg"] != "loud" || records[1]["node"] != "n1" || fmt.Sprint(records[1]["g"]) != "map[n:7]" {
		t.Errorf("%v", records)
	}
	for _, bad := range [][2]string{{"loud", "text"}, {"info", "xml"}} {
		if _, err := New(io.Discard, bad[0], bad[1]); err == nil {
			t.Errorf("%v accepted", bad)
		}
	}
}

// Client input can neither forge a log record nor send control sequences to a terminal.
func TestControlCharactersAreEscaped(t *testing.T) {
	// The value contains a newline, ESC, DEL, a single-character CSI and a right-to-left override.
	const evil = "a\nlevel=ERROR\x1b[2J\x7f\u009b31m\u202e"
	for _, format := range []string{"text", "json"} {
		var out reader
		l, log := open(t, &out, "info", format)
		log.Info(evil, "client", evil, "one", "\x7f", "kept", "grün 🙂")
		l.Flush(time.Minute)
		text := strings.Join(out.lines(), "\n")
		if strings.ContainsAny(text, "\n\x1b\x7f\u009b\u202e") || !strings.Contains(text, "grün 🙂") {
			t.Errorf("%s: %q", format, text)
		}
		var r map[string]any
		if format == "json" && (json.Unmarshal([]byte(text), &r) != nil || r["client"] != evil) {
			t.Errorf("read back as %q", r["client"])
		}
	}
}

func TestValuesAreTruncated(t *testing.T) {
	var out reader
	l, log := open(t, &out, "info", "json")
	long := strings.Repeat("ü", 30000)
	changed := []byte("before")
	log.Info("x", "topic", long, "error", errors.New(long), "group", slog.GroupValue(slog.String("in", long)), "bytes", changed)
	copy(changed, "after!")
	log.Info(long)
	l.Flush(time.Minute)
	for _, line := range out.lines() {
		if len(line) > MaxMessage+1000 || !strings.Contains(line, "(60000 bytes)") || strings.Contains(line, "\ufffd") {
			t.Errorf("%d bytes: %.600s", len(line), line)
		}
	}
	if first := out.lines()[0]; len(first) > 4*MaxValue || !strings.Contains(first, `"bytes":"before"`) {
		t.Errorf("%d bytes: %s", len(first), first)
	}
}

// A constantly repeated message is limited to one line per second, and every suppressed line is
// counted.
func TestRepeatedMessagesAreLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out reader
		l, log := open(t, &out, "info", "text")
		const each, seconds = 1000, 25
		for range seconds {
			for i := range each {
				log.Info("publish refused", "n", i)
			}
			log.Warn("publish refused") // each level has its own rate limit
			time.Sleep(time.Second)
		}
		log.Info("something else")
		l.Flush(time.Minute)
		info, warn, left := 0, 0, uint64(0)
		for _, line := range out.lines() {
			if _, after, ok := strings.Cut(line, `message="publish refused" lines=`); ok {
				var n uint64
				if _, err := fmt.Sscan(after, &n); err != nil || !strings.Contains(line, "level=INFO") {
					t.Errorf("%v: %s", err, line)
				}
				left += n
			} else if strings.Contains(line, "publish refused") {
				if strings.Contains(line, "level=WARN") {
					warn++
				} else {
					info++
				}
			}
		}
		if info != Burst+seconds-1 || warn != seconds || info+int(left) != each*seconds || l.Dropped() != (DroppedCounts{Repeated: left}) {
			t.Errorf("%d lines and %d warnings written, %d said to be left out, %+v", info, warn, left, l.Dropped())
		}
		if last := out.lines(); !strings.Contains(strings.Join(last[len(last)-3:], "\n"), "something else") {
			t.Errorf("another message was lost: %s", last)
		}
	})
}

// While the output is blocked, logging does not block and the queue stays bounded. The number of
// lost lines is logged afterwards.
func TestBlockedOutputDoesNotBlockLogging(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, w := io.Pipe()
		l, log := open(t, w, "info", "text")
		const records = 20000
		for i := range records {
			log.Info(fmt.Sprint("message ", i%500), "value", strings.Repeat("x", 300))
		}
		began := time.Now()
		log.Log(t.Context(), Fatal, "the end")
		l.Flush(FlushTime)
		if took := time.Since(began); took > 2*FlushTime {
			t.Errorf("a log that nobody reads held its process up for %v", took)
		}
		if l.size > MaxWaiting {
			t.Errorf("%d bytes wait", l.size)
		}
		var out reader
		go func() { _, _ = io.Copy(&out, r) }() // exits when the pipe is closed
		l.Flush(time.Minute)
		synctest.Wait()
		lost := l.Dropped().Unwritten
		want := fmt.Sprintf("lines lost: the log could not be written in time\" lines=%d", lost)
		if text := strings.Join(out.lines(), "\n"); lost == 0 || !strings.Contains(text, want) {
			t.Errorf("%d lost, and the log does not say so", lost)
		}
		if n := uint64(len(out.lines())); n < MaxWaiting/1000 || n+lost < records {
			t.Errorf("%d lines written, %d lost", n, lost)
		}
		_ = w.Close()
	})
}

// After temporary write errors, such as a full disk or a closed pipe, the log reports how many
// lines were lost.
func TestFailedWritesAreReported(t *testing.T) {
	out := reader{broken: errors.New("no space left on device")}
	l, log := open(t, &out, "info", "text")
	log.Info("one")
	log.Info("two")
	l.Flush(time.Minute)
	out.mu.Lock()
	out.broken = nil
	out.mu.Unlock()
	log.Info("three")
	l.Flush(time.Minute)
	if got := out.lines(); len(got) != 2 || !strings.Contains(got[0], "three") || !strings.HasSuffix(got[1], "lines=2") || l.Dropped().Unwritten != 2 {
		t.Errorf("%q, %+v", got, l.Dropped())
	}
}

// A Fatal record is written before the logging call returns.
func TestFatalIsWrittenAtOnce(t *testing.T) {
	var out reader
	_, log := open(t, &out, "info", "text")
	log.Info("before")
	log.Log(t.Context(), Fatal, "the end")
	if got := out.lines(); len(got) != 2 || !strings.Contains(got[1], "level=FATAL") {
		t.Errorf("%q", got)
	}
}

// FromLogger forwards to an embedding program's logger, and does not wrap a Log twice.
func TestFromLogger(t *testing.T) {
	var out reader
	theirs := slog.New(slog.NewTextHandler(&out, &slog.HandlerOptions{Level: slog.LevelWarn})).With("program", "p")
	l := FromLogger(theirs)
	log := l.Logger().With("part", "wal")
	if FromLogger(log) != l {
		t.Error("a Log in a Log")
	}
	log.Info("quiet")
	log.Warn("loud")
	l.Flush(time.Minute)
	if got := out.lines(); len(got) != 1 || !strings.HasSuffix(got[0], "msg=loud program=p part=wal") {
		t.Errorf("%q", got)
	}
}

func TestNodeNumberGetsItsName(t *testing.T) {
	var out bytes.Buffer
	l, err := New(&out, "info", "text")
	if err != nil {
		t.Fatal(err)
	}
	l.SetNodeNames(func(number uint64) string { return fmt.Sprint("broker-", number+1) })
	l.Logger().Info("first", "node", uint64(2))
	l.Logger().Info("second", "node", uint64(2), "name", "given")
	l.Flush(time.Minute)
	for _, want := range []string{"first node=2 name=broker-3\n", "second node=2 name=given\n"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the log lacks %q:\n%s", want, &out)
		}
	}
}
