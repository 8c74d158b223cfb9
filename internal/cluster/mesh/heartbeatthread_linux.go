//go:build !race

package mesh

import (
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// heartbeatThread sends one heartbeat from each registered heartbeatQueue every heartbeatInterval.
type heartbeatThread struct {
	mu sync.Mutex
	// queues points to an immutable []*heartbeatQueue. It is accessed atomically, and replaced with
	// mu held.
	queues unsafe.Pointer
	// busy is 1 while the thread reads the queues. The fields busy, count and ended are accessed
	// atomically.
	busy  uint32
	count uint32
	ended uint32
}

// run sends heartbeats until end is called.
func (t *heartbeatThread) run() {
	runtime.LockOSThread() // never unlocked, as in Mesh.heartbeat
	raiseThreadPriority()
	t.beat(unix.NsecToTimespec(int64(heartbeatInterval)))
}

func (t *heartbeatThread) end() { atomic.StoreUint32(&t.ended, 1) }

// beats returns the number of heartbeat rounds completed so far.
func (t *heartbeatThread) beats() uint32 { return atomic.LoadUint32(&t.count) }

// beat is the loop that sends the heartbeats. Like sleep, it calls enterSyscallBlock, so the Go
// runtime treats the whole loop as a single system call. The loop therefore must not allocate,
// write pointers or grow the stack.
//
// The garbage collector does not see the pointers that the loop loads, and could free a list of
// queues that the loop is still reading. To prevent that, updateQueues keeps the old list alive
// until t.busy is 0.
//
//go:norace
//go:nosplit
func (t *heartbeatThread) beat(pause unix.Timespec) {
	enterSyscallBlock()
	for atomic.LoadUint32(&t.ended) == 0 {
		_, _, _ = syscall.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&pause)), 0, 0)
		atomic.StoreUint32(&t.busy, 1)
		if list := (*[]*heartbeatQueue)(atomic.LoadPointer(&t.queues)); list != nil {
			for _, s := range *list {
				s.send()
			}
		}
		atomic.StoreUint32(&t.busy, 0)
		atomic.AddUint32(&t.count, 1)
	}
	exitSyscall()
}

// send sends the oldest queued heartbeat, if there is one.
//
//go:norace
//go:nosplit
func (q *heartbeatQueue) send() {
	sent := atomic.LoadUint32(&q.sent)
	if sent == atomic.LoadUint32(&q.put) || atomic.LoadUint32(&q.broken) != 0 {
		return
	}
	b := &q.beats[sent%uint32(len(q.beats))]
	n, _, _ := syscall.RawSyscall6(unix.SYS_SENDTO, uintptr(q.fd), uintptr(unsafe.Pointer(&b.bytes)), uintptr(b.size), unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL, 0, 0)
	if int(n) != b.size {
		atomic.StoreUint32(&q.broken, 1)
		return
	}
	atomic.StoreUint32(&q.sent, sent+1)
}

// register returns a new heartbeatQueue and redirects all further writes on the connection to it.
// The thread sends heartbeats from that queue until unregister is called. If the connection has no
// usable file descriptor, register returns nil and leaves the connection unchanged.
func (t *heartbeatThread) register(c *rawSocket) *heartbeatQueue {
	s := &heartbeatQueue{fd: -1}
	raw, err := syscallConn(c)
	if err == nil {
		err = raw.Control(func(fd uintptr) { s.fd, _ = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0) })
	}
	if err != nil || s.fd < 0 {
		return nil
	}
	c.beats = s
	t.updateQueues(func(list []*heartbeatQueue) []*heartbeatQueue { return append(list, s) })
	return s
}

// unregister stops sending from a queue and closes its file descriptor. It does nothing if s is
// nil.
func (t *heartbeatThread) unregister(s *heartbeatQueue) {
	if s == nil {
		return
	}
	t.updateQueues(func(list []*heartbeatQueue) []*heartbeatQueue {
		return slices.DeleteFunc(list, func(o *heartbeatQueue) bool { return o == s })
	})
	_ = unix.Close(s.fd)
}

// updateQueues replaces the list of queues with the result of f, and waits until the thread is no
// longer reading the old list.
func (t *heartbeatThread) updateQueues(f func([]*heartbeatQueue) []*heartbeatQueue) {
	t.mu.Lock()
	defer t.mu.Unlock()
	var list []*heartbeatQueue
	old := (*[]*heartbeatQueue)(atomic.LoadPointer(&t.queues))
	if old != nil {
		list = slices.Clone(*old)
	}
	list = f(list)
	atomic.StorePointer(&t.queues, unsafe.Pointer(&list))
	for atomic.LoadUint32(&t.busy) != 0 {
		time.Sleep(50 * time.Microsecond)
	}
	runtime.KeepAlive(old)
}
