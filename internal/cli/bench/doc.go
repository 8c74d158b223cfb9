// Package bench generates load against any MQTT broker and reports the results.
//
// A [Scenario] describes a workload: the number of publishers and subscribers, their messages and
// their rate. It is turned into one [Plan] per worker. Each worker is a single-threaded event loop
// that can drive as many clients as its process has file descriptors. The coordinator ([Run])
// starts the workers, runs the stages of the plan on all of them in lockstep, monitors the broker's
// processes if their PIDs are known, and merges the measurements into one [Result].
//
// The package measures the following:
//
//   - Latency is measured from the time a message was scheduled, not from the time it was written,
//     so broker stalls show up in the results (no coordinated omission). If a scenario uses a
//     window instead of a rate, a message is scheduled when the window has a free slot.
//   - Every message carries its publisher's number and a sequence number. Each subscriber checks
//     that every message arrives once, in order and with the correct payload. A message that never
//     arrives counts as lost. The result of a run that fails this check is flagged.
//   - Broker cost is the broker's CPU time during the measurement period, divided by the number of
//     messages delivered in that period. Unlike throughput, it barely depends on other load on the
//     machine.
//
// The event loop requires Linux. On other systems the package can read and compare results, but
// running a scenario returns an error.
package bench
