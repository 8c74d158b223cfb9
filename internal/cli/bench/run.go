package bench

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"sync"
	"time"
)

// Options configures a run.
type Options struct {
	Scenario Scenario
	Target   Target
	// Workers is the number of worker processes. If it is 0, the number is derived from the open
	// file limit. A single worker runs inside the calling process. A fleet scenario starts two more
	// processes: one for the bystander clients (see Scenario.Clients) and one for the back-end
	// client.
	Workers int
	// Command is the command line of a worker process, which must call Work with its standard input
	// and output.
	Command []string
	// PIDs are the broker's process IDs, if it runs on this machine.
	PIDs []int
	// SkipCleanup leaves the run's persistent sessions and retained wills on the broker. It saves
	// time if the broker is discarded afterward.
	SkipCleanup bool
	// Label names the broker in the result.
	Label string
	// Progress is called about once a second and at the end of a stage, if it is set.
	Progress func(Progress)
}

// Progress is the state of a running scenario.
type Progress struct {
	Stage     string
	Index     int
	Stages    int
	Done      float64 // completed fraction of this stage, 0 to 1
	Elapsed   time.Duration
	Left      time.Duration // estimated time left in this stage; 0 if unknown
	Connected int
	Point     TimeSeriesPoint
	Errors    map[string]uint64 // cumulative counts by error message
}

// sparePerWorker is the number of file descriptors that a worker process reserves for uses other
// than client sockets.
const sparePerWorker = 100

// maxAutoWorkers is the maximum number of processes started when Options.Workers is 0. It is enough
// for a million clients at 20,000 open files per process, and prevents a mistyped client count from
// overloading the machine.
const maxAutoWorkers = 64

// interruptedIn is the prefix of the problem that is recorded when the user interrupts a run.
const interruptedIn = "interrupted in stage"

const stageLead = 50 * time.Millisecond

// Run runs a scenario and returns its result. If ctx is canceled, Run stops early and returns the
// partial result. It returns an error only if there is no result.
func Run(ctx context.Context, o Options) (*Result, error) {
	if err := o.Scenario.Validate(); err != nil {
		return nil, err
	}
	if err := o.Target.resolve(); err != nil {
		return nil, err
	}
	if o.Workers == 0 {
		o.Workers = (o.Scenario.Sockets() + sparePerWorker) / max(1, DescriptorLimit()-2*sparePerWorker)
		o.Workers = max(1, o.Workers+1)
		if o.Workers > maxAutoWorkers {
			return nil, fmt.Errorf("%d connections require %d worker processes, because each process can open only %d files; set --workers to the required number of processes",
				o.Scenario.Sockets(), o.Workers, DescriptorLimit())
		}
	}
	if room := o.Workers * (DescriptorLimit() - sparePerWorker); o.Scenario.Sockets() > room {
		return nil, fmt.Errorf("%d connections are too many for %d workers, because each worker can open only %d files; increase --workers",
			o.Scenario.Sockets(), o.Workers, DescriptorLimit())
	}
	o.Workers += o.Scenario.countExtraWorkers()
	c := &coordinator{options: o, reports: make(chan workerReport, 64), epoch: monotonic()}
	c.result = &Result{
		Scenario: o.Scenario, Label: o.Label, Workers: o.Workers, Began: time.Now(), Machine: ThisMachine(), Errors: map[string]uint64{},
	}
	defer c.stop()
	if err := c.start(); err != nil {
		return nil, err
	}
	c.result.Target = c.plans[0].Target
	c.result.Target.Locals, c.result.Target.Password = nil, ""
	for i, stage := range c.plans[0].Stages {
		if stage.Cleanup && o.SkipCleanup {
			continue
		}
		if err := c.runStage(ctx, i); err != nil {
			c.addProblem("%v", err)
			break
		}
		if ctx.Err() != nil {
			c.addProblem("%s %q", interruptedIn, c.plans[0].Stages[i].Name)
			break
		}
	}
	if err := c.check(); err != nil {
		c.addProblem("%v", err)
	}
	c.collectProblems()
	c.result.Seconds = time.Since(c.result.Began).Seconds()
	return c.result, nil
}

