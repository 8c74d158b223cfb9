package main

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// chart is a line chart whose axes both start at zero.
type chart struct {
	title, x string
	lines    []line
}

type line struct {
	name   string
	points []point
}

type point struct{ x, y float64 }

// svg renders the chart. Each line is labeled at its end, and labels are moved apart if they would
// overlap.
func (c *chart) svg() string {
	const width, height, left, right, top, bottom = 720.0, 340.0, 56.0, 150.0, 40.0, 56.0
	var most point
	for _, l := range c.lines {
		for _, p := range l.points {
			most.x, most.y = max(most.x, p.x), max(most.y, p.y)
		}
	}
	step := point{round(most.x / 5), round(most.y / 5)}
	most.y = math.Ceil(most.y/step.y) * step.y
	x := func(v float64) float64 { return left + v/most.x*(width-left-right) }
	y := func(v float64) float64 { return height - bottom - v/most.y*(height-top-bottom) }
	var b strings.Builder
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %g %g" font-family="sans-serif" font-size="12" fill="#444">
<rect width="%g" height="%g" fill="#fff"/>
<text x="%g" y="22" font-size="14">%s</text>
<text x="%g" y="%g" text-anchor="middle">%s</text>
`, width, height, width, height, left, c.title, (left+width-right)/2, height-12, c.x)
	for v := 0.0; v <= most.y*1.001; v += step.y {
		fmt.Fprintf(&b, `<line x1="%g" x2="%g" y1="%.1f" y2="%.1f" stroke="#ddd"/><text x="%g" y="%.1f" text-anchor="end">%g</text>`+"\n", left, width-right, y(v), y(v), left-6, y(v)+4, v)
	}
	for v := 0.0; v <= most.x*1.001; v += step.x {
		fmt.Fprintf(&b, `<text x="%.1f" y="%g" text-anchor="middle">%s</text>`+"\n", x(v), height-bottom+16, short(v))
	}
	ends := slices.Clone(c.lines)
	slices.SortFunc(ends, func(a, b line) int { return int(math.Copysign(1, last(b).y-last(a).y)) })
	colours := []string{"#2563eb", "#15803d", "#b45309", "#be185d", "#6d28d9", "#0e7490"}
	at := 0.0 // y position of the previous label
	for i, l := range ends {
		colour := colours[i%len(colours)]
		var points []string
		for _, p := range l.points {
			points = append(points, fmt.Sprintf("%.1f,%.1f", x(p.x), y(p.y)))
			fmt.Fprintf(&b, `<circle cx="%.1f" cy="%.1f" r="3" fill="%s"/>`, x(p.x), y(p.y), colour)
		}
		at = max(at+14, y(last(l).y)+4)
		fmt.Fprintf(&b, `<polyline points="%s" fill="none" stroke="%s" stroke-width="1.5"/><text x="%.1f" y="%.1f" fill="%s">%s</text>`+"\n",
			strings.Join(points, " "), colour, x(last(l).x)+8, at, colour, l.name)
	}
	b.WriteString("</svg>\n")
	return b.String()
}

func last(l line) point { return l.points[len(l.points)-1] }

// round returns an axis step close to v: 1, 2 or 5 times a power of ten.
func round(v float64) float64 {
	unit := math.Pow(10, math.Floor(math.Log10(v)))
	for _, by := range []float64{1, 2, 5} {
		if v <= by*unit*1.2 {
			return by * unit
		}
	}
	return 10 * unit
}

func short(v float64) string {
	if v >= 1000 {
		return fmt.Sprintf("%gk", v/1000)
	}
	return fmt.Sprintf("%g", v)
}
