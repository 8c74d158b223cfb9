// Package program is the kind of connector that sends messages to a local program.
package program

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/connector/progress"
)

func init() {
	driver.Register(config.KindProgram, driver.Kind{
		New:             func(c *driver.Instance) driver.Driver { return &connector{c} },
		ShowAddress:     driver.ShowWholeAddress,
		HangsOnMessages: true,
	})
}

// connector is the driver.Driver of an exec connector.
type connector struct{ *driver.Instance }

// NewOpener implements driver.Driver.
func (c *connector) NewOpener(w driver.Sender) driver.Opener {
	return driver.OpenerFunc(func(context.Context) (driver.Sink, error) { return c.start(w) })
}

// programSink starts a program and writes one line of JSON per message to its standard input. The
// program responds to each message, in order, with one line: "ok", or "no" followed by the reason
// for rejecting the message permanently. If the program exits, unacknowledged messages are resent
// to its next instance.
type programSink struct {
	w        driver.Sender
	cmd      *exec.Cmd
	in       *os.File
	out      io.Closer
	sent     chan uint16 // ring indexes of unacknowledged messages, oldest first
	last     stderrTail
	written  atomic.Int64 // bytes written to the program
	over     chan struct{}
	closeErr error // why the program ended; set before over is closed

	running sync.WaitGroup
}

func (c *connector) start(w driver.Sender) (driver.Sink, error) {
	stdin, in, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer stdin.Close()
	p := &programSink{w: w, cmd: exec.Command(c.Settings.Program()), in: in, sent: make(chan uint16, driver.MaxWindow), over: make(chan struct{})}
	// Pass a minimal environment, because the node's environment may contain secrets.
	p.cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + os.Getenv("HOME")}
	p.cmd.Stdin, p.cmd.Stderr = stdin, &p.last
	p.cmd.WaitDelay = time.Second // a daemon that the program has started may keep its output open
	useProcessGroup(p.cmd)
	out, err := p.cmd.StdoutPipe()
	if p.out = out; err == nil {
		err = p.cmd.Start()
	}
	if err != nil {
		return nil, errors.Join(err, in.Close())
	}
	p.running.Go(func() { p.read(bufio.NewReader(out)) }) // exits when the program exits
	return p, nil
}

// Try implements driver.Driver.
func (c *connector) Try(context.Context) (string, error) {
	_, err := exec.LookPath(c.Settings.Program())
	return "the program is executable; message delivery was not tested", err
}

func (p *programSink) Window() int            { return driver.MaxWindow }
func (p *programSink) Ended() <-chan struct{} { return p.over }
func (p *programSink) Err() error             { return p.closeErr }

// Close closes the program's standard input, and kills the program and its children if they have
// not exited after one second.
func (p *programSink) Close() {
	_ = p.in.Close() // fails if the program has already exited
	// Closing the output ends the method read, which then terminates the program.
	kill := time.AfterFunc(time.Second, func() { _ = p.out.Close() })
	p.running.Wait()
	kill.Stop()
}

// Send implements driver.Sink.
func (p *programSink) Send(ctx context.Context, list []*driver.Outgoing) error {
	defer context.AfterFunc(ctx, func() { _ = p.in.Close() })() // interrupts a blocked write
	var buf []byte
	for i, m := range list {
		buf = p.w.AppendJSONLine(buf, m)
		p.sent <- m.Index
		if len(buf) < progress.WriteSize && i < len(list)-1 {
			continue
		}
		for piece := range slices.Chunk(buf, progress.WriteSize/4) {
			if _, err := p.in.Write(piece); err != nil {
				return p.explainWriteError(ctx, err)
			}
			// The pipe takes small writes even if the program hangs.
			if len(buf) >= progress.WriteSize {
				p.written.Add(int64(len(piece)))
			}
		}
		buf = buf[:0]
	}
	return nil
}

// explainWriteError returns the reason why the program exited, or err if it is still running.
func (p *programSink) explainWriteError(ctx context.Context, err error) error {
	select {
	case <-p.over:
		return p.closeErr
	case <-ctx.Done():
	case <-time.After(time.Second):
	}
	return err
}

func (p *programSink) Meter() progress.TrafficFunc {
	return func() (int64, int64) { return p.written.Load(), 0 }
}

// read reads the program's responses and reports them to the sender in batches, until the program
// exits or an error occurs.
func (p *programSink) read(r *bufio.Reader) {
	defer close(p.over)
	var list []driver.SendResult
	for {
		line, err := r.ReadString('\n')
		if err == nil {
			list, err = p.parseResponse(list, strings.TrimSpace(line))
		}
		if err != nil || r.Buffered() == 0 {
			p.w.Report(list, nil)
			list = list[:0]
		}
		if err != nil {
			p.closeErr = p.terminate(err)
			return
		}
	}
}

// terminate ends the program after reading its output failed with readErr. The result explains the
// failure, and includes the end of the program's standard error.
func (p *programSink) terminate(readErr error) error {
	killProgram(p.cmd)
	_ = p.cmd.Wait() // ProcessState has the exit status
	err := readErr
	if errors.Is(readErr, io.EOF) {
		err = fmt.Errorf("the program exited: %v", p.cmd.ProcessState)
	}
	if stderr := p.last.String(); stderr != "" {
		return fmt.Errorf("%w; stderr: %s", err, stderr)
	}
	return err
}

// parseResponse parses a response line and appends the result for the oldest unacknowledged message
// to list.
func (p *programSink) parseResponse(list []driver.SendResult, line string) ([]driver.SendResult, error) {
	verdict, why, _ := strings.Cut(line, " ")
	if verdict != "ok" && verdict != "no" {
		return list, fmt.Errorf("invalid response %.100q from the program: the line must start with 'ok' or 'no'", line)
	}
	select {
	case at := <-p.sent:
		if verdict == "no" {
			return append(list, driver.SendResult{Index: at, Err: errors.New(why)}), nil
		}
		return append(list, driver.SendResult{Index: at}), nil
	default:
		return list, fmt.Errorf("unexpected response %q from the program: no message is awaiting a response", line)
	}
}

// stderrTail keeps the last 300 bytes that a program wrote to standard error.
type stderrTail struct {
	mu   sync.Mutex
	text []byte // guarded by mu
}

func (t *stderrTail) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.text = append(t.text, b...)
	t.text = t.text[max(0, len(t.text)-300):]
	return len(b), nil
}

func (t *stderrTail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return strings.TrimSpace(string(t.text))
}
