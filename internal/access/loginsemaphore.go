package access

import (
	"context"
	"net/netip"
	"slices"
	"sync"
)

// loginSemaphore bounds how many expensive checks run at a time. The others wait, and addresses
// take turns: whoever sends a thousand logins waits for his own.
type loginSemaphore struct {
	mu    sync.Mutex
	free  int                            // guarded by mu
	lines map[netip.Addr][]chan struct{} // guarded by mu; who waits, by address, the first first
	round []netip.Addr                   // guarded by mu; of lines, whose turn is next first
}

func newLoginSemaphore(places int) *loginSemaphore {
	return &loginSemaphore{free: places, lines: make(map[netip.Addr][]chan struct{})}
}

// enter waits for a place. leave gives it back, after an enter without an error. The error is that
// of ctx.
func (t *loginSemaphore) enter(ctx context.Context, from netip.Addr) error {
	t.mu.Lock()
	if t.free > 0 {
		t.free--
		t.mu.Unlock()
		return nil
	}
	turn := make(chan struct{})
	if t.lines[from] == nil {
		t.round = append(t.round, from)
	}
	t.lines[from] = append(t.lines[from], turn)
	t.mu.Unlock()
	select {
	case <-turn:
		return nil
	case <-ctx.Done():
	}
	t.mu.Lock()
	i := slices.Index(t.lines[from], turn)
	if i >= 0 {
		t.keep(from, slices.Delete(t.lines[from], i, i+1))
	}
	t.mu.Unlock()
	if i < 0 { // it was our turn just then
		t.leave()
	}
	return context.Cause(ctx)
}

func (t *loginSemaphore) leave() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.round) == 0 {
		t.free++
		return
	}
	from := t.round[0]
	t.round = append(t.round[1:], from)
	line := t.lines[from]
	close(line[0])
	t.keep(from, line[1:])
}

// keep puts back what is left of a line. The caller holds mu.
func (t *loginSemaphore) keep(from netip.Addr, line []chan struct{}) {
	if len(line) > 0 {
		t.lines[from] = line
		return
	}
	delete(t.lines, from)
	t.round = slices.DeleteFunc(t.round, func(a netip.Addr) bool { return a == from })
}
