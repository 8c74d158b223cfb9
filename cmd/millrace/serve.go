package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"runtime/debug"
	"strconv"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/internal/node/storage"
	"github.com/millrace-mq/millrace/internal/platform/logging"
	"github.com/millrace-mq/millrace/internal/platform/memory"
	"github.com/millrace-mq/millrace/internal/platform/vfs"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

func serveCommand() *cobra.Command {
	var s configFlags
	c := &cobra.Command{
		Use:        "serve",
		SuggestFor: []string{"start", "run", "server", "broker"},
		Short:      "Run the MQTT broker",
		Long: `Run the MQTT broker in the foreground. By default, it accepts MQTT clients on port 1883 and
serves the dashboard, admin API, health checks (/livez, /readyz) and Prometheus metrics
(/metrics) on 127.0.0.1:18083.

SIGINT or SIGTERM starts a graceful shutdown: the broker finishes sending to its clients and
disconnects them, waiting up to node.drain_timeout. A second signal, at least half a second
later, stops the process immediately.

SIGHUP reloads the configuration, like "millrace reload". The node logs any changed settings
that require a restart. In a cluster, the settings that all nodes share change only with
"millrace config apply".`,
		Example: `  millrace serve
  millrace serve --ws :8083
  millrace serve -c /etc/millrace/millrace.yaml
  millrace serve --mqtt 127.0.0.1:1884 --admin off --set limits.max_connections=1000`,
		Args: argRange(0, 0),
		RunE: func(c *cobra.Command, _ []string) error {
			signals := make(chan os.Signal, 2)
			signal.Notify(signals, os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
			defer signal.Stop(signals)
			signal.Ignore(syscall.SIGPIPE) // keep serving if the log reader exits
			s.isForNode = true
			return serve(c.Context(), s.load, c.ErrOrStderr(), signals)
		},
	}
	s.addFlags(c.Flags())
	addVersionFlag(c, c.Flags())
	foreignFlagHints{
		"-d": "Millrace runs in the foreground; use a service manager such as systemd to run it as a daemon", "-p": "use --mqtt :PORT", "-v": "use --set log.level=debug",
	}.attachTo(c)
	return c
}

// errForcedShutdown is returned when a second signal cuts a graceful shutdown short.
var errForcedShutdown = errors.New("a second signal forced the node to exit before all clients were notified of the shutdown")

// serve runs a node until a stop signal arrives or ctx is canceled. It calls load for the
// configuration at startup and on each reload.
func serve(ctx context.Context, load func() (*config.Config, error), errs io.Writer, signals <-chan os.Signal) error {
	conf, err := load()
	if err != nil {
		return err
	}
	// The PostgreSQL driver fails if PGSERVICE names an unknown service. It is the only environment
	// variable that pgurl.Parse cannot override.
	_ = os.Unsetenv("PGSERVICE")
	node.Version = versionText()
	logs, err := logging.New(errs, conf.Log.Level, conf.Log.Format)
	if err != nil {
		return err
	}
	defer logs.Flush(logging.FlushTime)
	slog.SetDefault(logs.Logger())
	if err := os.MkdirAll(conf.Node.DataDir, 0o700); err != nil {
		return fmt.Errorf("node.data_dir: %w", err)
	}
	ended := make(chan struct{})
	defer close(ended)
	signals = debounceSignals(signals, ended)
	if conf.Cluster.Standby {
		return runStandby(ctx, conf, load, logs.Logger(), signals)
	}
	for {
		err = runNode(ctx, conf, load, logs, signals)
		if !errors.Is(err, errRestart) {
			return err
		}
		if conf, err = load(); err != nil { // the node may have reloaded its settings
			return err
		}
	}
}

// errRestart means that the node has stopped in order to be rebuilt from its peers.
var errRestart = errors.New("the node must be restarted")

// damagedStopTimeout is how long a node with damaged data may take to disconnect its clients. The
// timeout is short because the node cannot serve its sessions, and other nodes take over those
// sessions only after it has stopped.
const damagedStopTimeout = time.Second

// stopForRebuild stops a node that has failed because of damaged data, and reports whether the next
// start will rebuild it. It returns false if a signal arrives, or if stopping takes over a minute.
func stopForRebuild(ctx context.Context, node *millrace.Node, signals <-chan os.Signal) bool {
	ctx, cancel := context.WithTimeout(ctx, damagedStopTimeout)
	defer cancel()
	stopped := make(chan error, 1)
	go func() { stopped <- node.Stop(ctx) }() // exits when Stop returns, or with the process
	select {
	case err := <-stopped:
		return errors.Is(err, storage.ErrRebuildRequested)
	case <-signals:
	case <-time.After(time.Minute):
	}
	return false
}

// runNode starts a node and runs it until it stops.
func runNode(ctx context.Context, conf *config.Config, load func() (*config.Config, error), logs *logging.Log, signals <-chan os.Signal) error {
	log := logs.Logger()
	node, err := launch(ctx, conf, load, log, signals)
	if errors.Is(err, errInterrupted) {
		log.Info("startup interrupted")
		return nil
	}
	if errors.Is(err, syscall.EADDRINUSE) || errors.Is(err, vfs.ErrLocked) {
		return fmt.Errorf("%w\nStop the process that is using the port or data directory, or choose a different port or directory with --mqtt, --admin or --data", err)
	}
	if err != nil {
		return err
	}
	conf = node.Config() // the cluster's settings may differ from the file's
	if conf.Log.Format == "text" {
		logs.Print(startupSummary(conf, node))
	} else {
		log.Info("client authentication", "clients", node.AccessSummary())
		log.Info("message history", "history", describeHistory(&conf.History))
	}
	log.Info("ready", "version", versionText(), "node", conf.Node.Name)
	ended := make(chan struct{})
	defer close(ended)
	go memory.LimitHeadroom(ended)   // exits when runNode returns
	go memory.ReleaseWhenIdle(ended) // exits when runNode returns
	waitForStop(ctx, node, signals)
	if node.Err() != nil {
		if conf.Cluster.Address != "" && storage.IsDamage(node.Err()) && stopForRebuild(ctx, node, signals) {
			log.Error("restarting to rebuild damaged data", "error", node.Err())
			return errRestart
		}
		event := "stopped because of a storage error"
		if errors.Is(node.Err(), feature.ErrUnsupported) {
			event = "stopped because this version is too old for the cluster"
		}
		log.Error(event, "error", node.Err())
		return node.Err()
	}
	log.Info("stopping", "drain_timeout", conf.Node.DrainTimeout.String())
	limit, cancel := context.WithTimeoutCause(context.WithoutCancel(ctx), conf.Node.DrainTimeout, context.DeadlineExceeded)
	defer cancel()
	stopped := make(chan error, 1)
	go func() { stopped <- node.Stop(limit) }() // exits when Stop returns, or with the process
	for waits := true; waits; {
		select {
		case err = <-stopped:
			waits = false
		case sig := <-signals:
			if sig != syscall.SIGHUP {
				return errForcedShutdown
			}
		}
	}
	if errors.Is(err, context.DeadlineExceeded) {
		log.Warn("drain timed out with clients still connected", "drain_timeout", conf.Node.DrainTimeout.String())
		err = nil
	}
	log.Info("stopped")
	return err
}

// signalDebounce is the period after the first stop signal during which further stop signals are
// ignored. One stop request can arrive as two signals: supervisors and terminals signal the whole
// process group, and a parent process may also forward the signal. Tests shorten this period.
var signalDebounce = 500 * time.Millisecond

// debounceSignals forwards signals until ended is closed, dropping stop signals that arrive within
// signalDebounce of the first one.
func debounceSignals(signals <-chan os.Signal, ended <-chan struct{}) <-chan os.Signal {
	out, span := make(chan os.Signal, 2), signalDebounce
	go func() { // exits when ended is closed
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

// errInterrupted is returned when a signal interrupts startup or the demo.
var errInterrupted = errors.New("interrupted")

// startupAbortTimeout is how long an interrupted startup may take to close its files. Exiting after
// the timeout is equivalent to a crash, which loses no data. Tests shorten it.
var startupAbortTimeout = 3 * time.Second

// launch starts a node. It returns errInterrupted if a stop signal arrives during startup.
func launch(ctx context.Context, conf *config.Config, load func() (*config.Config, error), log *slog.Logger, signals <-chan os.Signal) (*millrace.Node, error) {
	type outcome struct {
		node *millrace.Node
		err  error
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	started := make(chan outcome, 1)
	go func() { // exits when Start returns, or with the process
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
			// Keep waiting if the signal is SIGHUP. Startup has yet to load the certificates, so
			// there is nothing to reload.
			waits = sig == syscall.SIGHUP
		}
	}
	log.Info("stopping", "at", "start")
	cancel(errInterrupted)
	select {
	case o := <-started:
		if o.err == nil { // startup finished just before the cancellation
			return nil, errors.Join(errInterrupted, o.node.Stop(ctx))
		}
	case <-signals:
	case <-time.After(startupAbortTimeout):
	}
	return nil, errInterrupted
}

// waitForStop blocks until a stop signal arrives, the node fails or ctx is canceled. In the
// meantime it reloads the node's files on SIGHUP.
func waitForStop(ctx context.Context, node *millrace.Node, signals <-chan os.Signal) {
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
			_ = node.ReloadFiles() // ReloadFiles logs its errors
		}
	}
}

// startupSummary returns the banner printed at startup, which lists the listeners, the data
// directory and the main limits.
func startupSummary(conf *config.Config, node *millrace.Node) string {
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
		row("listener", name, string(l.Type), where+l.Path, listenerNotes(&l))
	}
	if a := node.AdminAddr(); a != nil {
		paths := "/livez /readyz /metrics"
		if conf.Admin.Pprof {
			paths += " /debug/pprof/"
		}
		scheme := "http"
		if conf.Admin.TLS.Cert != "" {
			scheme = "https"
		}
		row("admin", "", scheme, a.String(), paths)
		row("dashboard", "", "", dashboardURL(scheme, a))
	}
	row("clients", "", "", node.AccessSummary())
	row("data", "", "", conf.Node.DataDir)
	row("history", "", "", describeHistory(&conf.History))
	row("node", conf.Node.Name, "", "", fmt.Sprintf("max packet size %s, max session expiry %s", conf.Limits.MaxPacketSize, formatExpiryLimit(conf.Limits.MaxSessionExpiry)))
	_ = t.Flush() // writing to a strings.Builder cannot fail
	return text.String()
}

