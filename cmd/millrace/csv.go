package main

import (
	"encoding/base64"
	"io"
	"regexp"
	"strings"
	"unicode"
	"unicode/utf8"
)

// binaryPrefix marks a cell whose value is not text, and is therefore encoded.
const binaryPrefix = "base64:"

var (
	// needsApostrophe matches a formula, and text that could be mistaken for an escaped cell.
	needsApostrophe = regexp.MustCompile(`^(\s*[=+\-@]|[\t\r']|` + binaryPrefix + `)`)
	decimalNumber   = regexp.MustCompile(`^ *[-+]?(\d+(\.\d*)?|\.\d+)([eE][-+]?\d+)?\s*$`)
)

// writeCSVRow writes text that clients chose as a row of CSV (RFC 4180), so that a spreadsheet runs
// none of it. Unlike encoding/csv, it also quotes semicolons and tabs, at which spreadsheets split.
func writeCSVRow(w io.Writer, values ...string) error {
	cells := make([]string, len(values))
	for i, value := range values {
		cells[i] = escapeCell(value)
		if strings.ContainsAny(cells[i], "\",;\t\r\n") {
			cells[i] = `"` + strings.ReplaceAll(cells[i], `"`, `""`) + `"`
		}
	}
	_, err := io.WriteString(w, strings.Join(cells, ",")+"\n")
	return err
}

// escapeCell encodes binary data, and puts an apostrophe before a formula. Both can be reversed.
func escapeCell(value string) string {
	isBinary := func(r rune) bool { return unicode.IsControl(r) && r != '\t' && r != '\r' && r != '\n' }
	switch {
	case !utf8.ValidString(value) || strings.ContainsFunc(value, isBinary):
		return binaryPrefix + base64.StdEncoding.EncodeToString([]byte(value))
	case needsApostrophe.MatchString(value) && !decimalNumber.MatchString(value):
		return "'" + value
	}
	return value
}
