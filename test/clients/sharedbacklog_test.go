package clients

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/target"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Paho and MQTT.js workers with persistent sessions are replaced under new names, while each node
// is restarted and one is killed. The old workers leave unacknowledged messages behind.
func TestWorkersAreReplacedUnderNewNames(t *testing.T) {
	t.Parallel()
	addresses := []string{wire.FreeAddress(t), wire.FreeAddress(t), wire.FreeAddress(t)}
	var nodes []*process.Node
	for _, a := range addresses {
		nodes = append(nodes, process.New(t, "", "cluster.address="+a, "cluster.join="+strings.Join(addresses, ",")))
	}
	startAll(t, nodes)
	r := &run{T: t, version: wire.V5}
	var published []string
	publish := func(on *process.Node, prefix string) {
		r.node = &target.Node{TCP: on.Addr}
		batch := make([]string, 20)
		for i := range batch {
			batch[i] = fmt.Sprint(prefix, len(published)+i)
		}
		r.put("jobs", batch...)
		published = append(published, batch...)
	}
	join := func(on *process.Node, generation int, rules map[string]int) (workers []*receiver) {
		r.node = &target.Node{TCP: on.Addr}
		for _, name := range []string{"paho-python", "mqttjs"} {
			kinds[name].ready(t)
			w := r.member(name, fmt.Sprint(name, generation), "$share/workers/jobs", func(j *job) { j.keep, j.rules = true, rules })
			r.await(name+" to subscribe", func() bool {
				w.mu.Lock()
				defer w.mu.Unlock()
				return w.mu.ready || len(w.mu.got) > 0 // a message can precede the SUBACK
			})
			workers = append(workers, w)
		}
		return workers
	}

	var earlier []*receiver
	for generation, i := range []int{0, 1, 2, 0} {
		node, next := nodes[i], nodes[(i+1)%3]
		workers := join(node, generation, map[string]int{"held": hold})
		publish(next, "quick")
		publish(next, "held")
		r.await("a worker to hold a message", func() bool {
			return slices.ContainsFunc(append(workers[0].messages(), workers[1].messages()...), func(m message) bool { return strings.HasPrefix(m.payload, "held") })
		})
		if generation < 3 {
			node.Stop()
		} else {
			node.Kill()
		}
		for _, w := range workers {
			w.stop(true)
		}
		publish(next, "quick")
		node.Start()
		earlier = append(earlier, workers...)
	}

	last := join(nodes[1], 4, nil)
	r.await("all messages to be processed", func() bool {
		return !slices.ContainsFunc(published, func(payload string) bool {
			has := func(w *receiver) bool { return w.has(payload) }
			return !slices.ContainsFunc(last, has) && (strings.HasPrefix(payload, "held") || !slices.ContainsFunc(earlier, has))
		})
	})
}

// startAll starts the founders of a cluster, each of which waits for the others.
func startAll(t *testing.T, nodes []*process.Node) {
	started := make(chan error, len(nodes))
	for _, n := range nodes {
		go func() { started <- n.TryStart() }() // exits with the start's timeout
	}
	for range nodes {
		if err := <-started; err != nil {
			t.Fatal(err)
		}
	}
}
