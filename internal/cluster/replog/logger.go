package replog

import (
	"context"
	"fmt"
	"log/slog"
)

// raftLogger forwards Raft's log messages to slog. It lowers each severity by one level, because
// Raft's info messages are useful only for debugging.
type raftLogger struct{ log *slog.Logger }

func (l raftLogger) Debug(...any)                {}
func (l raftLogger) Debugf(string, ...any)       {}
func (l raftLogger) Info(v ...any)               { l.write(slog.LevelDebug, fmt.Sprint, v) }
func (l raftLogger) Infof(f string, v ...any)    { l.write(slog.LevelDebug, sprintfWith(f), v) }
func (l raftLogger) Warning(v ...any)            { l.write(slog.LevelInfo, fmt.Sprint, v) }
func (l raftLogger) Warningf(f string, v ...any) { l.write(slog.LevelInfo, sprintfWith(f), v) }
func (l raftLogger) Error(v ...any)              { l.write(slog.LevelWarn, fmt.Sprint, v) }
func (l raftLogger) Errorf(f string, v ...any)   { l.write(slog.LevelWarn, sprintfWith(f), v) }

// Fatal and Panic report a violated invariant. They panic, because continuing would put data at
// risk on this and other replicas.
func (l raftLogger) Fatal(v ...any)            { panic("raft: " + fmt.Sprint(v...)) }
func (l raftLogger) Fatalf(f string, v ...any) { panic("raft: " + fmt.Sprintf(f, v...)) }
func (l raftLogger) Panic(v ...any)            { panic("raft: " + fmt.Sprint(v...)) }
func (l raftLogger) Panicf(f string, v ...any) { panic("raft: " + fmt.Sprintf(f, v...)) }

// write logs all Raft output under one message, with the text in a field, so that the logger's rate
// limit for repeated messages applies to it.
func (l raftLogger) write(level slog.Level, text func(...any) string, v []any) {
	if ctx := context.Background(); l.log.Enabled(ctx, level) {
		l.log.Log(ctx, level, "raft", "detail", text(v...))
	}
}

func sprintfWith(format string) func(...any) string {
	return func(v ...any) string { return fmt.Sprintf(format, v...) }
}
