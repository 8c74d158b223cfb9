//go:build !linux || race

package cluster

// beatThread is for systems where threads can do without Go's scheduler, and not for the race
// detector. Elsewhere a goroutine sends each beat.
type beatThread struct{ count uint32 }

func (d *beatThread) run() {}
func (d *beatThread) end() {}

// beats is asked for each heartbeat.
func (d *beatThread) beats() uint32 {
	d.count++
	return d.count
}

func (d *beatThread) take(*socket) *beatQueue { return nil }
func (d *beatThread) drop(*beatQueue)         {}
