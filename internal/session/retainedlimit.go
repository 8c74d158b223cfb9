package session

// Bounds of the retained messages for new subscriptions that wait in a session for their turn:
// their number, and their bytes when there is more than one.
const (
	maxShare      = 128
	maxShareBytes = 256 << 10
)

// replayShare is how many of them wait at most.
func (s *Session) replayShare() int {
	return min(max(1, int(s.window)/2), maxShare, s.limits.MaxQueued)
}

// takesStored tells whether one more of them, of so many bytes, may wait.
func (s *Session) takesStored(size int) bool {
	var waiting struct{ n, bytes int }
	if s.out != nil {
		waiting = s.out.queue.stored
	}
	return waiting.n < s.replayShare() && (waiting.n == 0 || waiting.bytes+size <= maxShareBytes)
}

// ReplayRoom is how many retained messages for new subscriptions the session takes now. While there
// is no other traffic they are sent as the window allows, and half of it is waited for as long as
// acknowledgements of earlier ones are to come, since a step of a replay has costs of its own.
// Beside others, half a window of them waits in line at most: so they take turns, however much
// there is, and none comes after a newer one of its topic.
func (s *Session) ReplayRoom() int {
	if s.state != online {
		return 0
	}
	o := s.out
	if o == nil {
		return int(s.window)
	}
	if o.stored > 0 && o.queue.n == 0 {
		if room := s.Room(); room >= int(s.window)/2 {
			return room
		}
		return 0
	}
	waiting, share := o.queue.stored.n, s.replayShare()
	if room := s.Room(); room > 0 {
		return room
	}
	if waiting > share/2 {
		return 0
	}
	return share - waiting
}
