package main

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/platform/logging"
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
			if numeric[i] {
				_, err := strconv.ParseUint(r[i], 10, 64)
				numeric[i] = err == nil
			}
		}
	}
	text := make([]byte, 0, 100*len(rows))
	if !t.wroteHeadings {
		t.wroteHeadings = true
		text = t.appendRow(nil, t.headings, numeric)
		if t.bold {
			text = fmt.Appendf(nil, "\x1b[1m%s\x1b[0m", text)
		}
		text = append(text, '\n')
	}
	for _, r := range rows {
		text = append(t.appendRow(text, r, numeric), '\n')
	}
	_, err := t.w.Write(text)
	return err
}

// appendRow appends padded cells, with numeric columns aligned to the right.
func (t *textTable) appendRow(text []byte, cells []string, numeric []bool) []byte {
	for i, c := range cells {
		gap := strings.Repeat(" ", t.widths[i]-utf8.RuneCountInString(c))
		if numeric[i] {
			text = append(append(text, gap...), c...)
		} else {
			text = append(append(text, c...), gap...)
		}
		text = append(text, "  "...)
	}
	return bytes.TrimRight(text, " ")
}

// printable returns s, quoted if it contains control characters or invalid UTF-8, so that it is
// safe to print to a terminal.
func printable(s string) string {
	if strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) || !utf8.ValidString(s) {
		return strconv.Quote(s)
	}
	return s
}

// writeJSON writes v as one line of JSON. On a terminal, it also escapes the control characters
// that JSON permits.
func writeJSON(w io.Writer, v any) error {
	var line bytes.Buffer
	e := json.NewEncoder(&line)
	e.SetEscapeHTML(false)
	if err := e.Encode(v); err != nil {
		return err
	}
	return writeJSONLines(w, line.Bytes())
}

// writeJSONLines is like writeJSON for values that are already encoded.
func writeJSONLines(w io.Writer, text []byte) error {
	if escaped := logging.Escape(text); len(escaped) > len(text) && isTerminal(w) {
		text = escaped
	}
	_, err := w.Write(text)
	return err
}
