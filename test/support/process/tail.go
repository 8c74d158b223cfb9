package process

import (
	"strings"
	"sync"
)

// tail keeps the last lines of a log, which are the most useful ones after a failure.
type tail struct {
	mu    sync.Mutex
	lines []string
	lost  bool
}

const tailLines = 400

func newTail() *tail { return &tail{} }

func (t *tail) addLine(line string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.lines) == 2*tailLines {
		t.lines = append(t.lines[:0], t.lines[tailLines:]...)
		t.lost = true
	}
	t.lines = append(t.lines, line)
}

// String returns the stored lines, indented.
func (t *tail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	text := "  " + strings.Join(t.lines, "\n  ")
	if t.lost {
		return "  ...\n" + text
	}
	return text
}
