package top

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/cli/screen"
)

// listTab describes one tab of the view, such as Queues or Clients.
type listTab struct {
	name           string // tab title, such as "Queues"
	itemNoun       string // noun for one row, such as "queue"
	usesTopTalkers bool   // whether the rows come from TopTalkers
	columns        []screen.Column
	rows           func(*Sample) []row // returns the rows in their default order
	// open fetches the detail view of the named row. It is nil if the tab has no detail view.
	open func(ctx context.Context, node AdminClient, name string) ([]detailTable, error)
}

// row is a table row. Its first cell holds the name that identifies it.
type row []cell

// cell is a table cell. A numeric cell also holds its value for sorting.
type cell struct {
	text   string
	number float64
}

func number[N uint64 | int | float64](n N) cell {
	return cell{screen.Count(int(n)), float64(n)}
}

func size[N uint64 | int64 | int | float64](n N) cell {
	return cell{screen.Size(float64(n)), float64(n)}
}

// detailTable is one section of the details of a client or a queue.
type detailTable struct {
	title   string
	columns []screen.Column
	rows    []row
}

func (t *detailTable) draw(c *screen.Canvas) {
	if t.title != "" {
		c.Line(screen.StyledText{Text: t.title})
	}
	if len(t.columns) > 0 {
		rows := t.rows[:min(len(t.rows), max(c.LinesLeft()-2, 0))]
		c.Table(t.columns, texts(rows), -1)
	}
}

func texts(rows []row) [][]screen.StyledText {
	all := make([][]screen.StyledText, len(rows))
	for i, r := range rows {
		for _, cell := range r {
			all[i] = append(all[i], screen.StyledText{Text: cell.text})
		}
	}
	return all
}

// listTabState holds the selection, sort order and filter of one tab.
type listTabState struct {
	name       string // name of the selected row
	selected   int    // index of the selected row
	sortColumn int    // sort column, counted from 1; 0 means the default order
	reverse    bool
	filter     string
}

// handleKey handles a key that moves the selection or changes the sort order.
func (s *listTabState) handleKey(key string, columns int) {
	const page = 10
	switch key {
	case "Up":
		s.move(-1)
	case "Down":
		s.move(1)
	case "PgUp":
		s.move(-page)
	case "PgDn":
		s.move(page)
	case "Home":
		s.selected, s.name = 0, ""
	case "End":
		s.selected, s.name = 1<<30, ""
	case "s":
		s.sortColumn = s.sortColumn%columns + 1
	case "r":
		s.reverse = !s.reverse
	}
}

func (s *listTabState) move(by int) { s.selected, s.name = max(s.selected+by, 0), "" }

// editFilter applies a key press to the filter text. It returns false when editing is finished.
func (s *listTabState) editFilter(key string) bool {
	switch {
	case key == "Enter":
		return false
	case key == "Esc":
		s.filter = ""
		return false
	case key == "Backspace":
		_, n := utf8.DecodeLastRuneInString(s.filter)
		s.filter = s.filter[:len(s.filter)-n]
	case utf8.RuneCountInString(key) == 1:
		s.filter += key
	}
	return true
}

// sorted filters and sorts rows in place and returns the result.
func (s *listTabState) sorted(rows []row) []row {
	rows = slices.DeleteFunc(rows, func(r row) bool { return !strings.Contains(r[0].text, s.filter) })
	if s.sortColumn > 0 {
		slices.SortStableFunc(rows, func(a, b row) int {
			x, y := a[s.sortColumn-1], b[s.sortColumn-1]
			if s.sortColumn == 1 {
				return cmp.Compare(x.text, y.text)
			}
			return cmp.Or(cmp.Compare(y.number, x.number), cmp.Compare(x.text, y.text))
		})
	}
	if s.reverse {
		slices.Reverse(rows)
	}
	return rows
}

// draw draws as many rows as fit, centered on the selected row. The selection follows the row's
// name when other rows are added or removed.
func (s *listTabState) draw(c *screen.Canvas, l *listTab, x *Sample) {
	rows := s.sorted(l.rows(x))
	if at := slices.IndexFunc(rows, func(r row) bool { return r[0].text == s.name }); s.name != "" && at >= 0 {
		s.selected = at
	}
	s.selected = max(min(s.selected, len(rows)-1), 0)
	s.name = ""
	if len(rows) > 0 {
		s.name = rows[s.selected][0].text
	}
	columns := slices.Clone(l.columns)
	if s.sortColumn > 0 {
		columns[s.sortColumn-1].Heading += "*"
	}
	room := max(c.LinesLeft()-3, 1)
	from := max(min(s.selected-room/2, len(rows)-room), 0)
	rows = rows[from:min(from+room, len(rows))]
	c.Table(columns, texts(rows), s.selected-from)
	if len(rows) == 0 {
		c.Line(screen.StyledText{Text: "none", Style: screen.Faint})
	}
}
