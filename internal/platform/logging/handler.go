package logging

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/platform/secrets"
)

// handler is the slog.Handler of a Log. Its next field carries the logger's attributes and groups.
type handler struct {
	log  *Log
	next slog.Handler
}

// Enabled implements slog.Handler.
func (h *handler) Enabled(ctx context.Context, level slog.Level) bool {
	return level >= h.log.level.Level() && h.next.Enabled(ctx, level)
}

// WithAttrs implements slog.Handler.
func (h *handler) WithAttrs(attrs []slog.Attr) slog.Handler {
	return &handler{h.log, h.next.WithAttrs(truncateAttrs(attrs))}
}

// WithGroup implements slog.Handler.
func (h *handler) WithGroup(name string) slog.Handler {
	return &handler{h.log, h.next.WithGroup(name)}
}

// Handle implements slog.Handler. It formats the record's values before queuing it, because the
// caller may modify them afterwards.
func (h *handler) Handle(ctx context.Context, r slog.Record) error {
	if r.Level < Fatal && !h.log.allow(ctx, r.Level, r.Message) {
		return nil
	}
	short := slog.NewRecord(r.Time, r.Level, truncate(r.Message, MaxMessage), r.PC)
	size := 256 + len(short.Message)
	r.Attrs(func(a slog.Attr) bool {
		a = truncateAttr(a)
		size += 64 + len(a.Key) + len(a.Value.String())
		short.AddAttrs(a)
		return true
	})
	write := func() error {
		h.log.addNodeName(&short)
		return h.next.Handle(context.Background(), short)
	}
	h.log.enqueue(queuedRecord{write, size})
	if r.Level >= Fatal {
		h.log.Flush(FlushTime)
	}
	return nil
}

func truncateAttrs(attrs []slog.Attr) []slog.Attr {
	short := make([]slog.Attr, len(attrs))
	for i, a := range attrs {
		short[i] = truncateAttr(a)
	}
	return short
}

// truncateAttr returns the attribute with a truncated value that shares no mutable memory with the
// caller.
func truncateAttr(a slog.Attr) slog.Attr {
	v := a.Value.Resolve()
	switch v.Kind() {
	case slog.KindString:
		v = slog.StringValue(truncate(v.String(), MaxValue))
	case slog.KindGroup:
		v = slog.GroupValue(truncateAttrs(v.Group())...)
	case slog.KindAny:
		v = slog.StringValue(truncate(formatValue(v.Any()), MaxValue))
	}
	return slog.Attr{Key: a.Key, Value: v}
}

func formatValue(v any) string {
	switch v := v.(type) {
	case []byte:
		return string(v)
	case error:
		return fmt.Sprintf("%v", v) // not %+v, which makes some errors print a stack trace
	}
	return fmt.Sprintf("%+v", v)
}

// truncate masks the JSON Web Tokens in s, and shortens s to the given limit in bytes. A shortened
// string ends with a note that gives its original length.
func truncate(s string, limit int) string {
	s = Masked(secrets.Mask(s))
	if len(s) <= limit {
		return s
	}
	end := " ... (" + strconv.Itoa(len(s)) + " bytes)"
	at := limit - len(end)
	for at > 0 && !utf8.RuneStart(s[at]) {
		at--
	}
	return s[:at] + end
}