// describeHistory states whether message payloads are recorded, for the startup summary.
func describeHistory(h *config.PublishHistory) string {
	if !h.Enabled {
		return "disabled"
	}
	return fmt.Sprintf("message payloads are recorded on disk for up to %s; see history.exclude and history.enabled", config.FormatDuration(h.MaxAge))
}

// dashboardURL returns a URL that opens the dashboard from this machine, given the address of the
// admin listener.
func dashboardURL(scheme string, admin net.Addr) string {
	host := admin.String()
	if tcp, ok := admin.(*net.TCPAddr); ok && tcp.IP.IsUnspecified() {
		host = net.JoinHostPort("localhost", strconv.Itoa(tcp.Port))
	}
	return scheme + "://" + host + "/"
}

// listenerNotes describes a listener's client certificate and PROXY protocol settings for the
// startup summary.
func listenerNotes(l *config.Listener) string {
	var all []string
	if l.TLS.ClientAuth != config.ClientAuthNone {
		all = append(all, "client certificates: "+string(l.TLS.ClientAuth))
	}
	if l.ProxyProtocol {
		all = append(all, "PROXY protocol")
	}
	return strings.Join(all, ", ")
}

func formatExpiryLimit(d time.Duration) string {
	if d == 0 {
		return "unlimited"
	}
	return config.FormatDuration(d)
}
