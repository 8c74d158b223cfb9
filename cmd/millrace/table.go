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

// isTerminal reports whether the reader or writer w is a terminal.
func isTerminal(w any) bool {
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

// textTable writes rows in aligned columns. Numbers are right-aligned and text is left-aligned.
// Headings are bold on a terminal.
type textTable struct {
	w             io.Writer
	headings      []string
	bold          bool
	widths        []int // column widths, from the rows written so far
	wroteHeadings bool
}

func newTextTable(w io.Writer, headings ...string) *textTable {
	return &textTable{
		w: w, headings: headings, widths: make([]int, len(headings)),
		bold: isTerminal(w) && os.Getenv("NO_COLOR") == "" && os.Getenv("TERM") != "dumb",
	}
}

// write prints rows. The first call also prints the headings.
func (t *textTable) write(rows [][]string) error {
	numeric := make([]bool, len(t.headings))
	for i, h := range t.headings {
		t.widths[i], numeric[i] = max(t.widths[i], utf8.RuneCountInString(h)), len(rows) > 0
		for _, r := range rows {
			r[i] = printable(r[i])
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
	if !t.wroteHeadings {
		t.wroteHeadings = true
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

// printable returns s, quoted if it contains control characters or invalid UTF-8, so that it is
// safe to print to a terminal.
func printable(s string) string {
	if strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) || !utf8.ValidString(s) {
		return strconv.Quote(s)
	}
	return s
}
