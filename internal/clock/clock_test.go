package clock

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// machine is a machine whose date can be set, and which can sleep. Its time is virtual.
type machine struct {
	*Clock
	t          *testing.T
	set, slept time.Duration
	boot       string
	began      time.Time
	now, awake int64 // at the last call of passed
}

const year = 365 * 24 * time.Hour

func onMachine(t *testing.T, test func(m *machine)) {
	synctest.Test(t, func(t *testing.T) {
		m := &machine{t: t, boot: "first", began: time.Now().Add(-time.Minute)}
		m.start()
		test(m)
	})
}

// start begins with a new clock, as a process that starts does.
func (m *machine) start() {
	m.Clock = New(TimeSource{Wall: m.date, Up: func() time.Duration { return time.Since(m.began) + m.slept }, Boot: m.boot})
	m.now, m.awake = m.At(time.Now())
}

func (m *machine) date() time.Time { return time.Now().Add(m.set + m.slept) }

// run lets time pass while the process runs.
func (m *machine) run(d time.Duration) {
	for ; d > 0; d -= watching {
		m.look()
		time.Sleep(min(d, watching))
	}
	m.look()
}

// passed checks what has gone by since the last call.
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

// The date may be set to anything: both counts go on, and people are told the right date also of
// what was stored before.
func TestDateSet(t *testing.T) {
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

// After a pause others have as long as they had left, and as long again as the pause was, ten
// seconds at most.
func TestPause(t *testing.T) {
	onMachine(t, func(m *machine) {
		m.run(time.Second)
		m.passed("running", time.Second, time.Second)
		before := time.Now()
		time.Sleep(6 * time.Second)
		m.passed("stopped", 6*time.Second, -6*time.Second+2*watching)
		if _, awake := m.At(before); awake < m.awake {
			t.Errorf("a moment before the pause is %d, later than which it was %d", awake, m.awake)
		}
		time.Sleep(time.Hour)
		m.passed("stopped for long", time.Hour, -10*time.Second+watching)
		m.slept += time.Hour
		m.run(time.Second)
		m.passed("asleep", time.Hour+time.Second, -10*time.Second+time.Second)
		time.Sleep(pause * time.Millisecond)
		m.passed("late for a moment", pause*time.Millisecond, pause*time.Millisecond)
	})
}

// Node time goes on from one run to the next by what has passed, whatever the date says meanwhile.
// Only after a new start of the machine nothing else is there to go by, and then it never goes
// back.
func TestNextRun(t *testing.T) {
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
				m.set += 3 * year // while it runs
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

// After a new start of the machine a node of a cluster counts nothing before it has heard another.
func TestNextRunAmongPeers(t *testing.T) {
	const hour, silent = time.Hour, -1 // the node is away for an hour
	for _, c := range []struct {
		name        string
		boot        string
		set, theirs time.Duration // theirs and passed are since the mark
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
		{"an earlier build says nothing", "second", 0, silent, false, hour},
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
				m.Hear(r)
				m.Hear(Reading{Node: mark.Node + 3*year.Milliseconds()}) // only the first counts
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

// A node that has lost its mark takes the time of the others whatever its date is.
func TestNoMarkAmongPeers(t *testing.T) {
	onMachine(t, func(m *machine) {
		theirs := m.Reading()
		m.set = year
		m.start()
		m.ContinueAmongPeers(SavedTime{})
		m.Hear(theirs)
		if by := m.Settle(); m.Now() != theirs.Node || by != year {
			t.Errorf("node time is %d, want %d; the date was ahead by %s, want a year", m.Now(), theirs.Node, by)
		}
	})
}

// What is due is done in the order of the times, whatever the order of asking.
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
		for _, n := range []int{300, 100, 400, 200, -5} { // in seconds; one is late already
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
