//go:build deterministic

package sim

import "runtime"

// setProcess assigns the calling goroutine, and those that it starts, to a process. 0 is none.
func setProcess(process int) { runtime.SetSimulatedProcess(process) }

// freezeProcess stops the goroutines of a process, or resumes them if process is 0. It reports
// whether the runtime supports that.
func freezeProcess(process int) bool {
	runtime.FreezeSimulatedProcess(process)
	return true
}
