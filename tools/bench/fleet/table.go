package main

import (
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cli/bench"
)

// cell identifies a cell of the table by the title of its row and the name of its broker.
type cell struct{ title, broker string }

func (c *comparison) addValue(title, broker string, v float64) {
	c.values[cell{title, broker}] = append(c.values[cell{title, broker}], v)
}

func (c *comparison) recordResult(w *workload, broker string, r *bench.Result) {
	c.results = append(c.results, r)
	for _, row := range w.rows {
		for i := range r.Stages {
			if s := &r.Stages[i]; s.Event == row.event && !s.Interrupted {
				c.addValue(row.title, broker, row.read(s))
			}
		}
	}
	if len(r.Problems) > 0 {
		c.notes = append(c.notes, fmt.Sprintf("- %s, `%s`: %s\n", formatBroker(broker), w.name, strings.Join(r.Problems, "; ")))
	}
}

// findMedian returns the median of a cell's values. ok is false if it has none.
func (c *comparison) findMedian(title, broker string) (median float64, ok bool) {
	v := slices.Sorted(slices.Values(c.values[cell{title, broker}]))
	if len(v) == 0 {
		return 0, false
	}
	return (v[(len(v)-1)/2] + v[len(v)/2]) / 2, true
}

// formatTable returns the results as Markdown, followed by the problems of all runs.
func (c *comparison) formatTable(chosen []workload) string {
	var b strings.Builder
	m := bench.ThisMachine()
	fmt.Fprintf(&b, "\nMeasured on %s at commit %s on %d cores (%s):\n\n| Measurement |", time.Now().Format(time.DateOnly), c.builder.Version("millrace"), m.Cores, m.CPU)
	for _, broker := range c.brokers {
		fmt.Fprintf(&b, " %s |", formatBroker(broker))
	}
	for _, broker := range c.brokers[1:] {
		fmt.Fprintf(&b, " Ratio to %s |", formatBroker(broker))
	}
	fmt.Fprintf(&b, "\n| --- |%s\n", strings.Repeat(" ---: |", 2*len(c.brokers)-1))
	for _, w := range chosen {
		for _, r := range w.rows {
			title := strings.ReplaceAll(r.title, "{n}", formatNumber(float64(w.countClients())))
			fmt.Fprintf(&b, "| %s | %s |\n", title, strings.Join(c.formatCells(r), " | "))
		}
	}
	if len(c.notes) > 0 {
		b.WriteString("\nThe load generator reported these problems:\n\n" + strings.Join(c.notes, ""))
	}
	return b.String()
}

// formatCells returns the value of each broker, and the ratio of the first broker's value to that
// of each other broker.
func (c *comparison) formatCells(r row) []string {
	var values, ratios []string
	first, _ := c.findMedian(r.title, c.brokers[0])
	for _, broker := range c.brokers {
		value, ratio := "-", "-"
		v, ok := c.findMedian(r.title, broker)
		if ok {
			value = strings.TrimSpace(formatNumber(v) + " " + r.unit)
		}
		switch {
		case r.unit == "" || first <= 0 || v <= 0:
		case v >= 10*first:
			ratio = fmt.Sprintf("1/%d", int(v/first))
		default:
			ratio = fmt.Sprintf("%.2f", first/v)
		}
		values, ratios = append(values, value), append(ratios, ratio)
	}
	return append(values, ratios[1:]...)
}

func formatBroker(name string) string {
	return map[string]string{"millrace": "Millrace", "before": filepath.Base(*before), "mosquitto": "Mosquitto", "floor": "Bare loop"}[name]
}

// formatNumber formats v with thousands separators. A value below 100 that is not an integer gets
// one decimal place.
func formatNumber(v float64) string {
	if v < 100 && v != float64(int(v)) {
		return strconv.FormatFloat(v, 'f', 1, 64)
	}
	s := strconv.FormatFloat(v, 'f', 0, 64)
	for i := len(s) - 3; i > 0; i -= 3 {
		s = s[:i] + "," + s[i:]
	}
	return s
}
