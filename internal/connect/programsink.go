package connect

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

	"github.com/millrace-mq/millrace/mqtt"
)

// programSink gives messages to a program that it starts: a line of JSON for each on its standard
// input. The program answers each with a line, in their order: ok, or no and why it never takes
// that one. What has no answer when it ends is given to the next one.
type programSink struct {
	w    *partitionSender
	cmd  *exec.Cmd
	in   *os.File
	sent chan uint16 // messages without an answer, the oldest first
	last stderrTail
	buf  bytes.Buffer // of send
	over chan struct{}
	why  error // set before over is closed

	running sync.WaitGroup
}

// programLine is what a program gets of a message.
type programLine struct {
	ID         string    `json:"id"` // the same when it comes again
	Topic      string    `json:"topic"`
	Time       time.Time `json:"time"` // at which it was published
	Retain     bool      `json:"retain,omitempty"`
	Payload    *string   `json:"payload,omitempty"`        // if it is text
	Bytes      []byte    `json:"payload_base64,omitempty"` // if not
	Properties []string  `json:"properties,omitempty"`     // name and value by turns
}

func (c *connector) openProgram(w *partitionSender) (sink, error) {
	stdin, in, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer stdin.Close()
	p := &programSink{w: w, cmd: exec.Command(c.o.Program()), in: in, sent: make(chan uint16, maxWindow), over: make(chan struct{})}
	// settings of the node may be in its environment, and secrets among them
	p.cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + os.Getenv("HOME")}
	p.cmd.Stdin, p.cmd.Stderr = stdin, &p.last
	out, err := p.cmd.StdoutPipe()
	if err == nil {
		err = p.cmd.Start()
	}
	if err != nil {
		return nil, errors.Join(err, in.Close())
	}
	p.running.Go(func() { p.read(bufio.NewReader(out)) }) // ends when the program does
	return p, nil
}

func (p *programSink) window() int            { return maxWindow }
func (p *programSink) ended() <-chan struct{} { return p.over }
func (p *programSink) err() error             { return p.why }

// close lets the program end by itself, for a second.
func (p *programSink) close() {
	_ = p.in.Close() // it may have ended
	kill := time.AfterFunc(time.Second, func() { _ = p.cmd.Process.Kill() })
	p.running.Wait()
	kill.Stop()
}

// send implements sink.
func (p *programSink) send(list []*outgoingMessage) error {
	p.buf.Reset()
	lines := json.NewEncoder(&p.buf)
	for _, m := range list {
		l := programLine{ID: p.w.idOf(m), Topic: string(m.topic), Time: p.w.c.set.o.Queues.Clock().Date(m.time), Retain: m.retain}
		if text := string(m.payload); utf8.ValidString(text) {
			l.Payload = &text
		} else {
			l.Bytes = m.payload
		}
		var props mqtt.Properties
		if err := props.DecodeForward(m.props); err != nil {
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

// read takes the answers, all that have come at once together.
func (p *programSink) read(r *bufio.Reader) {
	defer close(p.over)
	var list []sendResult
	for {
		line, err := r.ReadString('\n')
		if err == nil {
			list, err = p.take(list, strings.TrimSpace(line))
		}
		if err != nil || r.Buffered() == 0 {
			err = errors.Join(err, p.w.answered(list, nil))
			list = list[:0]
		}
		if err != nil {
			_ = p.cmd.Process.Kill() // it may have ended
			p.why = fmt.Errorf("the program ended: %w: %s", errors.Join(p.cmd.Wait(), err), p.last.String())
			return
		}
	}
}

// take adds what a line says of a message.
func (p *programSink) take(list []sendResult, line string) ([]sendResult, error) {
	verdict, why, _ := strings.Cut(line, " ")
	if verdict != "ok" && verdict != "no" {
		return list, fmt.Errorf("it said %.100q, which is neither ok nor no", line)
	}
	select {
	case at := <-p.sent:
		if verdict == "no" {
			return append(list, sendResult{at, errors.New(why)}), nil
		}
		return append(list, sendResult{at: at}), nil
	default:
		return list, fmt.Errorf("it said %q without having got a message", line)
	}
}

// stderrTail keeps the end of what a program says on standard error.
type stderrTail struct {
	mu   sync.Mutex
	text []byte // guarded by mu
}

func (l *stderrTail) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.text = append(l.text, b...)
	l.text = l.text[max(0, len(l.text)-300):]
	return len(b), nil
}

func (l *stderrTail) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.TrimSpace(string(l.text))
}
