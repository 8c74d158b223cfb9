package screen

import (
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/gdamore/tcell/v3"
)

// Style is the semantic role of a piece of text. It determines the color and weight.
type Style int

// Text styles.
const (
	Plain  Style = iota
	Strong       // headings and important values
	Faint        // secondary information
	Good
	Bad
	Warn
	Selected // the current selection
)

// StyledText is a run of text in one style.
type StyledText struct {
	Text  string
	Style Style
}

// Canvas is the surface on which a Page draws, line by line from the top. Text that does not fit is
// clipped.
type Canvas struct {
	Width, Height int

	screen  tcell.Screen
	colours bool
	line    int
}

func (c *Canvas) style(s Style) tcell.Style {
	d := tcell.StyleDefault
	colour := func(n int) tcell.Style {
		if !c.colours { // without color, tcell would draw dark colors in reverse video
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
		return colour(5) // magenta, because yellow is unreadable on white
	case Selected:
		return d.Reverse(true)
	}
	return d
}

// Line draws texts side by side and advances to the next line.
func (c *Canvas) Line(texts ...StyledText) {
	x := 1
	for _, t := range texts {
		x = c.put(x, c.Width, t)
	}
	c.line++
}

// LinesLeft returns the number of unused lines.
func (c *Canvas) LinesLeft() int { return c.Height - c.line }

// Bottom skips to the nth line from the bottom, where 1 is the last line. It never moves up.
func (c *Canvas) Bottom(n int) { c.line = max(c.line, c.Height-n) }

// put draws t starting at column x, clipped at column end. It returns the next free column.
func (c *Canvas) put(x, end int, t StyledText) int {
	style := c.style(t.Style)
	for rest := strings.Map(replaceControl, t.Text); rest != "" && x < min(end, c.Width); {
		var width int
		rest, width = c.screen.Put(x, c.line, rest, style)
		if width == 0 {
			break
		}
		x += width
	}
	return x
}

// replaceControl keeps the control characters in a client's text from reaching the terminal.
func replaceControl(r rune) rune {
	if unicode.IsControl(r) || unicode.Is(unicode.Bidi_Control, r) {
		return unicode.ReplacementChar
	}
	return r
}

// Column describes a column of a table.
type Column struct {
	Heading string
	Width   int  // in characters; 0 means all remaining space
	Right   bool // right-align; for ASCII text such as numbers
}

// Table draws a heading line followed by rows, which have one cell per column. The row whose index
// equals selectedRow is marked as selected. Pass -1 to select no row.
func (c *Canvas) Table(columns []Column, rows [][]StyledText, selectedRow int) {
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
		if i == selectedRow {
			c.put(0, c.Width, StyledText{"▶", Plain})
		}
		row(cells, Plain)
	}
}

// Help draws a help screen with a footer that prompts the user to press any key.
func (c *Canvas) Help(title string, lines []string) {
	c.Line(StyledText{title, Strong})
	c.Line()
	for _, l := range lines {
		c.Line(StyledText{Text: l})
	}
	c.Bottom(1)
	c.Line(Keys("any key", "back")...)
}

// plainRunes holds ASCII fallbacks for terminals without Unicode support.
var plainRunes = map[rune]string{
	'▶': ">", '▁': "_", '▂': "_", '▃': ".", '▄': "-", '▅': "-", '▆': "=", '▇': "#", '█': "#", '░': ".",
}

// Spark renders values as a sparkline, scaled so that the largest value is a full bar.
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
