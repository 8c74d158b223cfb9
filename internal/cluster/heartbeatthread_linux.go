//go:build !race

package cluster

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

// heartbeatThread sends the beats of stocks, one of each every beatTime.
type heartbeatThread struct {
	mu     sync.Mutex
	stocks unsafe.Pointer // *[]*stock, which is not changed; atomic, written with mu held
	busy   uint32         // 1: the thread is at them; atomic, as are those below
	count  uint32
	ended  uint32
}

// run beats until end.
func (d *heartbeatThread) run() {
	runtime.LockOSThread() // for good, as in heartbeat
	ahead()
	d.beat(unix.NsecToTimespec(int64(beatTime)))
}

func (d *heartbeatThread) end() { atomic.StoreUint32(&d.ended, 1) }

// beats is how many there were.
func (d *heartbeatThread) beats() uint32 { return atomic.LoadUint32(&d.count) }

// beat is one system call for Go, however long it lasts: see sleep. Meanwhile it must not allocate,
// write a pointer, or need more stack, and the garbage collector does not see what it has found by
// itself. What it reads therefore stays where it is until busy was 0.
//
//go:norace
//go:nosplit
func (d *heartbeatThread) beat(pause unix.Timespec) {
	enterSyscallBlock()
	for atomic.LoadUint32(&d.ended) == 0 {
		_, _, _ = syscall.RawSyscall(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&pause)), 0, 0)
		atomic.StoreUint32(&d.busy, 1)
		if list := (*[]*heartbeatQueue)(atomic.LoadPointer(&d.stocks)); list != nil {
			for _, s := range *list {
				s.send()
			}
		}
		atomic.StoreUint32(&d.busy, 0)
		atomic.AddUint32(&d.count, 1)
	}
	exitSyscall()
}

// send sends the oldest beat, if there is any.
//
//go:norace
//go:nosplit
func (s *heartbeatQueue) send() {
	sent := atomic.LoadUint32(&s.sent)
	if sent == atomic.LoadUint32(&s.put) || atomic.LoadUint32(&s.broken) != 0 {
		return
	}
	b := &s.beats[sent%uint32(len(s.beats))]
	n, _, _ := syscall.RawSyscall6(unix.SYS_SENDTO, uintptr(s.fd), uintptr(unsafe.Pointer(&b.bytes)), uintptr(b.size), unix.MSG_DONTWAIT|unix.MSG_NOSIGNAL, 0, 0)
	if int(n) != b.size {
		atomic.StoreUint32(&s.broken, 1)
		return
	}
	atomic.StoreUint32(&s.sent, sent+1)
}

// take has what is written to a connection from now on sent as beats, until drop. It gives nil, and
// all stays as it is, where there is no descriptor for that.
func (d *heartbeatThread) take(c *rawSocket) *heartbeatQueue {
	s := &heartbeatQueue{fd: -1}
	raw, err := rawOf(c)
	if err == nil {
		err = raw.Control(func(fd uintptr) { s.fd, _ = unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0) })
	}
	if err != nil || s.fd < 0 {
		return nil
	}
	c.beats = s
	d.change(func(list []*heartbeatQueue) []*heartbeatQueue { return append(list, s) })
	return s
}

// drop lets go of the connection.
func (d *heartbeatThread) drop(s *heartbeatQueue) {
	if s == nil {
		return
	}
	d.change(func(list []*heartbeatQueue) []*heartbeatQueue {
		return slices.DeleteFunc(list, func(o *heartbeatQueue) bool { return o == s })
	})
	_ = unix.Close(s.fd)
}

// change puts another list in the place of the one that there is, and returns when nobody reads
// that any more.
func (d *heartbeatThread) change(f func([]*heartbeatQueue) []*heartbeatQueue) {
	d.mu.Lock()
	defer d.mu.Unlock()
	var list []*heartbeatQueue
	old := (*[]*heartbeatQueue)(atomic.LoadPointer(&d.stocks))
	if old != nil {
		list = slices.Clone(*old)
	}
	list = f(list)
	atomic.StorePointer(&d.stocks, unsafe.Pointer(&list))
	for atomic.LoadUint32(&d.busy) != 0 {
		time.Sleep(50 * time.Microsecond)
	}
	runtime.KeepAlive(old)
}
