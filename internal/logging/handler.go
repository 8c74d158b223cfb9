package logging

import (
	"context"
	"fmt"
	"log/slog"
	"strconv"
	"unicode/utf8"
)

// handler is a Log with the attributes and groups that a logger was given.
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
	return &handler{h.log, h.next.WithAttrs(cutAttrs(attrs))}
}

// WithGroup implements slog.Handler.
func (h *handler) WithGroup(name string) slog.Handler {
	return &handler{h.log, h.next.WithGroup(name)}
}

// Handle implements slog.Handler. The record's values are turned into text here, since whoever logs
// may change them afterwards.
func (h *handler) Handle(_ context.Context, r slog.Record) error {
	if r.Level < Fatal && !h.log.pass(r.Level, r.Message) {
		return nil
	}
	short := slog.NewRecord(r.Time, r.Level, cut(r.Message, MaxMessage), r.PC)
	size := 256 + len(short.Message)
	r.Attrs(func(a slog.Attr) bool {
		a = cutAttr(a)
		size += 64 + len(a.Key) + len(a.Value.String())
		short.AddAttrs(a)
		return true
	})
	h.log.put(queuedRecord{func() error { return h.next.Handle(context.Background(), short) }, size})
	if r.Level >= Fatal {
		h.log.Flush(FlushTime)
	}
	return nil
}

func cutAttrs(attrs []slog.Attr) []slog.Attr {
	short := make([]slog.Attr, len(attrs))
	for i, a := range attrs {
		short[i] = cutAttr(a)
	}
	return short
}

// cutAttr makes a value that is short, and nobody else's.
func cutAttr(a slog.Attr) slog.Attr {
	v := a.Value.Resolve()
	switch v.Kind() {
	case slog.KindString:
		v = slog.StringValue(cut(v.String(), MaxValue))
	case slog.KindGroup:
		v = slog.GroupValue(cutAttrs(v.Group())...)
	case slog.KindAny:
		v = slog.StringValue(cut(text(v.Any()), MaxValue))
	}
	return slog.Attr{Key: a.Key, Value: v}
}

func text(v any) string {
	switch v := v.(type) {
	case []byte:
		return string(v)
	case error:
		return fmt.Sprintf("%v", v) // with a plus some errors show the stack that they come from
	}
	return fmt.Sprintf("%+v", v)
}

// cut shortens s to limit bytes, and says there how long it was. Tokens are masked.
func cut(s string, limit int) string {
	s = Masked(s)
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
