// Package scenario tests the failures described in docs/high-availability/failover.md. Each node is
// a real process in its own network namespace, on a network that can be partitioned and can delay
// or drop packets.
package scenario
