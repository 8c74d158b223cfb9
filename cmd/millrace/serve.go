package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"os/signal"
	"runtime/debug"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/logging"
	"github.com/millrace-mq/millrace/internal/memory"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/vfs"
)

func serveCommand() *cobra.Command {
	var s configFlags
	c := &cobra.Command{
		Use:        "serve",
		SuggestFor: []string{"start", "run", "server", "broker"},
		Short:      "Run the broker",
		Long: `Run the broker until it is interrupted. Without a file and flags it listens on port 1883 for clients
and on 127.0.0.1:18083 for operators (/livez, /readyz, /metrics).

The first SIGINT or SIGTERM lets clients take what is being sent to them and tells them to go, for
node.drain_timeout at most; another one, half a second later or more, ends the process at once. SIGHUP reads
certificates, limits and the log level again, and says which other settings have changed and need a restart.`,
		Example: `  millrace serve
  millrace serve --ws :8083
  millrace serve -c /etc/millrace/millrace.yaml
  millrace serve --mqtt 127.0.0.1:1884 --admin off --set limits.max_connections=1000`,
		Args: takes(0, 0),
		RunE: func(c *cobra.Command, _ []string) error {
			signals := make(chan os.Signal, 2)
			signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
			defer signal.Stop(signals)
			signal.Ignore(syscall.SIGPIPE) // whoever reads the log may go; the clients stay
			return serve(c.Context(), s.load, c.ErrOrStderr(), signals)
		},
	}
	s.flags(c.Flags())
	c.Version = versionText()
	// without -v, by which others mean a log that says more
	c.Flags().Bool("version", false, "show the version")
	foreignFlagHints{
		"-d": "it runs in the foreground; what starts services puts it behind", "-p": "write --mqtt :PORT", "-v": "write --set log.level=debug",
	}.answer(c)
	return c
}

// errAgain ends a drain that somebody lost patience with.
var errAgain = errors.New("stopped before every client was told")

// serve runs a node until a signal arrives or ctx ends. load gives its settings, at the start and
// when they are reloaded.
func serve(ctx context.Context, load func() (*config.Config, error), errs io.Writer, signals <-chan os.Signal) error {
	conf, err := load()
	if err != nil {
		return err
	}
	node.Version = versionText()
	logs, err := logging.New(errs, conf.Log.Level, conf.Log.Format)
	if err != nil {
		return err
	}
	defer logs.Flush(logging.FlushTime)
	log := logs.Logger()
	slog.SetDefault(log)
	if err := os.MkdirAll(conf.Node.DataDir, 0o700); err != nil {
		return fmt.Errorf("node.data_dir: %w", err)
	}
	ended := make(chan struct{})
	defer close(ended)
	signals = distinct(signals, ended)
	node, err := launch(ctx, conf, load, log, signals)
	if errors.Is(err, errInterrupted) {
		log.Info("stopped before it was ready")
		return nil
	}
	if errors.Is(err, syscall.EADDRINUSE) || errors.Is(err, vfs.ErrLocked) {
		return fmt.Errorf("%w\nStop what has them, or start with others: --mqtt, --admin, --data", err)
	}
	if err != nil {
		return err
	}
	if conf.Log.Format == "text" {
		logs.Print(summary(conf, node))
	} else {
		log.Info("who may connect", "clients", node.Admits())
	}
	log.Info("ready", "version", versionText(), "node", conf.Node.Name)
	go memory.ReleaseAtRest(ended) // ends with serve
	if wait(ctx, node, signals); node.Err() != nil {
		log.Error("stopped by the disk", "error", node.Err())
		return node.Err()
	}
	log.Info("stopping", "drain_timeout", conf.Node.DrainTimeout.String())
	limit, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), conf.Node.DrainTimeout, context.DeadlineExceeded)
	defer cancel()
	stopped := make(chan error, 1)
	go func() { stopped <- node.Stop(limit) }() // ends when the node has, or with the process
	for waits := true; waits; {
		select {
		case err = <-stopped:
			waits = false
		case sig := <-signals:
			if sig != syscall.SIGHUP {
				return errAgain
			}
		}
	}
	if errors.Is(err, context.DeadlineExceeded) {
		log.Warn("clients were still connected", "drain_timeout", conf.Node.DrainTimeout.String())
		err = nil
	}
	log.Info("stopped")
	return err
}

