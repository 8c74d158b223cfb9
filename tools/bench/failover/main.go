// Command failover plots how long a queue was unavailable for publishing after each injected node
// fault. It reads the output of `millrace verify -o json` from standard input and writes an SVG to
// standard output.
package main

import (
	"encoding/json"
	"fmt"
	"io"
	"log"
	"math"
	"os"
	"strings"

	"github.com/millrace-mq/millrace/internal/cli/chaos"
)

func main() {
	var r chaos.Result
	if err := json.NewDecoder(os.Stdin).Decode(&r); err != nil {
		log.Fatalf("failover: standard input is not a JSON report from millrace verify: %v", err)
	}
	if len(r.Failovers) == 0 {
		log.Fatal("failover: the report contains no failovers")
	}
	if _, err := io.WriteString(os.Stdout, draw(&r)); err != nil {
		log.Fatal(err)
	}
}

// Size and margins of the chart, in pixels.
const (
	width, height = 830.0, 340.0
	left, right   = 64.0, 250.0
	top, bottom   = 40.0, 40.0
)

// Range of the y axis, in milliseconds. The scale is logarithmic, because restarting all nodes
// takes several seconds.
const minMillis, maxMillis = 1.0, 100_000.0

// kinds lists the fault types to plot, with the color and legend label of each.
var kinds = []struct{ cause, colour, name string }{
	{"kill", "#2563eb", "node killed"},
	{"pause", "#b45309", "node paused"},
	{"stop", "#15803d", "node restarted"},
	{"kill all", "#b91c1c", "all nodes killed and restarted"},
}

func y(ms float64) float64 {
	part := math.Log(min(max(ms, minMillis), maxMillis)/minMillis) / math.Log(maxMillis/minMillis)
	return height - bottom - part*(height-top-bottom)
}

// draw returns an SVG scatter plot with one dot per failover. The legend shows the p50, p99 and
// maximum duration for each fault type.
func draw(r *chaos.Result) string {
	var b strings.Builder
	end := r.Failovers[len(r.Failovers)-1].After
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %g %g" font-family="sans-serif" font-size="12" fill="#444">
<rect width="%g" height="%g" fill="#fff"/>
<text x="%g" y="22" font-size="14">Time until all partitions accepted messages again, in ms (%d failovers)</text>
`, width, height, width, height, left, len(r.Failovers))
	for ms := minMillis; ms <= maxMillis; ms *= 10 {
		fmt.Fprintf(&b, `<line x1="%g" x2="%g" y1="%.1f" y2="%.1f" stroke="#ddd"/><text x="%g" y="%.1f" text-anchor="end">%g</text>`+"\n", left, width-right, y(ms), y(ms), left-6, y(ms)+4, ms)
	}
	at := top + 10
	for _, k := range kinds {
		if r.Times(k.cause) == 0 {
			continue
		}
		for _, f := range r.Failovers {
			if f.Cause == k.cause {
				fmt.Fprintf(&b, `<circle cx="%.1f" cy="%.1f" r="2.5" fill="%s" fill-opacity="0.7"><title>%.1f ms</title></circle>`+"\n", left+f.After/end*(width-left-right), y(f.Took), k.colour, f.Took)
			}
		}
		fmt.Fprintf(&b, `<text x="%g" y="%g" fill="%s">%s, %d times</text><text x="%g" y="%g">p50 %.0f, p99 %.0f, max %.0f ms</text>`+"\n",
			width-right+10, at, k.colour, k.name, r.Times(k.cause), width-right+10, at+15, r.Quantile(k.cause, 50), r.Quantile(k.cause, 99), r.Quantile(k.cause, 100))
		at += 42
	}
	fmt.Fprintf(&b, `<text x="%g" y="%g">elapsed time (%.0f minutes total)</text>`+"\n</svg>\n", left, height-12, end/60)
	return b.String()
}