// coordinator runs the stages on all workers and collects their reports.
type coordinator struct {
	options      Options
	result       *Result
	plans        []Plan
	epoch        int64
	commandPipes []io.WriteCloser
	reports      chan workerReport
	wait         sync.WaitGroup
	cmds         []*exec.Cmd
	sent         []uint32
	checked      bool
	brokerExited bool // a broker process exited during the run
}

func (c *coordinator) start() error {
	var id [4]byte
	_, _ = rand.Read(id[:]) // never fails
	run := hex.EncodeToString(id[:])
	for w := range c.options.Workers {
		p, err := build(c.options.Scenario, c.options.Target, run, w, c.options.Workers)
		if err != nil {
			return err
		}
		p.Epoch = c.epoch
		if w == 0 {
			p.PIDs = c.options.PIDs
		}
		c.plans = append(c.plans, p)
		if err := c.startWorker(w); err != nil {
			return err
		}
		if err := c.sendCommand(w, workerCommand{Plan: &p}); err != nil {
			return err
		}
	}
	for ready := 0; ready < c.options.Workers; {
		n := <-c.reports
		if n.Error != "" {
			return errors.New(n.Error)
		}
		if n.Ready {
			ready++
		}
	}
	return nil
}

// startWorker starts worker w. A single worker runs as a goroutine; multiple workers run as
// separate processes.
func (c *coordinator) startWorker(w int) error {
	var in io.WriteCloser
	var out io.Reader
	if c.options.Workers == 1 {
		r, ordersEnd := io.Pipe()
		noticesEnd, reports := io.Pipe()
		in, out = ordersEnd, noticesEnd
		c.wait.Go(func() { // exits when stop closes the command pipe
			reports.CloseWithError(Work(r, reports))
		})
	} else {
		cmd := exec.Command(c.options.Command[0], c.options.Command[1:]...)
		cmd.Stderr = os.Stderr
		if c.options.Scenario.Kind == KindFleet && w >= firstDeviceWorker {
			// Limit a worker that simulates devices to one core, so that its garbage collector does
			// not compete for cores with a broker on the same machine.
			cmd.Env = append(os.Environ(), "GOMAXPROCS=1")
		}
		var err error
		if in, err = cmd.StdinPipe(); err != nil {
			return err
		}
		if out, err = cmd.StdoutPipe(); err != nil {
			return err
		}
		if err := cmd.Start(); err != nil {
			return err
		}
		c.cmds = append(c.cmds, cmd)
	}
	c.commandPipes = append(c.commandPipes, in)
	c.wait.Go(func() { // exits when the worker closes its output
		for d := json.NewDecoder(out); ; {
			var n workerReport
			if err := d.Decode(&n); err != nil {
				c.reports <- workerReport{Worker: w, Error: fmt.Sprintf("worker %d exited: %v", w, err)}
				return
			}
			c.reports <- n
		}
	})
	return nil
}

func (c *coordinator) sendCommand(w int, o workerCommand) error {
	b, err := json.Marshal(o)
	if err != nil {
		return err
	}
	_, err = c.commandPipes[w].Write(append(b, '\n'))
	return err
}

func (c *coordinator) broadcast(o workerCommand) error {
	for w := range c.commandPipes {
		if err := c.sendCommand(w, o); err != nil {
			return fmt.Errorf("worker %d: %w", w, err)
		}
	}
	return nil
}

// stop shuts down all workers and waits for them to exit.
func (c *coordinator) stop() {
	for _, o := range c.commandPipes {
		_ = o.Close()
	}
	done := make(chan struct{})
	go func() { // exits when all workers have stopped
		c.wait.Wait()
		close(done)
	}()
	for {
		select {
		case <-c.reports:
		case <-done:
			for _, cmd := range c.cmds {
				_ = cmd.Wait()
			}
			return
		}
	}
}

