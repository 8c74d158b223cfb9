// Package chart draws line charts as SVG images.
package chart

import (
	"fmt"
	"math"
	"slices"
	"strings"
)

// The size of a chart in pixels.
const width, height = 720.0, 340.0

// Plot is a line chart whose axes both start at zero. Each axis needs a value above zero.
type Plot struct {
	Title, X string // X labels the horizontal axis
	Lines    []Line
}

// Line is a series of at least one point, in ascending order of X.
type Line struct {
	Name   string
	Points []Point
}

// Point is one value of a Line.
type Point struct{ X, Y float64 }

// Grid renders several charts as one image with two columns.
func Grid(plots ...*Plot) string {
	var b strings.Builder
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %g %g">`+"\n", 2*width, height*float64((len(plots)+1)/2))
	for i, p := range plots {
		fmt.Fprintf(&b, `<svg x="%g" y="%g" width="%g" height="%g">%s</svg>`+"\n", width*float64(i%2), height*float64(i/2), width, height, p.SVG())
	}
	return b.String() + "</svg>\n"
}

// SVG renders the chart. Each line is labeled at its end, and labels are moved apart if they would
// overlap.
func (c *Plot) SVG() string {
	const left, right, top, bottom = 56.0, 150.0, 40.0, 56.0
	var most Point
	for _, l := range c.Lines {
		for _, p := range l.Points {
			most.X, most.Y = max(most.X, p.X), max(most.Y, p.Y)
		}
	}
	step := Point{round(most.X / 5), round(most.Y / 5)}
	most.Y = math.Ceil(most.Y/step.Y) * step.Y
	x := func(v float64) float64 { return left + v/most.X*(width-left-right) }
	y := func(v float64) float64 { return height - bottom - v/most.Y*(height-top-bottom) }
	var b strings.Builder
	fmt.Fprintf(&b, `<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %g %g" font-family="sans-serif" font-size="12" fill="#444">
<rect width="%g" height="%g" fill="#fff"/>
<text x="%g" y="22" font-size="14">%s</text>
<text x="%g" y="%g" text-anchor="middle">%s</text>
`, width, height, width, height, left, c.Title, (left+width-right)/2, height-12, c.X)
	for v := 0.0; v <= most.Y*1.001; v += step.Y {
		fmt.Fprintf(&b, `<line x1="%g" x2="%g" y1="%.1f" y2="%.1f" stroke="#ddd"/><text x="%g" y="%.1f" text-anchor="end">%g</text>`+"\n", left, width-right, y(v), y(v), left-6, y(v)+4, v)
	}
	for v := 0.0; v <= most.X*1.001; v += step.X {
		fmt.Fprintf(&b, `<text x="%.1f" y="%g" text-anchor="middle">%s</text>`+"\n", x(v), height-bottom+16, short(v))
	}
	ends := slices.Clone(c.Lines)
	slices.SortFunc(ends, func(a, b Line) int { return int(math.Copysign(1, last(b).Y-last(a).Y)) })
	colours := []string{"#2563eb", "#15803d", "#b45309", "#be185d", "#6d28d9", "#0e7490"}
	at := 0.0 // y position of the previous label
	for i, l := range ends {
		colour := colours[i%len(colours)]
		var points []string
		for _, p := range l.Points {
			points = append(points, fmt.Sprintf("%.1f,%.1f", x(p.X), y(p.Y)))
			if len(l.Points) <= 20 { // more markers would hide the line
				fmt.Fprintf(&b, `<circle cx="%.1f" cy="%.1f" r="3" fill="%s"/>`, x(p.X), y(p.Y), colour)
			}
		}
		at = max(at+14, y(last(l).Y)+4)
		fmt.Fprintf(&b, `<polyline points="%s" fill="none" stroke="%s" stroke-width="1.5"/><text x="%.1f" y="%.1f" fill="%s">%s</text>`+"\n",
			strings.Join(points, " "), colour, x(last(l).X)+8, at, colour, l.Name)
	}
	b.WriteString("</svg>\n")
	return b.String()
}

func last(l Line) Point { return l.Points[len(l.Points)-1] }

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