// sameStop is the time from the first request to stop on within which others are the same one:
// supervisors and terminals signal a whole group, and whoever started the process passes on what it
// gets. Tests want less.
var sameStop = 500 * time.Millisecond

// distinct gives signals without those that repeat a request to stop, until ended is closed.
func distinct(signals <-chan os.Signal, ended <-chan struct{}) <-chan os.Signal {
	out, span := make(chan os.Signal, 2), sameStop
	go func() { // ends with ended
		var first time.Time
		for {
			select {
			case <-ended:
				return
			case sig := <-signals:
				if stop := sig != syscall.SIGHUP; stop && first.IsZero() {
					first = time.Now()
				} else if stop && time.Since(first) < span {
					continue
				}
				select {
				case out <- sig:
				case <-ended:
					return
				}
			}
		}
	}()
	return out
}

// errInterrupted ends a start: a signal came.
var errInterrupted = errors.New("interrupted")

// giveUp is how long an interrupted start may take to close its files. Without that the disk has
// what a crash would leave: nothing is lost. Tests want less.
var giveUp = 3 * time.Second

// launch starts a node, or gives errInterrupted when a signal says that it is not wanted any more.
func launch(ctx context.Context, conf *config.Config, load func() (*config.Config, error), log *slog.Logger, signals <-chan os.Signal) (*millrace.Node, error) {
	type outcome struct {
		node *millrace.Node
		err  error
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	started := make(chan outcome, 1)
	go func() { // ends when the start has, or with the process
		if limit := memory.Limit(int64(conf.Node.MemoryLimit)); limit > 0 {
			debug.SetMemoryLimit(limit)
		}
		node, err := millrace.Start(ctx, conf, log, millrace.WithSettings(load))
		started <- outcome{node, err}
	}()
	for waits := true; waits; {
		select {
		case o := <-started:
			return o.node, o.err
		case sig := <-signals:
			waits = sig == syscall.SIGHUP // certificates are read last anyway
		}
	}
	log.Info("stopping", "at", "start")
	cancel(errInterrupted)
	select {
	case o := <-started:
		if o.err == nil { // it was ready just then
			return nil, errors.Join(errInterrupted, o.node.Stop(ctx))
		}
	case <-signals:
	case <-time.After(giveUp):
	}
	return nil, errInterrupted
}

// wait returns when the node is to stop. Until then it reloads on SIGHUP.
func wait(ctx context.Context, node *millrace.Node, signals <-chan os.Signal) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-node.Failed():
			return
		case sig := <-signals:
			if sig != syscall.SIGHUP {
				return
			}
			_ = node.ReloadFiles() // the log has it
		}
	}
}

// summary says where everything is, for whoever started the node in a terminal.
func summary(conf *config.Config, node *millrace.Node) string {
	var text strings.Builder
	fmt.Fprintf(&text, "millrace %s\n", versionText())
	t := tabwriter.NewWriter(&text, 0, 0, 2, ' ', 0)
	row := func(cells ...string) {
		fmt.Fprintln(t, strings.TrimRight("  "+strings.Join(cells, "\t"), "\t"))
	}
	for _, name := range conf.ListenerNames() {
		l := conf.Listeners[name]
		where := "?"
		if a := node.Addr(name); a != nil {
			where = a.String()
		}
		row("listener", name, string(l.Type), where+l.Path, notes(&l))
	}
	if a := node.AdminAddr(); a != nil {
		paths := "/livez /readyz /metrics"
		if conf.Admin.Pprof {
			paths += " /debug/pprof/"
		}
		row("admin", "", "http", a.String(), paths)
	}
	row("clients", "", "", node.Admits())
	row("data", "", "", conf.Node.DataDir)
	row("node", conf.Node.Name, "", "", fmt.Sprintf("packets up to %s, sessions kept %s", conf.Limits.MaxPacketSize, lasting(conf.Limits.MaxSessionExpiry)))
	_ = t.Flush() // a Builder takes everything
	return text.String()
}

// notes says what is special about a listener.
func notes(l *config.Listener) string {
	var all []string
	if l.TLS.ClientAuth != config.ClientAuthNone {
		all = append(all, "client certificates: "+string(l.TLS.ClientAuth))
	}
	if l.ProxyProtocol {
		all = append(all, "PROXY protocol")
	}
	return strings.Join(all, ", ")
}

func lasting(d time.Duration) string {
	if d == 0 {
		return "for ever"
	}
	return "up to " + config.FormatDuration(d)
}
