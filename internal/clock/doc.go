// Package clock is the time of a node. The date that the system shows is no measure of it: a board
// without a battery gets it from the network long after it has started, and people set it. So a
// node counts for itself, in milliseconds that read like Unix time where the date was right from
// the beginning, and has two counts:
//
//	node time   goes on whatever happens to the date, also while the machine sleeps, and from
//	            one run of the node to the next. Whatever is stored has its times in it: when a
//	            message came, when it expires, from when on it may be delivered.
//	time awake  stands still while the process cannot listen: stopped, on a machine that sleeps
//	            or is suspended, or held up otherwise. The patience with others is measured in
//	            it: keep alive, sessions without a connection, wills, leases.
//
// Dates are for people: [Clock.Date] and [Clock.FromDate] convert them at the edge, and correct
// what was stored before the date was.
//
// # From one run to the next
//
// A [SavedTime] is one moment told by node time, by the date, and by the time since the machine
// started. A node keeps its last one on disk. If the machine has not started anew since, node time
// goes on by what has passed on it, and again the date does not matter. Else it goes on by the
// difference of the dates, or from the mark if the date is behind it. A node of a cluster then has
// somebody to ask, and goes by the [Reading] of the first node that it meets.
package clock
