package clients

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// output captures a bounded amount of a process's standard error.
type output struct {
	sync.Mutex
	bytes.Buffer
}

func (o *output) Write(p []byte) (int, error) {
	o.Lock()
	defer o.Unlock()
	if o.Len() < 1<<16 {
		o.Buffer.Write(p)
	}
	return len(p), nil
}

// once runs a command to completion with the given input and returns its output.
func once(input string, command ...string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), testTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, command[0], command[1:]...)
	cmd.Stdin = strings.NewReader(input)
	out, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%.300s: %w: %.2000s", strings.Join(command, " "), err, out)
	}
	return string(out), nil
}

// follow starts a command and calls hear for each line of its output. The process is killed when
// the test ends; the receiver's stop function ends it earlier, gracefully or by killing it.
func follow(t *testing.T, r *receiver, end func(*exec.Cmd, io.Closer), hear func(line string), command ...string) {
	t.Helper()
	cmd := exec.Command(command[0], command[1:]...)
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	var errs output
	cmd.Stderr = &errs
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	r.signal = func(s syscall.Signal) { cmd.Process.Signal(s) }
	ended := make(chan struct{})
	var stopping bool
	go func() { // ends with the process's output
		defer close(ended)
		lines := bufio.NewScanner(out)
		lines.Buffer(nil, 1<<22)
		for lines.Scan() {
			hear(lines.Text())
		}
		err := cmd.Wait()
		r.mu.Lock()
		defer r.mu.Unlock()
		if !stopping {
			r.mu.failed = fmt.Errorf("%.300s ended: %w: %.2000s", strings.Join(command, " "), err, errs.String())
		}
	}()
	r.stop = func(kill bool) {
		r.mu.Lock()
		stopping = true
		r.mu.Unlock()
		if kill {
			cmd.Process.Kill()
		} else {
			end(cmd, in)
		}
		select {
		case <-ended:
		case <-time.After(testTimeout):
			t.Errorf("%s does not end", command[0])
		}
	}
	t.Cleanup(func() {
		r.mu.Lock()
		stopping = true
		r.mu.Unlock()
		cmd.Process.Kill()
		<-ended
	})
}

// interrupt sends SIGINT, which makes the command-line clients disconnect.
func interrupt(cmd *exec.Cmd, _ io.Closer) { cmd.Process.Signal(syscall.SIGINT) }

// mosquitto drives mosquitto_pub and mosquitto_sub.
type mosquitto struct{}

func (mosquitto) ready(t *testing.T) {
	need.Program(t, "mosquitto_pub")
	need.Program(t, "mosquitto_sub")
}

func (mosquitto) speaks(byte) bool { return true }

func (mosquitto) args(j job) []string {
	host, port := port(j.node.TCP)
	args := []string{"-h", host, "-p", port, "-i", j.id, "-V", map[byte]string{wire.V311: "mqttv311", wire.V5: "mqttv5"}[j.version]}
	if w := j.will; w != nil {
		args = append(args, "--will-topic", w.topic, "--will-payload", w.payload, "--will-qos", strconv.Itoa(w.qos))
		if w.retain == 1 {
			args = append(args, "--will-retain")
		}
	}
	return args
}

func (mos mosquitto) publish(t *testing.T, j job, all []message) error {
	for _, m := range all {
		args := append([]string{"mosquitto_pub"}, mos.args(j)...)
		// With -s, the payload is read verbatim from stdin.
		args = append(args, "-t", m.topic, "-q", strconv.Itoa(m.qos), "-s")
		if m.payload == "" {
			args[len(args)-1] = "-n"
		}
		if m.retain == 1 {
			args = append(args, "-r")
		}
		if _, err := once(m.payload, args...); err != nil {
			return err
		}
	}
	return nil
}

func (mos mosquitto) subscribe(t *testing.T, j job) *receiver {
	r := &receiver{name: "mosquitto"}
	args := append([]string{"mosquitto_sub"}, mos.args(j)...)
	args = append(args, "-t", j.filter, "-q", strconv.Itoa(j.qos), "-F", "%q %r %x. %t")
	if j.keep {
		args = append(args, "-c")
	}
	follow(t, r, interrupt, func(line string) {
		f := strings.SplitN(line, " ", 4)
		if len(f) < 4 {
			return
		}
		qos, _ := strconv.Atoi(f[0])
		retain, _ := strconv.Atoi(f[1])
		r.add(message{payload: unhex(strings.TrimSuffix(f[2], ".")), qos: qos, retain: retain, topic: f[3]})
	}, args...)
	return r
}

// pahoC drives one of the two pairs of Paho C command-line clients. They report neither the QoS nor
// the RETAIN flag of a message, and always use a clean session.
type pahoC struct{ prefix string }

func (c pahoC) ready(t *testing.T) {
	need.Program(t, c.prefix+"_pub")
	need.Program(t, c.prefix+"_sub")
}
func (pahoC) speaks(byte) bool { return true }

func (c pahoC) args(j job, command string) []string {
	args := []string{c.prefix + command, "-c", "tcp://" + j.node.TCP, "-i", j.id, "-V", map[byte]string{wire.V311: "311", wire.V5: "5"}[j.version]}
	if w := j.will; w != nil {
		args = append(args, "--will-topic", w.topic, "--will-payload", w.payload, "--will-qos", strconv.Itoa(w.qos))
		if w.retain == 1 {
			args = append(args, "--will-retain")
		}
	}
	return args
}

func (c pahoC) publish(t *testing.T, j job, all []message) error {
	for _, m := range all {
		args := append(c.args(j, "_pub"), "-t", m.topic, "-q", strconv.Itoa(m.qos))
		if m.retain == 1 {
			args = append(args, "-r")
		}
		if m.payload == "" {
			args = append(args, "-n")
		} else {
			f, err := os.CreateTemp(t.TempDir(), "payload")
			if err != nil {
				return err
			}
			f.WriteString(m.payload)
			f.Close()
			args = append(args, "-f", f.Name())
		}
		if _, err := once("", args...); err != nil {
			return err
		}
	}
	return nil
}

func (c pahoC) subscribe(t *testing.T, j job) *receiver {
	r := &receiver{name: c.prefix}
	args := append(c.args(j, "_sub"), "-t", j.filter, "-q", strconv.Itoa(j.qos), "--delimiter", "\n")
	follow(t, r, interrupt, func(line string) {
		for _, news := range []string{"URL is ", "Connecting", "Subscribing to topic "} {
			if strings.HasPrefix(line, news) { // a status line, not a message
				return
			}
		}
		// For a filter with wildcards, the client prints the topic before the payload.
		if _, payload, ok := strings.Cut(line, "\t"); ok {
			line = payload
		}
		r.add(message{payload: line, qos: -1, retain: -1})
	}, args...)
	return r
}
