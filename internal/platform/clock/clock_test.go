package clock

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// machine simulates a machine in virtual time. Its date can be changed, and it can be suspended.
type machine struct {
	*Clock
	t          *testing.T
	set, slept time.Duration
	boot       string
	began      time.Time
	now, awake int64 // node time and awake time at the last call of machine.passed
}

const year = 365 * 24 * time.Hour

func onMachine(t *testing.T, test func(m *machine)) {
	synctest.Test(t, func(t *testing.T) {
		m := &machine{t: t, boot: "first", began: time.Now().Add(-time.Minute)}
		m.start()
		test(m)
	})
}

// start creates a new clock, as a starting process does.
func (m *machine) start() {
	m.Clock = New(TimeSource{Wall: m.date, Up: func() time.Duration { return time.Since(m.began) + m.slept }, Boot: m.boot})
	m.now, m.awake = m.At(time.Now())
}

func (m *machine) date() time.Time { return time.Now().Add(m.set + m.slept) }

// run advances time while the process is running.
func (m *machine) run(d time.Duration) {
	for ; d > 0; d -= pollInterval {
		m.poll()
		time.Sleep(min(d, pollInterval))
	}
	m.poll()
}

// passed checks how much node time and awake time have elapsed since the last call.
func (m *machine) passed(what string, now, awake time.Duration) {
	m.t.Helper()
	wasNow, wasAwake := m.now, m.awake
	m.now, m.awake = m.At(time.Now())
	if got := time.Duration(m.now-wasNow) * time.Millisecond; got != now {
		m.t.Errorf("%s: node time went on by %s, want %s", what, got, now)
	}
	if got := time.Duration(m.awake-wasAwake) * time.Millisecond; got != awake {
		m.t.Errorf("%s: time awake went on by %s, want %s", what, got, awake)
	}
}

// Changing the system date affects neither node time nor awake time. Date returns the corrected
// date, also for earlier timestamps.
func TestDateChangeDoesNotAffectNodeTime(t *testing.T) {
	onMachine(t, func(m *machine) {
		stored := m.Now()
		for _, by := range []time.Duration{6 * year, -7 * year, time.Hour} {
			m.set += by
			m.run(3 * time.Second)
			m.passed("date set", 3*time.Second, 3*time.Second)
			if got := m.Date(m.Now()); !got.Equal(m.date()) {
				t.Errorf("the date is %s, want %s", got, m.date())
			}
			if got := m.FromDate(m.Date(stored)); got != stored {
				t.Errorf("%d there and back is %d", stored, got)
			}
		}
	})
}

// After a restart of the machine with a date in the past, node time continues after the times in
// stored data, unless they cannot be from the previous run.
func TestNotBefore(t *testing.T) {
	for _, c := range []struct {
		name, boot   string
		stored, want time.Duration // relative to the saved time
	}{
		{"stored after the mark", "second", 5 * time.Minute, 5 * time.Minute},
		{"stored before the mark", "second", -time.Minute, 0},
		{"stored by a wrong clock", "second", time.Hour, 0},
		{"no restart of the machine", "first", 5 * time.Minute, 0},
	} {
		for _, resume := range []func(*Clock, SavedTime){(*Clock).Continue, (*Clock).ContinueAmongPeers} {
			onMachine(t, func(m *machine) {
				mark := m.Mark()
				m.set, m.boot = -year, c.boot
				m.start()
				resume(m.Clock, mark)
				m.NotBefore(mark.Node + c.stored.Milliseconds())
				m.Settle()
				if got := time.Duration(m.Now()-mark.Node) * time.Millisecond; got.Truncate(time.Second) != c.want {
					t.Errorf("%s: node time is %s after the mark, want %s", c.name, got, c.want)
				}
				if got := m.Date(m.Now()); !got.Equal(m.date()) {
					t.Errorf("%s: the date is %s, want %s", c.name, got, m.date())
				}
			})
		}
	}
}

// A failed save is retried until the disk accepts it.
func TestRunRetriesFailedSave(t *testing.T) {
	onMachine(t, func(m *machine) {
		stop, calls := make(chan struct{}), 0
		time.AfterFunc(time.Minute, func() { close(stop) })
		m.Run(stop, false, func(time.Duration) bool { calls++; return calls == 3 })
		if calls != 3 {
			t.Errorf("save was called %d times, want 3: until it succeeds", calls)
		}
	})
}

// After a pause, a timeout has its remaining time plus the length of the pause, with the extension
// limited to ten seconds.
func TestPauseExtendsTimeouts(t *testing.T) {
	onMachine(t, func(m *machine) {
		m.run(time.Second)
		m.passed("running", time.Second, time.Second)
		before := time.Now()
		time.Sleep(6 * time.Second)
		m.passed("stopped", 6*time.Second, -6*time.Second+2*pollInterval)
		if _, awake := m.At(before); awake < m.awake {
			t.Errorf("a moment before the pause is %d, later than which it was %d", awake, m.awake)
		}
		time.Sleep(time.Hour)
		m.passed("stopped for long", time.Hour, -10*time.Second+pollInterval)
		m.slept += time.Hour
		m.run(time.Second)
		m.passed("asleep", time.Hour+time.Second, -10*time.Second+time.Second)
		time.Sleep(pauseThreshold * time.Millisecond)
		m.passed("late for a moment", pauseThreshold*time.Millisecond, pauseThreshold*time.Millisecond)
	})
}

