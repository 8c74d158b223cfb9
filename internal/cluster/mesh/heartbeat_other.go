//go:build !linux

package mesh

import (
	"net"
	"time"
)

func raiseThreadPriority() {}

func sleep(d time.Duration) { time.Sleep(d) }

func tcpProgress(net.Conn) (uint64, bool) { return 0, false }

func setTCPTimeout(net.Conn, time.Duration) {}

func unreadBytes(net.Conn) int { return 0 }
