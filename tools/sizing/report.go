package main

import (
	"fmt"
	"math"
	"strings"
)

// report is what was found out, for operators.
type report struct {
	o     *options
	all   []*costs
	trial *mixture
}

func (r *report) text() string {
	var b strings.Builder
	b.WriteString("\n**Memory**\n\n")
	r.head(&b)
	r.row(&b, "a node that serves nobody", func(c *costs) string { return bytes(c.base) })
	r.row(&b, "a client with a subscription, on its node", func(c *costs) string { return bytes(c.client) })
	r.row(&b, "a subscription more, on its node", func(c *costs) string { return bytes(c.here) })
	r.row(&b, "each subscription, on each other node", func(c *costs) string { return clustered(c, bytes(c.elsewhere)) })
	r.row(&b, "a retained message of 64 bytes, on each node", func(c *costs) string { return bytes(c.retained) })
	r.row(&b, "a replica of an idle partition", func(c *costs) string { return bytes(c.replica) })

	b.WriteString("\nThe kernel takes 4 KB more for each connection.\n\n**Processor for a message** of 64 bytes at QoS 1 to one subscriber, on all nodes together, in microseconds\n\n")
	r.head(&b)
	us := func(at load) func(*costs) string {
		return func(c *costs) string {
			if v, ok := c.message[at]; ok {
				return fmt.Sprintf("%.1f", v)
			}
			return "-"
		}
	}
	r.row(&b, "to a client of the same node", us(load{}))
	r.row(&b, "half of them to another node", us(load{share: 50}))
	r.row(&b, "all of them to another node", us(load{share: 100}))
	r.row(&b, "**that is, times one that stays**", func(c *costs) string {
		return clustered(c, fmt.Sprintf("**%.1f**", c.message[load{share: 100}]/c.message[load{}]))
	})
	r.row(&b, fmt.Sprintf("one that stays, beside %s subscriptions", count(r.o.subscriptions)), us(load{r.o.subscriptions, 0}))
	r.row(&b, "one that goes to another node, beside these", us(load{r.o.subscriptions, 100}))
	r.row(&b, "to a session that is kept, its client on the node that has it", func(c *costs) string { return fmt.Sprintf("%.1f", c.home) })
	r.row(&b, "the same, its client on another node", func(c *costs) string { return clustered(c, fmt.Sprintf("%.1f", c.away)) })
	r.row(&b, "**that is, times one at its owner**", func(c *costs) string { return clustered(c, fmt.Sprintf("**%.1f**", c.away/c.home)) })

	b.WriteString("\n![Processor for a message, by how many go to another node](images/sizing.svg)\n\n![The same, by the number of subscriptions](images/sizing-subscriptions.svg)\n")
	m, t := r.model(), r.trial
	memory, message := m.predict(t)
	fmt.Fprintf(&b, `
**How far these figures can be trusted**: by them a mixture was predicted that they were not made from, and then measured. %d nodes; %s clients and %s more subscriptions on each of two of them,
%s retained messages, %d %% of the messages to another node:

| | predicted | measured | error |
| --- | ---: | ---: | ---: |
| memory of a node | %s | %s | %+.0f %% |
| processor for a message | %.1f us | %.1f us | %+.0f %% |

`, t.nodes, count(t.clients), count(t.subscriptions), count(t.retained), t.share,
		bytes(memory), bytes(t.memory), 100*(memory/t.memory-1), message, t.message, 100*(message/t.message-1))
	fmt.Fprintf(&b, "**Millions of clients**, by these figures, with a subscription each. Nobody has run that: the largest run had half a million on one node. One node is away, and the others have its clients.\n\n")
	b.WriteString("| idle clients | nodes | clients of each | memory in use on each | give each |\n| ---: | ---: | ---: | ---: | ---: |\n")
	for _, f := range []struct {
		clients float64
		nodes   int
	}{{1.5e6, 3}, {1.5e6, 5}, {3e6, 5}, {3e6, 7}} {
		use := m.with(f.clients, f.nodes)
		fmt.Fprintf(&b, "| %.1f million | %d | %s | %s | %.0f GiB |\n", f.clients/1e6, f.nodes, count(int(f.clients)/(f.nodes-1)), bytes(use), math.Ceil(m.give(f.clients, f.nodes)/(1<<30)))
	}
	fmt.Fprintf(&b, "\n![Memory that each node needs, by the number of clients](images/sizing-clients.svg)\n")
	fmt.Fprintf(&b, "\nBy `go run ./tools/sizing -clients %d -subscriptions %d -retained %d -partitions %d -messages %d -rounds %d`, which ran on %s.\n",
		r.o.clients, r.o.subscriptions, r.o.retained, r.o.partitions, r.o.messages, r.o.rounds, machine(r.o.binary))
	return b.String()
}

func (r *report) head(b *strings.Builder) {
	r.row(b, "nodes", func(c *costs) string { return fmt.Sprint(c.nodes) })
	b.WriteString("| --- |" + strings.Repeat(" ---: |", len(r.all)) + "\n")
}

func (r *report) row(b *strings.Builder, name string, of func(*costs) string) {
	fmt.Fprintf(b, "| %s |", name)
	for _, c := range r.all {
		fmt.Fprintf(b, " %s |", of(c))
	}
	b.WriteByte('\n')
}

// clustered is for what one node alone does not have.
func clustered(c *costs, s string) string {
	if c.nodes == 1 {
		return "-"
	}
	return s
}

// charts are the plots, by the names of their files.
func (r *report) charts() map[string]*chart {
	shares := &chart{title: "Microseconds of processor for a message, on all nodes together", x: "how many of 100 messages go to a subscriber on another node"}
	crowds := &chart{title: "The same, all messages to another node where there is one", x: "subscriptions"}
	for _, c := range r.all {
		name := fmt.Sprint(c.nodes, " nodes")
		if c.nodes == 1 {
			name = "1 node"
		}
		var points []point
		for _, share := range []int{0, 50, 100} {
			if us, ok := c.message[load{share: share}]; ok {
				points = append(points, point{float64(share), us})
			}
		}
		shares.lines = append(shares.lines, line{name, points})
		share := 100
		if c.nodes == 1 {
			share = 0
		}
		points = nil
		for _, n := range r.o.steps() {
			points = append(points, point{float64(n), c.message[load{n, share}]})
		}
		crowds.lines = append(crowds.lines, line{name, points})
	}
	m := r.model()
	fleet := &chart{title: "GiB that each node needs, if one is away", x: "million idle clients with a subscription each"}
	for _, nodes := range []int{3, 5, 7} {
		var points []point
		for clients := 0.0; clients <= 3e6; clients += 5e5 {
			points = append(points, point{clients / 1e6, m.give(clients, nodes) / (1 << 30)})
		}
		fleet.lines = append(fleet.lines, line{fmt.Sprint(nodes, " nodes"), points})
	}
	return map[string]*chart{"sizing.svg": shares, "sizing-subscriptions.svg": crowds, "sizing-clients.svg": fleet}
}
