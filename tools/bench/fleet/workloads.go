package main

import (
	"cmp"
	"context"
	"crypto/pbkdf2"
	"crypto/rand"
	"crypto/sha512"
	"crypto/tls"
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/test/support/testcert"
	"github.com/millrace-mq/millrace/tools/bench/brokers"
)

// workload is one run against one broker, and the rows of the table that it fills.
type workload struct {
	name        string
	clients     int    // devices or pairs
	pairs       bool   // run pairs at one message per second instead of a fleet
	telemetry   bool   // run the production profile instead of a fleet
	events      string // see bench.Scenario.Events
	persistent  bool
	timeout     time.Duration                     // connect timeout; 0 means a minute
	iterations  int                               // of the password hashes; 0 means 101
	pinned      bool                              // the broker and the load each run on one core
	certificate func(host string) tls.Certificate // nil without TLS
	rows        []row
}

// row is a row of the table. Its value is the median over all stages with the given event.
type row struct {
	title string // {n} stands for the number of clients
	unit  string
	event string
	read  func(*bench.StageResult) float64
}

func readP99(s *bench.StageResult) float64      { return float64(s.Latency.P99) / 1e6 }
func readDuration(s *bench.StageResult) float64 { return s.Seconds * 1e3 }
func readUnits(s *bench.StageResult) float64    { return float64(s.Units) }
func readFailures(s *bench.StageResult) float64 { return float64(s.Counts.Failed) }
func readCPU(s *bench.StageResult) float64      { return s.BrokerPerM }
func readRSS(s *bench.StageResult) float64      { return float64(s.RSSPerConnection) / 1e3 }

const (
	// The production profile opens as many sockets as a process may, within the loopback's ports.
	// The spare descriptors cover those that a node reserves for its files.
	maxDescriptors, spareDescriptors = 28_000, 1000
	telemetryRate, telemetryWorkers  = 10_000, 4
)

var workloads = []workload{
	{name: "broadcast", clients: 18000, events: "broadcast,broadcast,broadcast", rows: []row{
		{"Bystander p99 with {n} devices at rest", "ms", bench.EventRest, readP99},
		{"Bystander p99 during a broadcast to {n}", "ms", bench.EventBroadcast, readP99},
		{"Duration of the broadcast", "ms", bench.EventBroadcast, readDuration},
	}},
	{name: "disconnect", clients: 18000, events: "disconnect", rows: []row{
		{"Bystander p99 while {n} disconnect with wills", "ms", bench.EventDisconnect, readP99},
		{"Wills that reach a QoS 1 presence service, of {n}", "", bench.EventDisconnect, readUnits},
	}},
	{name: "reconnect", clients: 4000, events: "disconnect,reconnect", certificate: testcert.SelfSignedRSA, rows: []row{
		{"Bystander p99 while {n} reconnect over TLS with passwords", "ms", bench.EventReconnect, readP99},
		{"Duration of the reconnects", "ms", bench.EventReconnect, readDuration},
		{"Failed attempts", "", bench.EventReconnect, readFailures},
	}},
	makeStorm("storm-patient", "without a timeout", 6000, 10*time.Minute, 0),
	makeStorm("storm", "with a 5 s timeout", 6000, 5*time.Second, 0),
	makeStorm("storm-hash", "with a 5 s timeout and expensive hashes", 2000, 5*time.Second, 25_000),
	{name: "cpu", clients: 8000, pairs: true, rows: []row{
		{"CPU per message, {n} pairs at 1 message/s, QoS 1", "µs", "", readCPU},
		{"p99 of these messages", "ms", "", readP99},
	}},
	{name: "cpu-persistent", clients: 8000, pairs: true, persistent: true, rows: []row{
		{"CPU per message, {n} pairs with persistent sessions", "µs", "", readCPU},
		{"p99 with persistent sessions", "ms", "", readP99},
	}},
	{name: "production", clients: min(bench.DescriptorLimit(), maxDescriptors) - spareDescriptors, telemetry: true, rows: []row{
		{"CPU per message, production profile with {n} sockets", "µs", "", readCPU},
		{"p99 of the production profile", "ms", "", readP99},
	}},
	{name: "memory", clients: 10000, persistent: true, certificate: testcert.SelfSigned, rows: []row{
		{"RSS per device (TLS, persistent), right after {n} connect", "KB", bench.EventConnect, readRSS},
	}},
	{name: "resumption", clients: 100, certificate: testcert.SelfSigned, rows: []row{
		{title: resumedAfterRestart}, {title: resumedOnOtherNode},
	}},
}

// makeStorm returns a workload in which devices with TLS, passwords and persistent sessions all
// connect at once to a broker that has just started.
func makeStorm(name, kind string, clients int, timeout time.Duration, iterations int) workload {
	return workload{
		name: name, clients: clients, events: bench.EventStorm, persistent: true, certificate: testcert.SelfSignedRSA,
		timeout: timeout, iterations: iterations, pinned: true, rows: []row{
			{"Storm of {n} " + kind + ": devices connected", "", bench.EventStorm, readUnits},
			{"Storm of {n} " + kind + ": duration", "ms", bench.EventStorm, readDuration},
			{"Storm of {n} " + kind + ": failed attempts", "", bench.EventStorm, readFailures},
			{"Storm of {n} " + kind + ": broker CPU", "s", bench.EventStorm, func(s *bench.StageResult) float64 { return s.BrokerCPU }},
			{"Storm of {n} " + kind + ": bystander p99", "ms", bench.EventStorm, readP99},
		},
	}
}