// Across a process restart, node time advances by the real elapsed time, regardless of the date.
// After a reboot it has to rely on the date, but never goes back.
func TestNodeTimeContinuesAfterRestart(t *testing.T) {
	for _, c := range []struct {
		name   string
		boot   string
		set    time.Duration
		passed time.Duration
	}{
		{"same boot", "first", 0, time.Hour},
		{"date set forward meanwhile", "first", 6 * year, time.Hour},
		{"date set back meanwhile", "first", -6 * year, time.Hour},
		{"new boot", "second", 0, time.Hour},
		{"new boot without a date", "second", -50 * year, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			onMachine(t, func(m *machine) {
				m.set += 3 * year // the date changes while the node is running
				m.run(time.Second)
				mark, was := m.Mark(), m.Now()
				time.Sleep(time.Hour)
				if m.set += c.set; c.boot != m.boot {
					m.boot, m.began = c.boot, time.Now()
				}
				m.start()
				m.Continue(mark)
				if got := time.Duration(m.Now()-was) * time.Millisecond; got != c.passed {
					t.Errorf("node time went on by %s, want %s", got, c.passed)
				}
				if got := m.Date(m.Now()); !got.Equal(m.date()) {
					t.Errorf("the date is %s, want %s", got, m.date())
				}
			})
		})
	}
}

// After a reboot, a cluster node does not count its downtime until it has received a peer's time.
func TestRebootedNodeWaitsForPeerTime(t *testing.T) {
	const hour, silent = time.Hour, -1 // the node is down for an hour
	for _, c := range []struct {
		name        string
		boot        string
		set, theirs time.Duration // theirs and passed are relative to the saved time
		guess       bool
		passed      time.Duration
	}{
		{"same boot", "first", year, 5 * hour, false, hour},
		{"the date is confirmed", "second", 0, hour - 2*time.Second, false, hour},
		{"the date is ahead", "second", year, hour, false, hour},
		{"the date is behind", "second", -year, hour, false, hour},
		{"the other guess is earlier", "second", year, hour, true, hour},
		{"the other guess is later", "second", 0, year, true, hour},
		{"the other is before the mark", "second", 0, -year, false, 0},
		{"a peer reports no time", "second", 0, silent, false, hour},
	} {
		t.Run(c.name, func(t *testing.T) {
			onMachine(t, func(m *machine) {
				mark := m.Mark()
				time.Sleep(hour)
				m.set, m.boot = c.set, c.boot
				m.start()
				m.ContinueAmongPeers(mark)
				if rebooted := c.boot != mark.Boot; m.Reading().Guess != rebooted || rebooted && m.Now() != mark.Node {
					t.Errorf("before anybody is heard node time is %d after the mark, and told as %+v", m.Now()-mark.Node, m.Reading())
				}
				r := Reading{mark.Node + c.theirs.Milliseconds(), c.guess}
				if c.theirs == silent {
					r = Reading{}
				}
				m.SyncWithPeer(r)
				// Only the first peer reading has an effect.
				m.SyncWithPeer(Reading{Node: mark.Node + 3*year.Milliseconds()})
				if want := (Reading{Node: mark.Node + c.passed.Milliseconds()}); m.Reading() != want {
					t.Errorf("the time is %+v, want %+v", m.Reading(), want)
				}
				if got := m.Date(m.Now()); !got.Equal(m.date()) {
					t.Errorf("the date is %s, want %s", got, m.date())
				}
			})
		})
	}
}

// A node without a saved time adopts its peers' time, regardless of its own date.
func TestNodeWithoutSavedTimeAdoptsPeerTime(t *testing.T) {
	onMachine(t, func(m *machine) {
		theirs := m.Reading()
		m.set = year
		m.start()
		m.ContinueAmongPeers(SavedTime{})
		m.SyncWithPeer(theirs)
		if by := m.Settle(); m.Now() != theirs.Node || by != year {
			t.Errorf("node time is %d, want %d; the date was ahead by %s, want a year", m.Now(), theirs.Node, by)
		}
	})
}

// Entries fire in time order, regardless of the order in which they were scheduled.
func TestTimer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := func() int64 { return time.Now().UnixMilli() }
		var got []int
		timer := NewTimer(now, func(at int64, what int) {
			if now() < at {
				t.Errorf("%d came early", what)
			}
			got = append(got, what)
		})
		stop := make(chan struct{})
		go timer.Run(stop)
		synctest.Wait()
		start := now()
		// Due times in seconds; the last is already overdue.
		for _, n := range []int{300, 100, 400, 200, -5} {
			timer.At(start+int64(n)*1000, n)
		}
		time.Sleep(time.Hour)
		synctest.Wait()
		if want := []int{-5, 100, 200, 300, 400}; !slices.Equal(got, want) {
			t.Errorf("done: %v, want %v", got, want)
		}
		close(stop)
		synctest.Wait()
	})
}
