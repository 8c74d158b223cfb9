// Package clock keeps time for a node. The system date is unreliable: a board without a clock
// battery gets it from the network long after boot, and users can change it. So a node keeps two
// clocks of its own. Both count milliseconds, and start at Unix time if the system date is correct.
//
//   - Node time ignores changes of the system date. It keeps running while the machine is
//     suspended, and across restarts. All stored timestamps use it, such as a message's arrival,
//     expiry and earliest delivery time.
//   - Awake time stops while the process cannot receive data, because it is stopped, suspended or
//     otherwise stalled. Timeouts for clients and peers use it: keep alive, expiry of offline
//     sessions, will delays and leases.
//
// Dates are used only for user input and display. [Clock.Date] and [Clock.FromDate] convert between
// dates and node time, and also give correct results for timestamps that were stored while the
// system date was wrong.
//
// # Restarts
//
// A [SavedTime] records one instant as node time, system date and machine uptime. A node stores the
// latest one on disk. If the machine has not rebooted since, node time advances by the difference
// in uptime, and the date is ignored. After a reboot it advances by the difference in dates, or
// resumes at the saved time if the date has gone back. In that case a cluster node also checks its
// time against the [Reading] of the first peer that it connects to.
//
// A board without a real-time clock boots with an old date, which NTP corrects later. Timestamps
// from before the reboot keep their dates, because they belong to an earlier [Era]. A standalone
// node also counts the correction as downtime; see [Outage].
package clock
