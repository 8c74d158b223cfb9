package main

import (
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
)

// rankings returns the workloads of widely cited public benchmarks, scaled down for a two-core
// machine. millrace bench includes the full-size versions.
func rankings() []workload {
	all := []string{"millrace", "mosquitto", "nats", "rabbitmq"}
	return []workload{
		enterprise("p2p-50K-50K-50K-50K", "5,000 pairs", 10, all),
		enterprise("fanout-5-1000-5-250K", "5 topics to 100", 10, all),
		// NATS and RabbitMQ do not support shared subscriptions.
		enterprise("sharedsub-50K-500-50K-50K", "5,000 to a group of 50", 10, all[:2]),
		// Repeat two workloads at 1/100 scale, to get a result for brokers that are overloaded at
		// 1/10 scale.
		enterprise("p2p-50K-50K-50K-50K", "500 pairs", 100, all),
		enterprise("fanout-5-1000-5-250K", "5 topics to ten", 100, all),
		mqperf(),
	}
}

// scaledScenario returns a built-in scenario with its subscriber count divided by the given factor.
// The publisher count is also divided if it exceeds the factor.
func scaledScenario(name string, by int) bench.Scenario {
	s, err := bench.FindScenario(name)
	if err != nil {
		panic(err) // the names of built-in scenarios are constants
	}
	s.Subscribers, s.Members = s.Subscribers/by, s.Members/by
	if s.Publishers > by {
		s.Publishers /= by
	}
	s.About, s.WarmUp = fmt.Sprintf("%s at 1/%d scale", name, by), 2*time.Second
	return s
}

// enterprise returns a workload from the Open MQTT Benchmark Suite, with its deliveries reduced by
// the given factor.
func enterprise(scenario, name string, by int, only []string) workload {
	return workload{name: name, scenario: scaledScenario(scenario, by), only: only, figures: rankingFigures(name, "flow")}
}

// mqperf returns the mqperf workload at 1/8 scale: one sender and one receiver.
func mqperf() workload {
	s := scaledScenario("mqperf", 8)
	return clusterRow("mqperf", s.About, func(o options, _ string) bench.Scenario {
		s.Duration = o.duration()
		return s
	}, 1, []string{"millrace", "jetstream", "quorum"}, rankingFigures("mqperf", "both")...)
}

func rankingFigures(name, of string) []figure {
	return []figure{cost(name, of, false, 0), rate(name+" rate", of, 0), p99(name, of)}
}
