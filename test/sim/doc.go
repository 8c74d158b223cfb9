// Package sim runs complete nodes in one process, with a simulated network, disks and clocks, and
// checks the delivery guarantees under faults. It runs in a testing/synctest bubble, where time
// advances whenever all goroutines are blocked, so a simulated minute takes about a second.
//
// The plans run in separate processes with a deterministic runtime, which package simbuild builds.
// See docs/design/simulation.md.
package sim
