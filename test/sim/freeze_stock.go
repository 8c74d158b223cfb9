//go:build !deterministic

package sim

// The stock runtime cannot freeze a process.

func setProcess(int) {}

func freezeProcess(int) bool { return false }
