package connector

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/mqtt"
)

// programSink starts a program and writes one line of JSON per message to its standard input. The
// program responds to each message, in order, with one line: "ok", or "no" followed by the reason
// for rejecting the message permanently. If the program exits, unacknowledged messages are resent
// to its next instance.
type programSink struct {
	w        *partitionSender
	cmd      *exec.Cmd
	in       *os.File
	sent     chan uint16 // ring indexes of unacknowledged messages, oldest first
	last     stderrTail
	buf      bytes.Buffer // scratch space for send
	over     chan struct{}
	closeErr error // why the program ended; set before over is closed

	running sync.WaitGroup
}

// programLine is the JSON form of a message that is passed to a program.
type programLine struct {
	ID      string    `json:"id"` // unchanged on redelivery
	Topic   string    `json:"topic"`
	Time    time.Time `json:"time"` // when the message was published
	Retain  bool      `json:"retain,omitempty"`
	Payload *string   `json:"payload,omitempty"`        // set if the payload is valid UTF-8
	Bytes   []byte    `json:"payload_base64,omitempty"` // set if the payload is not valid UTF-8
	// User properties as alternating names and values.
	Properties []string `json:"properties,omitempty"`
}

func (c *connector) openProgram(w *partitionSender) (sink, error) {
	stdin, in, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer stdin.Close()
	p := &programSink{w: w, cmd: exec.Command(c.o.Program()), in: in, sent: make(chan uint16, maxWindow), over: make(chan struct{})}
	// Pass a minimal environment, because the node's environment may contain secrets.
	p.cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + os.Getenv("HOME")}
	p.cmd.Stdin, p.cmd.Stderr = stdin, &p.last
	out, err := p.cmd.StdoutPipe()
	if err == nil {
		err = p.cmd.Start()
	}
	if err != nil {
		return nil, errors.Join(err, in.Close())
	}
	p.running.Go(func() { p.read(bufio.NewReader(out)) }) // exits when the program exits
	return p, nil
}

func (p *programSink) window() int            { return maxWindow }
func (p *programSink) ended() <-chan struct{} { return p.over }
func (p *programSink) err() error             { return p.closeErr }

// close closes the program's standard input, and kills the program if it has not exited after one
// second.
func (p *programSink) close() {
	_ = p.in.Close() // the program may already have exited
	kill := time.AfterFunc(time.Second, func() { _ = p.cmd.Process.Kill() })
	p.running.Wait()
	kill.Stop()
}

// send implements sink.
func (p *programSink) send(list []*outgoingMessage) error {
	p.buf.Reset()
	lines := json.NewEncoder(&p.buf)
	for _, m := range list {
		l := programLine{ID: p.w.messageID(m), Topic: string(m.topic), Time: p.w.c.set.o.Queues.Clock().Date(m.time), Retain: m.retain}
		if text := string(m.payload); utf8.ValidString(text) {
			l.Payload = &text
		} else {
			l.Bytes = m.payload
		}
		var props mqtt.Properties
		if err := props.DecodeForward(message.AppendWithoutPath(nil, m.props)); err != nil {
			return err
		}
		for key, value := range props.User.All() {
			l.Properties = append(l.Properties, string(key), string(value))
		}
		if err := lines.Encode(&l); err != nil {
			return err
		}
		p.sent <- m.at
	}
	_ = p.in.SetWriteDeadline(time.Now().Add(p.w.c.o.Timeout))
	_, err := p.in.Write(p.buf.Bytes())
	return err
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
			err = errors.Join(err, p.w.handleResults(list, nil))
			list = list[:0]
		}
		if err != nil {
			_ = p.cmd.Process.Kill() // the program may already have exited
			p.closeErr = fmt.Errorf("the program exited: %w; stderr: %s", errors.Join(p.cmd.Wait(), err), p.last.String())
			return
		}
	}
}

// parseResponse parses a response line and appends the result for the oldest unacknowledged message
// to list.
func (p *programSink) parseResponse(list []sendResult, line string) ([]sendResult, error) {
	verdict, why, _ := strings.Cut(line, " ")
	if verdict != "ok" && verdict != "no" {
		return list, fmt.Errorf("invalid response %.100q from the program: the line must start with ok or no", line)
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