func listWorkloadNames() (names []string) {
	for _, w := range workloads {
		names = append(names, w.name)
	}
	return names
}

func (w *workload) countClients() int { return max(10, int(float64(w.clients)**scale)) }

func (w *workload) makeScenario(broker string) (bench.Scenario, error) {
	n := w.countClients()
	if w.telemetry {
		s := bench.Scenario{
			Name: w.name, Kind: bench.KindFlow, Publishers: n, Subscribers: telemetryWorkers, Members: telemetryWorkers, Subscribe: "all",
			QoS: 1, Payload: 1024, Rate: telemetryRate * *scale / float64(n), Persistent: true, WarmUp: 3 * time.Second, Duration: 10 * time.Second,
		}
		if broker == "floor" { // it has no wildcards
			s.Topics, s.Subscribe = 1, "own"
		}
		return s, nil
	}
	if w.pairs {
		return bench.Scenario{
			Name: w.name, Kind: bench.KindFlow, Publishers: n, Subscribers: n, QoS: 1, Rate: 1,
			Persistent: w.persistent, WarmUp: 2 * time.Second, Duration: 8 * time.Second,
		}, nil
	}
	s, err := bench.FindScenario("fleet")
	s.Name = w.name
	s.About = ""
	s.Clients = n
	s.Events = w.events
	s.Persistent = w.persistent
	if w.events == bench.EventStorm {
		s.StormLimit = *stormLimit
	}
	return s, err
}

// runWorkload starts the broker, runs w against it and records the values of w's rows.
func (c *comparison) runWorkload(ctx context.Context, w *workload, broker string) error {
	if broker == "floor" && !w.pairs && !w.telemetry { // it has no wills, sessions or TLS
		return nil
	}
	b, program := c.builder.WithDefaultLimits(), broker
	if broker == "before" {
		b, program = b.Earlier(), "millrace"
	}
	target := bench.Target{Transport: "tcp", Insecure: true, Timeout: cmp.Or(w.timeout, time.Minute)}
	worker := []string{c.builder.Binary, "bench", "worker"}
	if w.pinned {
		b, worker = b.OnCore(0), append([]string{"taskset", "-c", "1"}, worker...)
	}
	if w.certificate != nil {
		cert, key := filepath.Join(b.Dir(), "cert.pem"), filepath.Join(b.Dir(), "key.pem")
		if err := testcert.WriteFiles(w.certificate("127.0.0.1"), cert, key); err != nil {
			return err
		}
		b, target.Transport = b.WithTLS(cert, key), "tls"
	}
	if w.name == "resumption" {
		return c.measureResumption(ctx, b, program, broker, w.countClients())
	}
	if !w.pairs {
		users, err := writeUsers(b, w.countClients(), cmp.Or(w.iterations, 101))
		if err != nil {
			return err
		}
		b, target.Username, target.Password = b.WithUsers(users), "device-{n}", password
	}
	if w.telemetry {
		rules := filepath.Join(b.Dir(), "acl")
		if err := os.WriteFile(rules, []byte(telemetryRules), 0o600); err != nil {
			return err
		}
		b = b.WithRules(rules)
	}
	s, err := w.makeScenario(broker)
	if err != nil {
		return err
	}
	p, err := b.Start(ctx, program)
	if err != nil {
		return err
	}
	defer p.Stop()
	target.Host = p.Addr
	display := bench.NewProgressDisplay(os.Stderr, w.name+", "+broker)
	defer display.Clear()
	r, err := bench.Run(ctx, bench.Options{
		Scenario: s, Target: target, PIDs: p.PIDs(), Label: broker, SkipCleanup: true, Progress: display.Show,
		Command: worker,
	})
	if err != nil {
		return err
	}
	c.recordResult(w, broker, r)
	return ctx.Err()
}

const password = "fleet-benchmark"

// telemetryRules is an ACL file of Mosquitto, which Millrace reads too.
const telemetryRules = "pattern read commands/%u\npattern readwrite bench/#\n"

// writeUsers writes a password file with n users, unless the file exists, and returns its path. The
// hashes are PBKDF2, as in mosquitto_passwd 2.0. Each hash has a different salt, so a broker must
// compute a separate hash for each user.
func writeUsers(b *brokers.Builder, n, iterations int) (string, error) {
	file := filepath.Join(b.Dir(), fmt.Sprint("users-", n, "-", iterations))
	if _, err := os.Stat(file); err == nil {
		return file, nil
	}
	var text strings.Builder
	encode, salt := base64.StdEncoding.EncodeToString, make([]byte, 12)
	for i := range n {
		rand.Read(salt)
		sum, err := pbkdf2.Key(sha512.New, password, salt, iterations, sha512.Size)
		if err != nil {
			return "", err
		}
		fmt.Fprintf(&text, "device-%d:$7$%d$%s$%s\n", i, iterations, encode(salt), encode(sum))
	}
	return file, os.WriteFile(file, []byte(text.String()), 0o600)
}
