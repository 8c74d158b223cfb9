package connector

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
)

func init() {
	kinds[config.KindProgram] = kind{
		newDriver:   func(c *connector) driver { return &programDriver{c: c} },
		showAddress: showWholeAddress,
	}
}

// programDriver is the driver of an exec connector.
type programDriver struct {
	c *connector
}

func (d *programDriver) newOpener(ps *partitionSender) sinkOpener {
	return openerFunc(func(ctx context.Context) (sink, error) { return d.c.openProgram(ctx, ps) })
}

func (d *programDriver) try(ctx context.Context) (string, error) { return d.c.tryProgram(ctx) }

// programSink starts a program and writes one line of JSON per message to its standard input. The
// program responds to each message, in order, with one line: "ok", or "no" followed by the reason
// for rejecting the message permanently. If the program exits, unacknowledged messages are resent
// to its next instance.
type programSink struct {
	w        *partitionSender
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

func (c *connector) openProgram(_ context.Context, w *partitionSender) (sink, error) {
	stdin, in, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer stdin.Close()
	p := &programSink{w: w, cmd: exec.Command(c.o.Program()), in: in, sent: make(chan uint16, maxWindow), over: make(chan struct{})}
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

func (c *connector) tryProgram(context.Context) (string, error) {
	_, err := exec.LookPath(c.o.Program())
	return "the program is executable; message delivery was not tested", err
}

func (p *programSink) window() int            { return maxWindow }
func (p *programSink) ended() <-chan struct{} { return p.over }
func (p *programSink) err() error             { return p.closeErr }

// close closes the program's standard input, and kills the program and its children if they have
// not exited after one second.
func (p *programSink) close() {
	_ = p.in.Close() // fails if the program has already exited
	// Closing the output ends the method read, which then terminates the program.
	kill := time.AfterFunc(time.Second, func() { _ = p.out.Close() })
	p.running.Wait()
	kill.Stop()
}

// send implements sink.
func (p *programSink) send(ctx context.Context, list []*outgoingMessage) error {
	defer context.AfterFunc(ctx, func() { _ = p.in.Close() })() // interrupts a blocked write
	var buf []byte
	for i, m := range list {
		buf = p.w.appendJSONLine(buf, m)
		p.sent <- m.at
		if len(buf) < writeSize && i < len(list)-1 {
			continue
		}
		for piece := range slices.Chunk(buf, writeSize/4) {
			if _, err := p.in.Write(piece); err != nil {
				return p.explainWriteError(ctx, err)
			}
			p.written.Add(int64(len(piece)))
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

func (p *programSink) meter() trafficFunc {
	return func() (int64, int64) { return p.written.Load(), 0 }
}

// read reads the program's responses and reports them to the sender in batches, until the program
// exits or an error occurs.
func (p *programSink) read(r *bufio.Reader) {
	defer close(p.over)
	var list []sendResult
	for {
		line, err := r.ReadString('\n')
		if err == nil {
			list, err = p.parseResponse(list, strings.TrimSpace(line))
		}
		if err != nil || r.Buffered() == 0 {
			p.w.handleResults(list, nil)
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
func (p *programSink) parseResponse(list []sendResult, line string) ([]sendResult, error) {
	verdict, why, _ := strings.Cut(line, " ")
	if verdict != "ok" && verdict != "no" {
		return list, fmt.Errorf("invalid response %.100q from the program: the line must start with 'ok' or 'no'", line)
	}
	select {
	case at := <-p.sent:
		if verdict == "no" {
			return append(list, sendResult{at: at, err: errors.New(why)}), nil
		}
		return append(list, sendResult{at: at}), nil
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
