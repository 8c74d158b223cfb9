package clock

import (
	"encoding/json"
	"testing"
	"time"
)

// restart saves the time, stays down for the given period and resumes in the given boot.
func (m *machine) restart(boot string, down time.Duration, resume func(*Clock, SavedTime)) {
	text, _ := json.Marshal(m.Mark())
	var saved SavedTime
	if err := json.Unmarshal(text, &saved); err != nil {
		m.t.Fatal(err)
	}
	time.Sleep(down)
	if boot != m.boot {
		m.boot, m.began = boot, time.Now()
	}
	m.start()
	resume(m.Clock, saved)
	m.Settle()
}

// stamp is a node time with the true date at which it was taken.
type stamp struct {
	node int64
	date time.Time
}

func (m *machine) stamp() stamp {
	m.run(time.Second)
	defer m.run(time.Second)
	return stamp{m.Now(), time.Now()}
}

func (m *machine) checkDates(list ...stamp) {
	m.t.Helper()
	for i, s := range list {
		if got := m.Date(s.node); !got.Equal(s.date) {
			m.t.Errorf("timestamp %d has the date %s, want %s", i, got, s.date)
		}
		if got := m.FromDate(s.date); got != s.node {
			m.t.Errorf("the date of timestamp %d is node time %d, want %d", i, got, s.node)
		}
	}
}

// When NTP corrects the date after a power cut, earlier timestamps keep their dates, and a
// standalone node counts the downtime.
func TestDateStepAfterPowerCut(t *testing.T) {
	const down = 3 * time.Hour
	for _, c := range []struct {
		name   string
		behind time.Duration // error of the date at boot
		resume func(*Clock, SavedTime)
		stops  bool // the process is not running during the step
		counts bool
	}{
		{"last saved date", down, (*Clock).Continue, false, true},
		{"an hour earlier", down + time.Hour, (*Clock).Continue, false, true},
		{"no date", 25 * year, (*Clock).Continue, false, true},
		{"step between two runs", down, (*Clock).Continue, true, true},
		{"cluster", down, (*Clock).ContinueAmongPeers, false, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			onMachine(t, func(m *machine) {
				before := m.stamp()
				m.set = -c.behind
				m.restart("second", down, c.resume)
				if got := m.Date(before.node); !got.Equal(before.date) {
					t.Errorf("before the step, the date is %s, want %s", got, before.date)
				}
				between := m.stamp()
				if m.set = 0; c.stops {
					m.restart("second", 0, c.resume)
				}
				after := m.stamp()
				age := time.Duration(after.node-before.node) * time.Millisecond
				if (age == after.date.Sub(before.date)) != c.counts {
					t.Errorf("node time advanced by %s", age)
				}
				if got := m.FromDate(before.date.Add(down / 2)); got <= before.node || got > between.node {
					t.Errorf("a date during the outage is node time %d, want between %d and %d", got, before.node, between.node)
				}
				m.checkDates(before, between, after)
				m.restart("third", time.Hour, c.resume)
				m.checkDates(before, between, after, m.stamp())
			})
		})
	}
}

// A step of the date is not downtime if the date at boot was plausible, or if the step comes too
// late or is too large.
func TestDateStepIsNotDowntime(t *testing.T) {
	for name, c := range map[string]struct{ down, wait, step time.Duration }{
		"real-time clock": {time.Hour, 0, time.Hour},
		"late":            {time.Minute, 25 * time.Hour, time.Hour},
		"large":           {time.Minute, 0, 2 * year},
		"backward":        {time.Minute, 0, -time.Hour},
	} {
		onMachine(t, func(m *machine) {
			m.restart("second", c.down, (*Clock).Continue)
			m.run(c.wait)
			was := m.Now()
			m.set += c.step
			if m.run(time.Second); m.Now() != was+1000 || !m.Date(m.Now()).Equal(m.date()) {
				t.Errorf("%s: node time advanced by %d ms, and the date is %s", name, m.Now()-was, m.Date(m.Now()))
			}
		})
	}
}

// The stored form of eras and of a pending outage stays readable.
func TestStoredEras(t *testing.T) {
	onMachine(t, func(m *machine) {
		var saved SavedTime
		text := `{"node":9000,"date":9000,"boot":"first","eras":[{"until":5000,"next":6000,"offset":70}],"outage":{"offset":900000000000000,"until":99000000}}`
		if err := json.Unmarshal([]byte(text), &saved); err != nil {
			t.Fatal(err)
		}
		if m.Continue(saved); m.Date(1000).UnixMilli() != 1070 || m.Mark().Outage == nil {
			t.Errorf("the date is %d, and the saved time %+v", m.Date(1000).UnixMilli(), m.Mark())
		}
	})
}
