package screen

import (
	"unicode/utf8"

	"github.com/gdamore/tcell/v3"
)

// Style says what a text means, which decides how it is drawn.
type Style int

// The styles.
const (
	Plain  Style = iota
	Strong       // a heading, or what counts
	Faint        // what is there to be found when looked for
	Good
	Bad
	Warn
	Chosen // what the next key is about
)

// StyledText is a piece of a line.
type StyledText struct {
	Text  string
	Style Style
}

// Canvas is what a page is drawn on, a line after the other. What does not fit is cut.
type Canvas struct {
	Width, Height int

	screen  tcell.Screen
	colours bool
	line    int
}

func (c *Canvas) style(s Style) tcell.Style {
	d := tcell.StyleDefault
	colour := func(n int) tcell.Style {
		if !c.colours { // tcell would show dark ones in reverse
			return d.Bold(true)
		}
		return d.Foreground(tcell.PaletteColor(n))
	}
	switch s {
	case Strong:
		return d.Bold(true)
	case Faint:
		return d.Dim(true)
	case Good:
		if !c.colours {
			return d
		}
		return colour(2)
	case Bad:
		return colour(1).Bold(true)
	case Warn:
		return colour(5) // yellow cannot be read on white
	case Chosen:
		return d.Reverse(true)
	}
	return d
}

// Line draws texts behind each other, and goes to the next line.
func (c *Canvas) Line(texts ...StyledText) {
	x := 1
	for _, t := range texts {
		x = c.put(x, c.Width, t)
	}
	c.line++
}

// Left is how many lines there is room for.
func (c *Canvas) Left() int { return c.Height - c.line }

// Bottom goes to one of the last lines, counted from 1.
func (c *Canvas) Bottom(n int) { c.line = max(c.line, c.Height-n) }

// put draws a text between two columns, and gives the next one.
func (c *Canvas) put(x, end int, t StyledText) int {
	style := c.style(t.Style)
	for rest := t.Text; rest != "" && x < min(end, c.Width); {
		var width int
		if rest, width = c.screen.Put(x, c.line, rest, style); width == 0 {
			break
		}
		x += width
	}
	return x
}

// Column describes a column of a table.
type Column struct {
	Heading string
	Width   int  // 0: what the others leave
	Right   bool // numbers, of ASCII alone
}

// Table draws headings, and rows of a cell for each column. chosen is the row that stands out, or
// -1.
func (c *Canvas) Table(columns []Column, rows [][]StyledText, chosen int) {
	free := c.Width - 1
	for _, col := range columns {
		free -= col.Width + 2
	}
	row := func(cells []StyledText, all Style) {
		x := 1
		for i, col := range columns {
			if i >= len(cells) {
				break
			}
			t := cells[i]
			if all != Plain {
				t.Style = all
			}
			width := col.Width
			if width == 0 {
				width = max(free, 8)
			}
			at := x
			if n := utf8.RuneCountInString(t.Text); col.Right && n < width {
				at += width - n
			}
			c.put(at, x+width, t)
			x += width + 2
		}
		c.line++
	}
	headings := make([]StyledText, len(columns))
	for i, col := range columns {
		headings[i].Text = col.Heading
	}
	row(headings, Strong)
	for i, cells := range rows {
		if i == chosen {
			c.put(0, c.Width, StyledText{"▶", Plain})
		}
		row(cells, Plain)
	}
}

// Help draws a page of lines that any key leaves.
func (c *Canvas) Help(title string, lines []string) {
	c.Line(StyledText{title, Strong})
	c.Line()
	for _, l := range lines {
		c.Line(StyledText{Text: l})
	}
	c.Bottom(1)
	c.Line(Keys("any key", "back")...)
}

// plainRunes stand for others where a terminal has no Unicode.
var plainRunes = map[rune]string{
	'▶': ">", '▁': "_", '▂': "_", '▃': ".", '▄': "-", '▅': "-", '▆': "=", '▇': "#", '█': "#", '░': ".",
}

// Spark draws values as bars, the highest of them full.
func Spark(values []float64) string {
	top := 0.0
	for _, v := range values {
		top = max(top, v)
	}
	bars := []rune(" ▁▂▃▄▅▆▇█")
	text := make([]rune, len(values))
	for i, v := range values {
		n := 0
		if top > 0 {
			n = int(v/top*float64(len(bars)-1) + 0.5)
		}
		text[i] = bars[n]
	}
	return string(text)
}
