package clock

import (
	"testing"
	"time"
)

// The delay of a peer's response does not become a permanent difference between the two clocks.
func TestAdoptIgnoresResponseDelay(t *testing.T) {
	const delay = 40 * time.Millisecond // in each direction
	for ahead, want := range map[time.Duration]time.Duration{0: 0, time.Hour: time.Hour - delay, -time.Hour: delay - time.Hour} {
		onMachine(t, func(m *machine) {
			sent := m.Now()
			time.Sleep(delay)
			peer := m.Now() + ahead.Milliseconds()
			time.Sleep(delay)
			before := m.Now()
			m.Adopt(peer, sent)
			if got := time.Duration(m.Now()-before) * time.Millisecond; got != want {
				t.Errorf("with the peer ahead by %v, node time moved by %v, want %v", ahead, got, want)
			}
			if got := m.Date(m.Now()); !got.Equal(m.date()) {
				t.Errorf("with the peer ahead by %v, the date is %v, want %v", ahead, got, m.date())
			}
		})
	}
}
