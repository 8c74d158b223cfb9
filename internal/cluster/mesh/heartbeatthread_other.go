//go:build !linux || race

package mesh

// heartbeatThread is a stub for race builds and for systems other than Linux. In these builds
// Mesh.heartbeat writes each heartbeat directly.
type heartbeatThread struct{ count uint32 }

func (d *heartbeatThread) run() {}
func (d *heartbeatThread) end() {}

// beats returns the number of heartbeat rounds so far. It is called once per round, so it counts
// its own calls.
func (d *heartbeatThread) beats() uint32 {
	d.count++
	return d.count
}

func (d *heartbeatThread) register(*rawSocket) *heartbeatQueue { return nil }
func (d *heartbeatThread) unregister(*heartbeatQueue)          {}
