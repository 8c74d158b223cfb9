package target

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"runtime"
	"strings"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/config"
)

func backends() []string {
	if runtime.GOOS != "linux" {
		return []string{Portable}
	}
	return []string{Epoll, Portable}
}

// base holds the settings of every test node: ephemeral ports, and limits that are low enough for
// tests to reach.
var base = []string{
	"listeners.mqtt.address=127.0.0.1:0",
	"listeners.ws.type=ws",
	"listeners.ws.address=127.0.0.1:0",
	"admin.address=",
	"sys.interval=1s",
	"limits.receive_maximum=64",
	"limits.refusal_delay=0", // many tests provoke refused connections
	"limits.max_packet_size=512KiB",
}

// launch starts a node in this process, with TLS listeners if withTLS is set. The node logs to
// standard error if MILLRACE_TEST_LOG is set to a log level such as debug.
func launch(backend string, withTLS bool, settings ...string) (*Node, error) {
	dir, err := os.MkdirTemp("", "millrace-test")
	if err != nil {
		return nil, err
	}
	certs, err := os.MkdirTemp("", "millrace-test")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(certs)
	all := append([]string{"network.backend=" + backend, "node.data_dir=" + dir}, base...)
	if backend == InTenant {
		all[0] = "access.tenant=acme"
	}
	if withTLS {
		more, err := setUpTLS(certs)
		if err != nil {
			return nil, err
		}
		all = append(all, more...)
	}
	all = append(all, settings...)
	var flags []config.Flag
	for _, s := range all {
		key, value, _ := strings.Cut(s, "=")
		flags = append(flags, config.Flag{Name: s, Key: key, Value: value})
	}
	cfg, err := config.Load(config.Source{Flags: flags})
	if err != nil {
		return nil, err
	}
	node, err := millrace.Start(context.Background(), cfg, logger(), millrace.WithMechanisms(mechanisms))
	if err != nil {
		return nil, err
	}
	n := &Node{TCP: node.Addr("mqtt").String()}
	for name, to := range map[string]*string{"ws": &n.WS, "mqtts": &n.TLS, "wss": &n.WSS} {
		if addr := node.Addr(name); addr != nil {
			*to = addr.String()
		}
	}
	n.Stop = func() {
		ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
		defer cancel()
		if err := node.Stop(ctx); err != nil {
			fmt.Fprintln(os.Stderr, "failed to stop the node under test:", err)
		}
		os.RemoveAll(dir)
	}
	return n, nil
}

func logger() *slog.Logger {
	var level slog.Level
	if level.UnmarshalText([]byte(os.Getenv("MILLRACE_TEST_LOG"))) != nil {
		return slog.New(slog.DiscardHandler)
	}
	return slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: level}))
}
