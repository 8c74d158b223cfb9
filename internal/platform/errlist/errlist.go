// Package errlist limits the errors about a file. A file of the wrong kind can have a problem on
// every line, or one line of megabytes.
package errlist

import (
	"errors"
	"fmt"
	"strings"
)

const (
	maxErrors = 50
	maxBytes  = 1000 // of one error
)

// Join is like errors.Join, but keeps only the first 50 errors and shortens their texts. A last
// error then gives the number of the others. errs must not contain nil.
func Join(errs []error) error {
	var kept []error
	for _, err := range errs[:min(len(errs), maxErrors)] {
		if len(err.Error()) > maxBytes {
			err = shortened{err}
		}
		kept = append(kept, err)
	}
	if len(errs) > maxErrors {
		kept = append(kept, fmt.Errorf("and %d more; check that this is the right file", len(errs)-maxErrors))
	}
	return errors.Join(kept...)
}

type shortened struct{ error }

func (e shortened) Error() string { return Shorten(e.error.Error()) }
func (e shortened) Unwrap() error { return e.error }

// Shorten cuts the middle out of a text of more than 1,000 bytes. An error begins with its place
// and ends with its cause, so both remain.
func Shorten(text string) string {
	if len(text) <= maxBytes {
		return text
	}
	const gap = " ... "
	const half = (maxBytes - len(gap)) / 2
	return strings.ToValidUTF8(text[:half]+gap+text[len(text)-half:], "")
}
