package bench

import (
	"encoding/json"
	"errors"
	"io"
	"runtime"
)

// workerCommand is a JSON message from the coordinator to a worker.
type workerCommand struct {
	Plan  *Plan    `json:"plan,omitempty"`  // set in the first command only
	Stage *int     `json:"stage,omitempty"` // index of the stage to begin at time Start
	Start int64    `json:"start,omitempty"`
	Stop  bool     `json:"stop,omitempty"`  // end the stage early
	Sent  []uint32 `json:"sent,omitzero"`   // messages sent so far by each publisher
	Check bool     `json:"check,omitempty"` // report the delivery check result
	// EventEnd is the time at which the current fleet event ended.
	EventEnd int64 `json:"event_end,omitempty"`
}

// workerReport is a JSON message from a worker to the coordinator.
type workerReport struct {
	Worker int             `json:"worker"`
	Ready  bool            `json:"ready,omitempty"`
	Sample *intervalSample `json:"sample,omitempty"`
	Sent   []uint32        `json:"sent,omitzero"`
	Done   *int            `json:"done,omitempty"` // index of the stage that finished
	Check  *DeliveryCheck  `json:"check,omitempty"`
	Error  string          `json:"error,omitempty"`
	Event  *eventOutcome   `json:"event,omitempty"`
	// EventLatency is the message latency that the bystander clients measured during a fleet event.
	// It is sent in the report in which the Done field is set.
	EventLatency histogram `json:"event_latency,omitzero"`
}

// Work runs a worker. It executes the commands read from r until r is closed, and writes reports to
// w. It is called by the hidden command `bench worker`, or in-process if a run has a single worker.
func Work(r io.Reader, w io.Writer) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	orders := make(chan workerCommand, 16)
	go func() { // exits when r is closed
		defer close(orders)
		for d := json.NewDecoder(r); ; {
			var o workerCommand
			if d.Decode(&o) != nil {
				return
			}
			orders <- o
		}
	}()
	first, ok := <-orders
	if !ok || first.Plan == nil {
		return errors.New("worker did not receive a plan from the coordinator")
	}
	k := &worker{commands: orders, out: json.NewEncoder(w), number: first.Plan.Worker}
	e, err := newEventLoop(*first.Plan)
	if err != nil {
		k.sendReport(workerReport{Error: err.Error()})
		return err
	}
	defer e.close()
	k.engine = e
	e.announce = func(sent []uint32) { k.sendReport(workerReport{Sent: sent}) }
	e.reportEvent = func(o eventOutcome) { k.sendReport(workerReport{Event: &o}) }
	k.sendReport(workerReport{Ready: true})
	for {
		o, ok := <-orders
		if !ok || k.err != nil {
			return k.err
		}
		k.handleCommand(o)
	}
}

type worker struct {
	commands <-chan workerCommand
	out      *json.Encoder
	engine   *eventLoop
	number   int
	stop     bool
	err      error // set when the connection to the coordinator is lost
}

func (w *worker) sendReport(n workerReport) {
	n.Worker = w.number
	if err := w.out.Encode(n); err != nil {
		w.err = err
	}
}

func (w *worker) handleCommand(o workerCommand) {
	switch {
	case o.Stage != nil:
		w.stop = false
		w.engine.run(*o.Stage, o.Start, w.interrupted, func(s intervalSample) { w.sendReport(workerReport{Sample: &s}) })
		w.sendReport(workerReport{Done: o.Stage, Sent: w.engine.localSentCounts(), EventLatency: w.engine.takeEventLatency()})
	case o.Check:
		w.engine.sent = o.Sent
		c := w.engine.check()
		w.sendReport(workerReport{Check: &c})
	case o.Sent != nil:
		w.engine.sent = o.Sent
	}
}

// interrupted handles commands that arrive during a stage and reports whether the stage should
// stop.
func (w *worker) interrupted() bool {
	for {
		select {
		case o, ok := <-w.commands:
			switch {
			case !ok:
				w.stop = true
				w.err = io.EOF
				// The coordinator has exited and cannot send the message totals, so use this
				// worker's own counts.
				w.engine.sent = w.engine.localSentCounts()
				return true
			case o.EventEnd != 0:
				w.engine.to, w.engine.eventEnded = o.EventEnd, true
			case o.Stop:
				w.stop = true
			case o.Sent != nil:
				w.engine.sent = o.Sent
			}
		default:
			return w.stop || w.err != nil
		}
	}
}

// check returns the combined delivery check result of this worker's subscribers.
func (e *eventLoop) check() DeliveryCheck {
	var all DeliveryCheck
	for i := range e.groups {
		if k := e.groups[i].checker; k != nil {
			all.add(k.result(e.sent))
		}
	}
	return all
}
