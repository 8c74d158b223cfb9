package netpoll

import (
	"net"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// newManualLoop returns a loop whose turns the test runs.
func newManualLoop() *Loop {
	p := &Poller{options: Options{TurnBudget: 10 * ConnCost, Clock: clock.New(clock.System())}}
	_, p.start = p.options.Clock.At(time.Now())
	return newLoop(p, 0, newPortableBackend())
}

func TestBulkTasksRunInOrderWithinBudget(t *testing.T) {
	l, ran := newManualLoop(), 0
	for i := range 1000 {
		l.DoBulk(func(*Turn) {
			if ran++; ran != i+1 {
				t.Fatalf("task %d ran at position %d", i+1, ran)
			}
		})
	}
	for turn := 1; turn <= 100; turn++ {
		if l.runTurn(time.Now()); ran != 10*turn {
			t.Fatalf("%d tasks ran in %d turns, want 10 per turn", ran, turn)
		}
	}
}

type alarmCounter struct {
	Handler
	fired int
}

func (a *alarmCounter) Alarm(*Turn) { a.fired++ }

// Alarms that are due together are spread over turns, and can be changed while they wait.
func TestAlarmsFireWithinBudget(t *testing.T) {
	l, h, conns := newManualLoop(), new(alarmCounter), make([]Conn, 100)
	for i := range conns {
		conns[i].loop, conns[i].handler = l, h
		l.wheel.move(&conns[i], 1)
	}
	for turn := range 20 {
		before := h.fired
		if l.runTurn(time.Now()); h.fired-before > 11 {
			t.Fatalf("%d alarms fired in one turn", h.fired-before)
		}
		if turn == 0 {
			conns[50].SetAlarm(0)
			conns[51].SetAlarm(time.Hour)
		}
	}
	if h.fired != 98 {
		t.Errorf("%d alarms fired, want 98", h.fired)
	}
}

func TestLongestTurnIsReportedOnce(t *testing.T) {
	l := newManualLoop()
	l.poller.loops.all = []*Loop{l, newManualLoop()}
	l.recordTurnDuration(time.Second)
	l.recordTurnDuration(time.Millisecond)
	for _, want := range []time.Duration{time.Second, 0} {
		if got := l.poller.TakeLongestTurn(); got != want {
			t.Errorf("longest turn %v, want %v", got, want)
		}
	}
}

func (*alarmCounter) Closed(*Turn, error) {}

func TestStopClosesConnectionThatIsQueuedBehindIt(t *testing.T) {
	l, listener := newManualLoop(), &Listener{}
	listener.poller = l.poller
	l.poller.listeners.all.Store(&[]*Listener{listener})
	near, far := net.Pipe()
	defer near.Close()
	l.Do(stopLoop)
	l.Post(&newConnTask{ln: listener, conn: far, adopted: &AdoptedConn{Open: func(*Conn) Handler { return new(alarmCounter) }}})
	if l.runTurn(time.Now()); l.Connections() != 0 {
		t.Error("the loop has stopped with an open connection")
	}
}
