package main

import (
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// terminal tells whether a person sees what is written to w, or types what is read from it.
func terminal(w any) bool {
	f, ok := w.(*os.File)
	if !ok {
		return false
	}
	info, err := f.Stat()
	if err != nil || info.Mode()&os.ModeCharDevice == 0 {
		return false
	}
	null, err := os.Stat(os.DevNull)
	return err != nil || !os.SameFile(info, null)
}

// textTable writes rows in columns that line up: numbers to the right, text to the left. Headings
// are bold on a terminal.
type textTable struct {
	w        io.Writer
	headings []string
	bold     bool
	widths   []int // of rows that were written
	begun    bool
}

func newTextTable(w io.Writer, headings ...string) *textTable {
	return &textTable{
		w: w, headings: headings, widths: make([]int, len(headings)),
		bold: terminal(w) && os.Getenv("NO_COLOR") == "" && os.Getenv("TERM") != "dumb",
	}
}

// write writes rows, below the headings when they are the first.
func (t *textTable) write(rows [][]string) error {
	numeric := make([]bool, len(t.headings))
	for i, h := range t.headings {
		t.widths[i], numeric[i] = max(t.widths[i], utf8.RuneCountInString(h)), len(rows) > 0
		for _, r := range rows {
			r[i] = visible(r[i])
			t.widths[i] = max(t.widths[i], utf8.RuneCountInString(r[i]))
			if _, err := strconv.ParseUint(r[i], 10, 64); err != nil {
				numeric[i] = false
			}
		}
	}
	var b strings.Builder
	line := func(cells []string) string {
		b.Reset()
		for i, c := range cells {
			gap := strings.Repeat(" ", t.widths[i]-utf8.RuneCountInString(c))
			if i > 0 {
				b.WriteString("  ")
			}
			if numeric[i] {
				b.WriteString(gap + c)
			} else {
				b.WriteString(c + gap)
			}
		}
		return strings.TrimRight(b.String(), " ")
	}
	if !t.begun {
		t.begun = true
		text := line(t.headings)
		if t.bold {
			text = "\x1b[1m" + text + "\x1b[0m"
		}
		if _, err := fmt.Fprintln(t.w, text); err != nil {
			return err
		}
	}
	for _, r := range rows {
		if _, err := fmt.Fprintln(t.w, line(r)); err != nil {
			return err
		}
	}
	return nil
}

// visible is text that can do nothing to a terminal.
func visible(s string) string {
	if strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) || !utf8.ValidString(s) {
		return strconv.Quote(s)
	}
	return s
}