// runStage runs stage i on all workers and waits for it to finish.
func (c *coordinator) runStage(ctx context.Context, i int) error {
	if c.plans[0].Stages[i].Clear {
		if err := c.check(); err != nil {
			return err
		}
	}
	r := newStageRecorder(c, i, monotonic()-c.epoch+int64(stageLead))
	if err := c.broadcast(workerCommand{Stage: &i, Start: r.start}); err != nil {
		return err
	}
	reported := make([]bool, len(c.commandPipes))
	cancelled := ctx.Done()
	for left := len(c.commandPipes); left > 0; {
		select {
		case <-cancelled:
			cancelled = nil
			r.interrupted = true
			if err := c.broadcast(workerCommand{Stop: true}); err != nil {
				return err
			}
		case n := <-c.reports:
			switch {
			case n.Error != "":
				return errors.New(n.Error)
			case n.Sample != nil:
				r.sample(n.Worker, *n.Sample)
			case n.Event != nil:
				if r.addEventOutcome(*n.Event) {
					if err := c.broadcast(workerCommand{EventEnd: r.event.End}); err != nil {
						return err
					}
				}
			case n.Sent != nil:
				if n.Done != nil {
					r.eventLatency.merge(n.EventLatency)
					r.finishWorker(n.Worker)
					left--
				}
				if err := c.mergeSentCounts(n, reported); err != nil {
					return err
				}
			}
		}
	}
	r.finish()
	if s := r.stage; s.Op == opOpen && !s.Purge && r.counts.Opened == 0 && r.counts.Failed > 0 {
		return errors.New("no client could connect to the broker")
	}
	return nil
}

// mergeSentCounts merges the sent counts from a worker's report. Once every worker has reported, it
// broadcasts the totals.
func (c *coordinator) mergeSentCounts(n workerReport, reported []bool) error {
	if c.sent == nil {
		c.sent = make([]uint32, c.options.Scenario.Publishers)
	}
	for i, sent := range n.Sent {
		c.sent[i] = max(c.sent[i], sent)
	}
	if reported[n.Worker] {
		return nil
	}
	reported[n.Worker] = true
	if slices.Contains(reported, false) {
		return nil
	}
	return c.broadcast(workerCommand{Sent: c.sent})
}

// check collects the delivery check results from all workers. Only the first call has an effect.
func (c *coordinator) check() error {
	if c.checked {
		return nil
	}
	c.checked = true
	if c.sent == nil {
		c.sent = []uint32{}
	}
	if err := c.broadcast(workerCommand{Check: true, Sent: c.sent}); err != nil {
		return err
	}
	for left := len(c.commandPipes); left > 0; {
		n := <-c.reports
		if n.Error != "" {
			return errors.New(n.Error)
		}
		if n.Check != nil {
			c.result.Check.add(*n.Check)
			left--
		}
	}
	return nil
}

func (c *coordinator) addProblem(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); !slices.Contains(c.result.Problems, text) {
		c.result.Problems = append(c.result.Problems, text)
	}
}

// collectProblems adds a problem to the result for each failure that makes the measurements
// unreliable.
func (c *coordinator) collectProblems() {
	r := c.result
	k := r.Check
	for _, x := range []struct {
		n    uint64
		what string
	}{{k.Lost, "lost"}, {k.Duplicates, "were duplicated"}, {k.Reordered, "were out of order"}, {k.Corrupt, "were corrupt"}} {
		if x.n > 0 {
			c.addProblem("%d of %d deliveries %s", x.n, k.Expected, x.what)
		}
	}
	var all counters
	for _, s := range r.Stages {
		all.add(s.Counts)
		if s.Units < s.Expected && !s.Interrupted {
			c.addProblem("stage %q completed %d of %d %s", s.Name, s.Units, s.Expected, s.Unit)
		} else if s.Units == 0 {
			c.addProblem("stage %q completed 0 %s", s.Name, s.Unit)
		}
	}
	if all.Stalls > 0 {
		c.addProblem("publishers stalled %d times: their in-flight messages were not confirmed within %v", all.Stalls, stallAfter)
	}
	if all.Refused > 0 {
		c.addProblem("the broker rejected %d messages", all.Refused)
	}
	for _, e := range sortedErrors(r.Errors) {
		c.addProblem("%d x %s", e.Count, e.Text)
	}
	if c.brokerExited {
		c.addProblem(ProcessEnded)
	}
}
