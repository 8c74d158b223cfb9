package message

import (
	"strconv"
	"strings"
)

// PurgeMark returns a prefix for Message.Author. It states that the message is newer than the purge
// with the given number, and than all earlier purges.
func PurgeMark(number uint64) string { return "#" + strconv.FormatUint(number, 10) + ":" }

// HasPurgeMark reports whether a Message.Author begins with a PurgeMark.
func HasPurgeMark(author string) bool { return strings.HasPrefix(author, "#") }

// SplitAuthor splits a Message.Author into the publisher's identity, which may be empty, and the
// number of its PurgeMark. A malformed mark stays part of the identity.
func SplitAuthor(author string) (identity string, purge uint64, marked bool) {
	if !HasPurgeMark(author) {
		return author, 0, false
	}
	number, identity, found := strings.Cut(author[1:], ":")
	purge, err := strconv.ParseUint(number, 10, 64)
	if !found || err != nil {
		return author, 0, false
	}
	return identity, purge, true
}
