package top

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/screen"
)

// listTab is one of the lists that Tab switches between.
type listTab struct {
	name    string // of all
	one     string // what each of them is
	counted bool   // it is of Busy
	columns []screen.Column
	rows    func(*Sample) []row // as they are sorted before anybody says otherwise
	// open looks closely at one; nil: there is no more to be known.
	open func(ctx context.Context, node AdminClient, name string) ([]detailTable, error)
}

// row is a line of a list. The first cell is its name.
type row []cell

// cell is a text, or a number with how it is written.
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
		rows := t.rows[:min(len(t.rows), max(c.Left()-2, 0))]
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

// listTabState is the user's choices for a list.
type listTabState struct {
	name    string // of the line that is chosen
	at      int    // where that is
	by      int    // column that it is sorted by, from 1; 0: as it comes
	reverse bool
	filter  string
}

// key obeys one that is about lines and their order.
func (v *listTabState) key(key string, columns int) {
	const page = 10
	switch key {
	case "Up":
		v.move(-1)
	case "Down":
		v.move(1)
	case "PgUp":
		v.move(-page)
	case "PgDn":
		v.move(page)
	case "Home":
		v.at, v.name = 0, ""
	case "End":
		v.at, v.name = 1<<30, ""
	case "s":
		v.by = v.by%columns + 1
	case "r":
		v.reverse = !v.reverse
	}
}

func (v *listTabState) move(by int) { v.at, v.name = max(v.at+by, 0), "" }

// edit takes a key of the filter; false ends it.
func (v *listTabState) edit(key string) bool {
	switch {
	case key == "Enter":
		return false
	case key == "Esc":
		v.filter = ""
		return false
	case key == "Backspace":
		_, n := utf8.DecodeLastRuneInString(v.filter)
		v.filter = v.filter[:len(v.filter)-n]
	case utf8.RuneCountInString(key) == 1:
		v.filter += key
	}
	return true
}

// sorted gives the rows that are wanted, in their order.
func (v *listTabState) sorted(rows []row) []row {
	rows = slices.DeleteFunc(rows, func(r row) bool { return !strings.Contains(r[0].text, v.filter) })
	if v.by > 0 {
		slices.SortStableFunc(rows, func(a, b row) int {
			x, y := a[v.by-1], b[v.by-1]
			if v.by == 1 {
				return cmp.Compare(x.text, y.text)
			}
			return cmp.Or(cmp.Compare(y.number, x.number), cmp.Compare(x.text, y.text))
		})
	}
	if v.reverse {
		slices.Reverse(rows)
	}
	return rows
}

// draw shows as many lines as there is room for, around the one that is chosen, which keeps its
// place in the order when others come and go.
func (v *listTabState) draw(c *screen.Canvas, l *listTab, x *Sample) {
	rows := v.sorted(l.rows(x))
	if at := slices.IndexFunc(rows, func(r row) bool { return r[0].text == v.name }); v.name != "" && at >= 0 {
		v.at = at
	}
	v.at = max(min(v.at, len(rows)-1), 0)
	v.name = ""
	if len(rows) > 0 {
		v.name = rows[v.at][0].text
	}
	columns := slices.Clone(l.columns)
	if v.by > 0 {
		columns[v.by-1].Heading += "*"
	}
	room := max(c.Left()-3, 1)
	from := max(min(v.at-room/2, len(rows)-room), 0)
	rows = rows[from:min(from+room, len(rows))]
	c.Table(columns, texts(rows), v.at-from)
	if len(rows) == 0 {
		c.Line(screen.StyledText{Text: "none", Style: screen.Faint})
	}
}
