package users

import (
	"bufio"
	"cmp"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

// sheetReader reads the rows of a user import, as spreadsheets and people write them.
type sheetReader struct {
	*csv.Reader
	limited *io.LimitedReader // ends the input within a row that is too long
	// isPadded is true if the header has spaces around its names. Only then are the values trimmed,
	// because a password can begin or end with a space.
	isPadded bool
}

// maxRowBytes bounds the memory for a row. It leaves room for the longest password.
const maxRowBytes = 256 << 10

var errRowTooLong = BatchError{"a row is longer than 256 KiB; check that the file is CSV, and that each quote is closed"}

// newSheetReader takes the separator from the header, whose names contain none of the candidates.
func newSheetReader(r io.Reader) (*sheetReader, error) {
	limited := &io.LimitedReader{R: textfile.NewReader(r), N: maxRowBytes}
	in := bufio.NewReader(limited)
	var start strings.Builder
	var header string
	for err := error(nil); strings.TrimSpace(header) == "" && err == nil; {
		if header, err = in.ReadString('\n'); err != nil && err != io.EOF {
			return nil, err
		}
		start.WriteString(header)
	}
	if err := textfile.CheckLineBreaks("input", []byte(start.String())); err != nil {
		return nil, BatchError{err.Error()}
	} else if limited.N == 0 {
		return nil, errRowTooLong
	}
	s := &sheetReader{limited: limited, Reader: csv.NewReader(io.MultiReader(strings.NewReader(start.String()), in))}
	if i := strings.IndexAny(header, ",;\t"); i >= 0 {
		s.Comma = rune(header[i])
		s.isPadded = strings.Contains(header, header[i:i+1]+" ") || strings.Contains(header, " "+header[i:i+1])
	}
	// Trimming would also skip empty fields between tabs.
	s.TrimLeadingSpace = s.isPadded && s.Comma != '\t'
	s.FieldsPerRecord = -1
	return s, nil
}

// readRow returns the next row that is not blank.
func (s *sheetReader) readRow() ([]string, error) {
	for {
		s.limited.N = maxRowBytes
		fields, err := s.Read()
		if s.limited.N == 0 {
			return nil, errRowTooLong
		} else if err != nil {
			return nil, err
		}
		for i := 0; s.isPadded && i < len(fields); i++ {
			fields[i] = strings.TrimSpace(fields[i])
		}
		if slices.ContainsFunc(fields, func(field string) bool { return strings.TrimSpace(field) != "" }) {
			return fields, nil
		}
	}
}

const separatorHint = "give one field per column, and quote a field that contains the separator"

// emqxColumns maps the column names of EMQX's user files to those of Columns.
var emqxColumns = map[string]string{"user_id": "username", "is_superuser": "superuser"}

// checkHeader returns the names of the columns, of which some may be empty. Its errors do not quote
// the fields, because they may be a user and a password.
func checkHeader(fields []string) ([]string, error) {
	known := append(slices.Insert(Columns(), 1, "password"), "salt")
	for i, name := range fields {
		name = strings.ToLower(strings.TrimSpace(name))
		name = cmp.Or(emqxColumns[name], name)
		fields[i] = name
		if name != "" && (!slices.Contains(known, name) || slices.Index(fields, name) < i) {
			return nil, fmt.Errorf("column %d is unknown or repeated: the first row must name columns from %s, separated by commas, semicolons or tabs; "+
				"from a spreadsheet, save the file as CSV UTF-8", i+1, strings.Join(known, ","))
		}
	}
	if !slices.Contains(fields, "username") {
		return nil, errors.New("the column username is missing")
	}
	return fields, nil
}
