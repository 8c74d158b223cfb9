//go:build linux

package bench

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Every traffic pattern is delivered completely and counted correctly, with one worker and with
// several.
func TestFlows(t *testing.T) {
	shapes := map[string]Scenario{
		"fan-out":         {Publishers: 1, Subscribers: 20, Messages: 200, Window: 8},
		"pairs":           {Publishers: 10, Subscribers: 10, Messages: 200, Window: 8},
		"pairs, QoS 1":    {Publishers: 10, Subscribers: 10, Messages: 200, Window: 8, QoS: 1},
		"pairs, QoS 2":    {Publishers: 10, Subscribers: 10, Messages: 200, Window: 8, QoS: 2, Version: "5"},
		"large payload":   {Publishers: 2, Subscribers: 4, Messages: 20, Window: 4, Payload: 300_000},
		"paced":           {Publishers: 4, Subscribers: 4, Messages: 50, Rate: 200, QoS: 1},
		"every topic":     {Publishers: 5, Subscribers: 12, Messages: 100, Window: 4, Subscribe: "each"},
		"fan-in":          {Publishers: 12, Subscribers: 3, Topics: 3, Messages: 100, Window: 4, Version: "5"},
		"shared":          {Publishers: 6, Topics: 1, Subscribers: 4, Members: 4, Messages: 200, Window: 8},
		"two groups":      {Publishers: 6, Topics: 1, Subscribers: 8, Members: 4, Messages: 200, Window: 8, QoS: 1},
		"no window":       {Publishers: 2, Subscribers: 2, Messages: 5000},
		"publishers only": {Publishers: 8, Messages: 500, QoS: 1, Window: 16},
	}
	for name, s := range shapes {
		for _, workers := range []int{1, 3} {
			if !tier.IsFull() && workers > 1 && name != "pairs" {
				continue
			}
			t.Run(fmt.Sprintf("%s, %d workers", name, workers), func(t *testing.T) {
				addr, pid := startFloor(t)
				s.Kind = KindFlow
				r := mustRun(t, addr, s, func(o *Options) { o.Workers, o.PIDs = workers, []int{pid} })
				if len(r.Problems) > 0 {
					t.Fatalf("problems: %q", r.Problems)
				}
				sent, f := uint64(s.Publishers*s.Messages), r.Stages[0]
				if f.Counts.Sent != sent {
					t.Errorf("sent %d, want %d", f.Counts.Sent, sent)
				}
				if s.QoS > 0 && f.Counts.Acked != sent {
					t.Errorf("acknowledged %d, want %d", f.Counts.Acked, sent)
				}
				if s.Subscribers > 0 {
					wantClean(t, r)
				}
				if f.Units != max(r.Check.Expected, f.Counts.Acked) || f.BrokerCPU <= 0 || f.ToolCPU <= 0 {
					t.Errorf("%d units, expected %d; CPU of broker %v, of the tool %v", f.Units, r.Check.Expected, f.BrokerCPU, f.ToolCPU)
				}
				if h := max(f.Latency.Count, f.AckLatency.Count); h != int64(f.Units) {
					t.Errorf("%d latencies of %d units", h, f.Units)
				}
			})
		}
	}
}

// A timed flow excludes warm-up and drain from its results.
func TestTimedFlow(t *testing.T) {
	addr, _ := startFloor(t)
	r := mustRun(t, addr, Scenario{
		Kind: KindFlow, Publishers: 10, Subscribers: 10, Rate: 100, WarmUp: 500 * time.Millisecond, Duration: time.Second,
	})
	wantClean(t, r)
	f := r.Stages[0]
	if r.Check.Expected < 1490 || r.Check.Expected > 1510 {
		t.Errorf("%d messages in a second and a half at 1,000 a second", r.Check.Expected)
	}
	if f.Latency.Count < 990 || f.Latency.Count > 1010 || f.Seconds < 0.99 || f.Seconds > 1.01 {
		t.Errorf("measured %d messages in %v s, want 1,000 in 1", f.Latency.Count, f.Seconds)
	}
	// Counted on arrival, so a busy machine can shift the count.
	if f.Units < 800 || f.Units > 1200 {
		t.Errorf("%d units, want 1,000: those of the warm-up do not count", f.Units)
	}
	if len(f.Series) < 2 || f.Series[0].Measured || !f.Series[1].Measured {
		t.Errorf("series %+v", f.Series)
	}
}

