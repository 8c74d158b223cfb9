package mqtt

import (
	"cmp"
	"time"

	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/internal/connector/progress"
)

// waitForBatch blocks until minBytes are readable or maxWait has elapsed. It sets SO_RCVLOWAT,
// because the kernel would otherwise wake Go's network poller for every packet, even while no
// goroutine is reading.
//
// It first disables delayed TCP acknowledgements. A broker that uses Nagle's algorithm, as
// Mosquitto does by default, would otherwise hold back its next PUBACK for 40 ms.
func (c *batchedReadConn) waitForBatch() {
	raw := progress.RawSocket(c.Conn)
	if raw == nil {
		return
	}
	setOption := func(level, option, value int) {
		_ = raw.Control(func(fd uintptr) { // best effort: a failure only costs performance
			_ = unix.SetsockoptInt(int(fd), level, option, value)
		})
	}
	setOption(unix.IPPROTO_TCP, unix.TCP_QUICKACK, 1)
	if c.minBytes == 0 {
		return
	}
	setOption(unix.SOL_SOCKET, unix.SO_RCVLOWAT, c.minBytes)
	_ = c.Conn.SetReadDeadline(time.Now().Add(c.maxWait))
	_ = raw.Read(func(fd uintptr) bool { // any error also surfaces in the next Read
		n, err := unix.IoctlGetInt(int(fd), unix.SIOCINQ)
		return err != nil || n >= c.minBytes
	})
	setOption(unix.SOL_SOCKET, unix.SO_RCVLOWAT, 1)
	// Restore the read deadline that was in effect before the wait. If this fails, the next Read
	// returns the error.
	_ = c.Conn.SetReadDeadline(*cmp.Or(c.deadline.Load(), new(time.Time)))
}
