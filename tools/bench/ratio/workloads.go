package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
	"github.com/millrace-mq/millrace/tools/bench/brokers"
)

// workload is a benchmark scenario and the metrics computed from its result.
type workload struct {
	name     string
	scenario bench.Scenario
	figures  []figure
	stores   bool   // needs message storage, which the floor lacks
	over     string // "tls" or "ws" (Millrace only); empty for plain TCP
	// only lists the brokers that run this workload. If it is nil, all brokers do.
	only []string
	// measure runs the workload. If it is nil, the scenario runs over MQTT against a new broker
	// process.
	measure func(ctx context.Context, h *brokers.Builder, broker string, o options) (*bench.Result, error)
}

// figure defines a metric that is computed from a benchmark result.
type figure struct {
	name   string
	unit   string
	ratio  bool    // shown as a multiple of the floor
	target float64 // value that Millrace should reach; 0 means no target
	of     func(*bench.Result) float64
	// against names a reference row. If it is set, each broker's value is shown as a multiple of
	// that broker's value in the reference row.
	against string
}

func stage(r *bench.Result, name string) *bench.StageResult {
	for i := range r.Stages {
		if r.Stages[i].Name == name {
			return &r.Stages[i]
		}
	}
	return &bench.StageResult{}
}

// cost returns a metric for the broker's CPU seconds per million operations in a stage.
func cost(name, of string, ratio bool, target float64) figure {
	return figure{name: name, unit: "CPU-s/M", ratio: ratio, target: target, of: func(r *bench.Result) float64 { return stage(r, of).BrokerPerM }}
}

func rate(name, of string, target float64) figure {
	return figure{name: name, unit: "/s", target: target, of: func(r *bench.Result) float64 { return stage(r, of).Rate() }}
}

func p99(name, of string) figure {
	return figure{name: name + " p99", unit: "ms p99", of: func(r *bench.Result) float64 { return float64(stage(r, of).Latency.P99) / 1e6 }}
}

func flow(name, about string, target float64, s bench.Scenario) workload {
	s.Name = name
	s.About = about
	s.Kind = bench.KindFlow
	s.WarmUp = time.Second
	figures := []figure{cost(name, "flow", true, target), p99(name, "flow")}
	if s.Rate == 0 {
		figures = append(figures, rate(name+" rate", "flow", 0))
	}
	return workload{name: name, scenario: s, figures: figures}
}

func fanout(name, about string, target float64, payload, window int, rate float64) workload {
	return flow(name, about, target, bench.Scenario{Publishers: 1, Subscribers: 1000, Payload: payload, Window: window, Rate: rate})
}

func pairs(name, about string, target float64, payload int, qos byte, rate float64) workload {
	s := bench.Scenario{Publishers: 50, Subscribers: 50, Payload: payload, QoS: qos, Rate: rate}
	if rate == 0 {
		s.Window = 16
	}
	return flow(name, about, target, s)
}

// pubsub returns the publish/subscribe workloads for a single node.
func pubsub() []workload {
	return []workload{
		fanout("fanout-64", "1 to 1000, 64 B, 16 in flight", 1.5, 64, 16, 0),
		fanout("fanout-1k", "1 to 1000, 1 KiB, 16 in flight", 1.5, 1024, 16, 0),
		fanout("fanout-single", "1 to 1000, 64 B, 1 in flight", 1.15, 64, 1, 0),
		fanout("fanout-20", "1 to 1000, 64 B, 20 per second", 1.15, 64, 0, 20),
		pairs("pairs-64", "50 pairs, QoS 0, 64 B", 1.3, 64, 0, 0),
		pairs("pairs-1k", "50 pairs, QoS 0, 1 KiB", 1.8, 1024, 0, 0),
		pairs("pairs-qos1", "50 pairs, QoS 1, 64 B", 1.3, 64, 1, 0),
		pairs("pairs-qos2", "50 pairs, QoS 2, 64 B", 1.3, 64, 2, 0),
		pairs("pairs-5000", "50 pairs, QoS 0, 5,000 per second in total", 0.9, 64, 0, 100),
		flow("shared", "50 publishers to one shared group of 4", 1.7,
			bench.Scenario{Publishers: 50, Topics: 1, Subscribers: 4, Members: 4, Window: 16}),
		connects(), idle("idle", "19,000 idle clients", false, 330), idle("idle-sub", "19,000 idle clients with a subscription each", true, 500),
		idleOver("tls", 10_000, 8500), idleOver("ws", idleClients, 600),
		retained(), offline(),
	}
}

func connects() workload {
	return workload{
		name: "connect",
		scenario: bench.Scenario{
			Name: "connect", About: "connect, subscribe, disconnect", Kind: bench.KindConnect, Clients: 64, WarmUp: time.Second,
		},
		figures: []figure{cost("connect", "connect", true, 1.1), rate("connect rate", "connect", 0)},
	}
}

const idleClients = 19_000

func idle(name, about string, subscribed bool, target float64) workload {
	return workload{
		name: name,
		scenario: bench.Scenario{
			Name: name, About: about, Kind: bench.KindIdle, Clients: idleClients, Subscribed: subscribed, KeepAlive: 600,
			Duration: 3 * time.Second,
		},
		figures: []figure{
			{name: name + " memory", unit: "B each", target: target, of: func(r *bench.Result) float64 {
				return float64(stage(r, "idle").RSSAfter-stage(r, "connect").RSSBefore) / float64(max(1, stage(r, "connect").Units))
			}},
			rate(name+" connects", "connect", 0),
		},
	}
}

// idleOver returns an idle-connection workload over TLS or WebSocket. It runs only on Millrace,
// because not all other brokers support these transports.
func idleOver(transport string, clients int, target float64) workload {
	w := idle("idle-"+transport, fmt.Sprintf("%d idle clients over %s", clients, transport), false, target)
	w.scenario.Clients, w.over = clients, transport
	return w
}

const storedMessages = 100_000

func retained() workload {
	return workload{
		name: "retained", stores: true,
		scenario: bench.Scenario{
			Name: "retained", About: "100,000 retained messages: store, replay", Kind: bench.KindRetained, Publishers: 4, Subscribers: 1,
			Messages: storedMessages / 4, QoS: 1, Window: 256,
		},
		figures: []figure{
			cost("retained store", "store", false, 3), cost("retained replay", "replay", false, 1.5),
			{name: "retained memory", unit: "B each", target: 400, of: func(r *bench.Result) float64 {
				s := stage(r, "store")
				return float64(s.RSSAfter-s.RSSBefore) / storedMessages
			}},
		},
	}
}

func offline() workload {
	return workload{
		name: "offline", stores: true,
		scenario: bench.Scenario{
			Name: "offline", About: "100,000 QoS 1 messages for 100 offline sessions: store, drain", Kind: bench.KindOffline,
			Publishers: 100, Subscribers: 100, Messages: storedMessages / 100, QoS: 1, Window: 16,
		},
		figures: []figure{cost("offline store", "store", false, 5), cost("offline drain", "drain", false, 2)},
	}
}

// choose returns the suite's workloads that match the -only flag, with their durations set.
func choose(o options) []workload {
	var all []workload
	for _, w := range o.suite.workloads() {
		ok := o.only == ""
		for _, part := range strings.Split(o.only, ",") {
			ok = ok || part != "" && strings.Contains(w.name, part)
		}
		if !ok {
			continue
		}
		if s := &w.scenario; s.Messages == 0 && s.Kind != bench.KindIdle {
			s.Duration = o.duration()
		}
		all = append(all, w)
	}
	return all
}
