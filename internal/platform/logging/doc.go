// Package logging implements a node's log output. The caller may be an event loop that serves
// thousands of clients, logged values may come from untrusted clients, and the process reading the
// log may have stalled. A Log therefore queues records without blocking, and a goroutine writes
// them. These limits apply:
//
//   - Values are truncated to MaxValue bytes, and messages to MaxMessage bytes.
//   - Each combination of message and level is limited to Burst records, and then to one per
//     second.
//   - Queued records take at most MaxWaiting bytes.
//
// Dropped records are counted, and reported by Log.Dropped and in the log itself. Control
// characters are escaped. Flush, and logging at level Fatal, wait until the queue is written or a
// timeout expires.
package logging
