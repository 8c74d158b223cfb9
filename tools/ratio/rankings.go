package main

import (
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/bench"
)

// rankings are the workloads of the public comparisons that people cite, made smaller for a machine
// of two cores. millrace bench has them at their own size.
func rankings() []workload {
	all := []string{"millrace", "mosquitto", "nats", "rabbitmq"}
	return []workload{
		enterprise("p2p-50K-50K-50K-50K", "5,000 pairs", 10, all),
		enterprise("fanout-5-1000-5-250K", "5 topics to 100", 10, all),
		// the others have no shared subscriptions
		enterprise("sharedsub-50K-500-50K-50K", "5,000 to a group of 50", 10, all[:2]),
		// so that those who cannot keep up with a tenth have a figure too
		enterprise("p2p-50K-50K-50K-50K", "500 pairs", 100, all),
		enterprise("fanout-5-1000-5-250K", "5 topics to ten", 100, all),
		mqperf(),
	}
}

// smaller gives a built-in scenario with so many times fewer subscribers, and publishers where
// there are many.
func smaller(name string, by int) bench.Scenario {
	s, err := bench.FindScenario(name)
	if err != nil {
		panic(err) // it is built in
	}
	s.Subscribers, s.Members = s.Subscribers/by, s.Members/by
	if s.Publishers > by {
		s.Publishers /= by
	}
	s.About, s.WarmUp = fmt.Sprintf("%s, 1/%d of it", name, by), 2*time.Second
	return s
}

// enterprise is a workload of the Open MQTT Benchmark Suite, with so many times fewer deliveries.
func enterprise(scenario, name string, by int, only []string) workload {
	return workload{name: name, scenario: smaller(scenario, by), only: only, figures: rankingFigures(name, "flow")}
}

// mqperf is one of that comparison's eight senders, and one of its receivers.
func mqperf() workload {
	s := smaller("mqperf", 8)
	return clusterRow("mqperf", s.About, func(o options, _ string) bench.Scenario {
		s.Duration = o.duration()
		return s
	}, 1, []string{"millrace", "jetstream", "quorum"}, rankingFigures("mqperf", "both")...)
}

func rankingFigures(name, of string) []figure {
	return []figure{cost(name, of, false, 0), rate(name+" rate", of, 0), p99(name, of)}
}
