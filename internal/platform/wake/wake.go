// Package wake wakes goroutines that wait for work on a channel.
package wake

// Signal sends on c unless that would block. If c has a buffer of one, a signal is never missed,
// and all signals that arrive while the receiver is busy cause a single wake-up.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