func TestIdleAndConnect(t *testing.T) {
	tier.SkipInGate(t, "runs many workloads")
	addr, pid := startFloor(t)
	with := func(o *Options) { o.Workers, o.PIDs = 2, []int{pid} }
	r := mustRun(t, addr, Scenario{Kind: KindIdle, Clients: 500, KeepAlive: 1, Duration: 2 * time.Second}, with)
	if len(r.Problems) > 0 || r.Stages[0].Units != 500 || r.Stages[1].Connected != 500 {
		t.Errorf("problems %q, stages %+v", r.Problems, r.Stages)
	}
	if p := r.Stages[1].Units; p < 1000 { // each client pings every 0.75 s
		t.Errorf("%d pings, want 1,333", p)
	}
	r = mustRun(t, addr, Scenario{Kind: KindIdle, Clients: 60, KeepAlive: 1, ConnectRate: 30, Duration: time.Second}, with)
	if c := r.Stages[0]; len(r.Problems) > 0 || c.Counts.Pings < 30 {
		t.Errorf("%d pings while clients connect for two seconds; problems %q", c.Counts.Pings, r.Problems)
	}
	r = mustRun(t, addr, Scenario{Kind: KindConnect, Clients: 16, Messages: 600}, with)
	if c := r.Stages[0]; len(r.Problems) > 0 || c.Counts.Opened != 600 || c.ConnectTime.Count != int64(c.Units) {
		t.Errorf("problems %q, stage %+v", r.Problems, c)
	}
}

