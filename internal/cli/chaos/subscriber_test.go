package chaos

import (
	"strings"
	"testing"
	"time"
)

// The checker detects each kind of violation for clean-session subscribers. Messages missed because
// the connection ended are not violations.
func TestCheckCleanSessionSubscribers(t *testing.T) {
	for _, c := range []struct {
		name string
		// Each digit is a delivered message, and "|" is a reconnect.
		come string
		want [2]string
	}{
		{"nothing", "012345", [2]string{}},
		{"one is left out", "01345", [2]string{"1 lost", "1 lost"}},
		{"the last do not come", "0123", [2]string{"2 lost", "2 lost"}},
		{"the connection ends instead", "0123|", [2]string{}},
		{"the connection ends too late", "0124|", [2]string{"1 lost", "1 lost"}},
		{"one comes late", "013245", [2]string{"0 lost, 0 duplicated, 1 reordered", "0 lost, 0 duplicated, 1 reordered"}},
		{"one comes twice", "0122345", [2]string{"", "0 lost, 1 duplicated"}},
		{"what was sent before the subscription comes too", "0123|45", [2]string{}},
	} {
		for i, want := range c.want {
			m := &sessionLoad{Ledger: newLedger(connected, boxes, 1), qos: byte(i + 1)}
			lane := m.newLane()
			m.boxes[0].lanes = []int{lane}
			v := m.beginConnection(0)
			for range 6 {
				m.recordAck(lane, m.next(lane), 0, 0, time.Now())
			}
			for _, n := range c.come {
				if n == '|' {
					m.endConnection(v, false)
					v = m.beginConnection(0)
					continue
				}
				m.recordOnConnection(v, nameOf(lane, int(n-'0')))
			}
			err := m.Check().Err()
			if want == "" && err != nil || want != "" && (err == nil || !strings.HasPrefix(err.Error(), want)) {
				t.Errorf("%s, QoS %d: %v, not %q", c.name, i+1, err, want)
			}
		}
	}
}

// Order is checked separately for each publisher connection.
func TestOrderIsCheckedPerConnection(t *testing.T) {
	for come, want := range map[string]int{"230145": 0, "231045": 1, "234501": 0, "012354": 1} {
		m := &sessionLoad{Ledger: newLedger(connected, boxes, 1), qos: 1}
		lane := m.newLane()
		m.boxes[0].lanes = []int{lane}
		v := m.beginConnection(0)
		for n := range 6 {
			m.recordAck(lane, m.next(lane), 0, 0, time.Now())
			m.recordConnection(lane, n, uint8(1+n/2))
		}
		for _, n := range come {
			m.recordOnConnection(v, nameOf(lane, int(n-'0')))
		}
		if r := m.Check(); r.Reordered != want || r.Lost != 0 {
			t.Errorf("%s: %d out of order and %d lost, want %d and none", come, r.Reordered, r.Lost, want)
		}
	}
}

// A client that subscribes during a fault is only required to receive messages sent after the
// cluster recovers.
func TestSubscriptionDuringFaultIsCheckedAfterRecovery(t *testing.T) {
	m := &sessionLoad{Ledger: newLedger(connected, boxes, 1), qos: 1}
	lane := m.newLane()
	m.boxes[0].lanes = []int{lane}
	m.Outage("cut")
	m.beginConnection(0)
	m.next(lane)
	m.recordAck(lane, 0, 0, 0, time.Now())
	m.markRecovered()
	if err := m.Check().Err(); err != nil {
		t.Error(err)
	}
	m.next(lane)
	m.recordAck(lane, 1, 0, 0, time.Now())
	if r := m.Check(); r.Lost != 1 {
		t.Errorf("%d lost, not the one that was sent afterwards", r.Lost)
	}
}
