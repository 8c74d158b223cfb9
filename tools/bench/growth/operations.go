package main

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
)

//go:embed operations.txt
var operations string

// readOperations returns the lines of operations.txt to measure, and the names that it omits.
func readOperations() (lines, omitted []string) {
	for line := range strings.SplitSeq(operations, "\n") {
		if rest, ok := strings.CutPrefix(line, "omit "); ok {
			names, _, _ := strings.Cut(rest, ": ")
			omitted = append(omitted, strings.Split(names, ", ")...)
		} else if line != "" && line[0] != '#' {
			lines = append(lines, line)
		}
	}
	return lines, omitted
}

// cost describes one run of a line.
type cost struct {
	cpu   time.Duration // of all nodes and commands
	bytes int           // of the responses and the output
	err   error
}

// measure returns the cheapest of a few runs of a line, because background work only adds cost.
func (s *site) measure(ctx context.Context, line string) (best cost) {
	const minRuns, maxRuns, period = 3, 20, 100 * time.Millisecond
	for run, began := 0, time.Now(); run < minRuns || run < maxRuns && time.Since(began) < period; run++ {
		s.runs++
		c, before := cost{}, bench.UsageOf(s.pids).CPU
		for step := range strings.SplitSeq(strings.NewReplacer("$N", strconv.Itoa(s.runs), "$DIR", s.dir).Replace(line), " ; ") {
			step, mayFail := strings.CutPrefix(step, "? ")
			if err := s.runStep(ctx, step, &c); err != nil && !mayFail {
				return cost{err: err}
			}
		}
		if c.cpu += bench.UsageOf(s.pids).CPU - before; run == 0 || c.cpu < best.cpu {
			best = c
		}
	}
	return best
}

// Write counts the bytes of a result.
func (c *cost) Write(b []byte) (int, error) {
	c.bytes += len(b)
	return len(b), nil
}

// runStep adds the size of the step's result to c, and the CPU time of a command.
func (s *site) runStep(ctx context.Context, step string, c *cost) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	kind, rest, _ := strings.Cut(step, " ")
	first, second, _ := strings.Cut(rest, " ")
	switch kind {
	case "millrace":
		return s.command(ctx, strings.Fields(rest), c)
	case "session":
		return s.leaveSession(ctx, first, second)
	case "go":
		return s.callGo(ctx, rest, c)
	}
	return s.request(ctx, kind, first, strings.ReplaceAll(second, `\n`, "\n"), c)
}

func (s *site) request(ctx context.Context, method, path, body string, result io.Writer) error {
	request, err := http.NewRequestWithContext(ctx, method, "http://"+s.Nodes[0].Admin+"/api/v1/"+path, strings.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Authorization", "Bearer "+adminToken)
	if request.Header.Set("Content-Type", "application/json"); strings.HasPrefix(path, "user-import") {
		request.Header.Set("Content-Type", "text/csv")
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	if response.StatusCode >= http.StatusBadRequest {
		problem, _ := io.ReadAll(response.Body) // the status is the main part
		return fmt.Errorf("%s %s: %s: %s", method, path, response.Status, strings.TrimSpace(string(problem)))
	}
	_, err = io.Copy(result, response.Body)
	return err
}

func (s *site) command(ctx context.Context, args []string, c *cost) error {
	var problem strings.Builder
	cmd := exec.CommandContext(ctx, s.Nodes[0].Program, args...)
	cmd.Env = append(os.Environ(), "MILLRACE_ADMIN_URL="+s.Nodes[0].Admin, "MILLRACE_ADMIN_TOKEN="+adminToken, "MILLRACE_BROKER="+s.Nodes[0].Addr)
	cmd.Stdout, cmd.Stderr = c, &problem
	err := cmd.Run()
	if state := cmd.ProcessState; state != nil {
		c.cpu += state.UserTime() + state.SystemTime()
	}
	if err != nil {
		return fmt.Errorf("%w: %s", err, strings.TrimSpace(problem.String()))
	}
	return nil
}

// leaveSession stores a session with one subscription, and publishes the given messages from it.
func (s *site) leaveSession(ctx context.Context, id, filter string, messages ...*mqtt.Publish) error {
	c, err := s.Dial(ctx, 0, client.Options{ClientID: id, Version: mqtt.V311})
	if err != nil {
		return err
	}
	err = c.SubscribeTo(ctx, 1, filter)
	for _, m := range messages {
		err = errors.Join(err, c.Publish(ctx, m))
	}
	return errors.Join(err, c.Disconnect(new(mqtt.Disconnect)))
}

func (s *site) callGo(ctx context.Context, method string, result io.Writer) (err error) {
	switch n := s.embedded; method {
	case "AccessSummary":
		_, err = io.WriteString(result, n.AccessSummary())
	case "Backup":
		err = n.Backup(ctx, result, true)
	case "Config":
		n.Config()
	case "InProcessConn":
		var c io.Closer
		if c, err = n.InProcessConn(); err == nil {
			err = c.Close()
		}
	case "Publish":
		err = n.Publish(ctx, millrace.Message{Topic: "other", QoS: 1})
	case "Reload":
		err = n.Reload(s.embeddedConfig)
	case "ReloadCertificates":
		_, err = n.ReloadCertificates()
	case "ReloadFiles":
		err = n.ReloadFiles()
	case "Subscribe":
		var subscription *millrace.Subscription
		if subscription, err = n.Subscribe(ctx, "data/d-1", 1, func(millrace.Message) error { return nil }); err == nil {
			subscription.Close()
		}
	default:
		err = fmt.Errorf("unknown method %s", method)
	}
	return err
}