// startMosquitto starts Mosquitto for the scenarios that need a broker that stores messages.
func startMosquitto(t *testing.T) (addr string, pid int) {
	t.Helper()
	exe := need.Program(t, "mosquitto")
	addr = wire.FreeAddress(t)
	conf := filepath.Join(t.TempDir(), "conf")
	text := "listener " + addr[len("127.0.0.1:"):] + " 127.0.0.1\nallow_anonymous true\nuser root\nmax_queued_messages 0\nmax_inflight_messages 0\nlog_type none\n"
	if err := os.WriteFile(conf, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	return addr, startBroker(t, addr, exe, "-c", conf)
}

func TestRetainedAndOfflineScenarios(t *testing.T) {
	tier.SkipInGate(t, "runs many workloads")
	addr, pid := startMosquitto(t)
	for _, version := range []string{"3.1.1", "5"} {
		for _, workers := range []int{1, 2} {
			if !tier.IsFull() && (workers == 1) == (version == "5") {
				continue
			}
			with := func(o *Options) { o.Workers, o.PIDs = workers, []int{pid} }
			name := fmt.Sprintf(" %s, %d workers", version, workers)
			t.Run("retained"+name, func(t *testing.T) {
				r := mustRun(t, addr, Scenario{Kind: KindRetained, Version: version, Publishers: 4, Subscribers: 2, Messages: 250, QoS: 1, Window: 32}, with)
				wantClean(t, r)
				if r.Check.Expected != 2000 || len(r.Stages) != 2 || r.Stages[0].Units != 1000 || r.Stages[1].Units != 2000 {
					t.Errorf("check %+v, stages %+v", r.Check, r.Stages)
				}
			})
			t.Run("offline"+name, func(t *testing.T) {
				r := mustRun(t, addr, Scenario{Kind: KindOffline, Version: version, Publishers: 5, Subscribers: 5, Messages: 100, QoS: 1, Window: 16}, with)
				wantClean(t, r)
				if r.Check.Expected != 500 || len(r.Stages) != 2 || r.Stages[1].Units != 500 {
					t.Errorf("check %+v, stages %+v", r.Check, r.Stages)
				}
			})
			t.Run("churn"+name, func(t *testing.T) {
				r := mustRun(t, addr, Scenario{
					Kind: KindChurn, Version: version, Clients: 50, ChurnRate: 200, Publishers: 5, Subscribers: 5, QoS: 1, Rate: 20, Duration: time.Second,
				}, with)
				wantClean(t, r)
				if n := r.Stages[0].Counts.Opened; n < 150 || n > 210 {
					t.Errorf("%d connections came and went in a second, want 200", n)
				}
			})
			t.Run("storm"+name, func(t *testing.T) {
				r := mustRun(t, addr, Scenario{
					Kind: KindStorm, Version: version, Clients: 80, Subscribed: true, Publishers: 5, Subscribers: 5, QoS: 1, Rate: 20, Duration: time.Second,
				}, with)
				wantClean(t, r)
				if s := r.Stages[1]; s.Counts.Opened != 80 || s.Connected != 90 {
					t.Errorf("%d came back, %d connected, want 80, 90", s.Counts.Opened, s.Connected)
				}
			})
		}
	}
}

// A worker that was idle while other workers were still publishing restarts its drain timeout when
// the totals arrive, because the last messages may still be in flight.
func TestLateTotalsRestartDrainTimeout(t *testing.T) {
	e := &eventLoop{groups: make([]clientGroupState, 1), up: 1, stage: &Stage{Op: opFlow, Deliver: true, Drain: time.Second}}
	e.plan.Publishers = 1
	e.groups[0].ClientGroup = ClientGroup{Count: 1, Subscribe: "all"}
	e.groups[0].checker = newDeliveryChecker(&e.groups[0].ClientGroup, 1, 1)
	f := &publishStage{e: e, stopped: true, countsReported: true}
	if f.finished(int64(5 * time.Second)) {
		t.Fatal("ended while others send")
	}
	e.sent = []uint32{1}
	if f.finished(int64(6 * time.Second)) {
		t.Fatal("did not wait for what was sent last")
	}
	if f.finished(int64(6500 * time.Millisecond)) {
		t.Fatal("waited half of the drain time only")
	}
	if !f.finished(int64(8 * time.Second)) {
		t.Fatal("waits for ever for what is lost")
	}
}

// Messages that were due before the end of a stage are sent even if the load generator is running
// late. Otherwise a busy machine would silently lower the rate.
func TestOverdueMessagesAreSent(t *testing.T) {
	e := &eventLoop{groups: make([]clientGroupState, 1), clients: make([]client, 1), up: 1, to: int64(100 * time.Millisecond)}
	e.stage = &Stage{Op: opFlow, Groups: []int{0}, Interval: 10 * time.Millisecond, Duration: 100 * time.Millisecond}
	e.plan.Publishers = 1
	e.groups[0].ClientGroup = ClientGroup{Count: 1, Publisher: true}
	e.groups[0].pubs = make([]publisher, 1)
	e.announce = func([]uint32) {}
	f := newPublishStage(e, 0)
	f.step(int64(5 * time.Second))
	if n := e.groups[0].pubs[0].allowed; n != 10 || !f.stopped {
		t.Errorf("%d messages may leave, want 10; stopped %v", n, f.stopped)
	}
}

// A mistyped client count does not start a thousand worker processes.
func TestAutomaticWorkerCountIsLimited(t *testing.T) {
	target, err := ParseTarget("127.0.0.1:1")
	if err != nil {
		t.Fatal(err)
	}
	s := Scenario{Name: "x", Kind: KindIdle, Clients: 1 << 40}
	if _, err := Run(t.Context(), Options{Scenario: s, Target: target}); err == nil || !strings.Contains(err.Error(), "--workers") {
		t.Errorf("error %v", err)
	}
}
