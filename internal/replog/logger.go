package replog

import (
	"context"
	"fmt"
	"log/slog"
)

// raftLogger passes raft's log to slog, one level lower: what raft calls information matters only
// when looking for a fault.
type raftLogger struct{ log *slog.Logger }

func (l raftLogger) Debug(...any)                {}
func (l raftLogger) Debugf(string, ...any)       {}
func (l raftLogger) Info(v ...any)               { l.write(slog.LevelDebug, fmt.Sprint, v) }
func (l raftLogger) Infof(f string, v ...any)    { l.write(slog.LevelDebug, as(f), v) }
func (l raftLogger) Warning(v ...any)            { l.write(slog.LevelInfo, fmt.Sprint, v) }
func (l raftLogger) Warningf(f string, v ...any) { l.write(slog.LevelInfo, as(f), v) }
func (l raftLogger) Error(v ...any)              { l.write(slog.LevelWarn, fmt.Sprint, v) }
func (l raftLogger) Errorf(f string, v ...any)   { l.write(slog.LevelWarn, as(f), v) }

// Fatal and Panic say that an invariant is broken. To go on would put data at
// risk, on this replica and on others.
func (l raftLogger) Fatal(v ...any)            { panic("raft: " + fmt.Sprint(v...)) }
func (l raftLogger) Fatalf(f string, v ...any) { panic("raft: " + fmt.Sprintf(f, v...)) }
func (l raftLogger) Panic(v ...any)            { panic("raft: " + fmt.Sprint(v...)) }
func (l raftLogger) Panicf(f string, v ...any) { panic("raft: " + fmt.Sprintf(f, v...)) }

// write has one message for all that raft says, so that a log that limits repeated messages sees
// them as such.
func (l raftLogger) write(level slog.Level, text func(...any) string, v []any) {
	if ctx := context.Background(); l.log.Enabled(ctx, level) {
		l.log.Log(ctx, level, "raft", "detail", text(v...))
	}
}

func as(format string) func(...any) string {
	return func(v ...any) string { return fmt.Sprintf(format, v...) }
}
