//go:build !linux || race

package cluster

// heartbeatThread sends one heartbeat of each heartbeatQueue every beatTime. Elsewhere a goroutine
// sends each beat.
type heartbeatThread struct{ count uint32 }

func (d *heartbeatThread) run() {}
func (d *heartbeatThread) end() {}

// beats is asked for each heartbeat.
func (d *heartbeatThread) beats() uint32 {
	d.count++
	return d.count
}

func (d *heartbeatThread) take(*rawSocket) *heartbeatQueue { return nil }
func (d *heartbeatThread) drop(*heartbeatQueue)            {}
