package message

import (
	"strconv"
	"strings"
)

// Message.Author can begin with marks: first a Watch, then a purge mark. They are kept there
// because the author stays with a message on disk, on other nodes and in a stub, and never reaches
// a subscriber.

const watchPrefix = "#>"

// Watch is a publisher's request for the delivery events of one client. Neither field contains a
// null character.
type Watch struct {
	Client string // global client ID
	ID     string // chosen by the publisher
}

// Mark returns the prefix for Message.Author.
func (w Watch) Mark() string { return watchPrefix + w.Client + "\x00" + w.ID + "\x00" }

// IsWatched reports whether the message has a Watch.
func (m *Message) IsWatched() bool { return strings.HasPrefix(m.Author, watchPrefix) }

// Watch returns the message's Watch, or the zero value if it has none.
func (m *Message) Watch() Watch {
	w, _ := cutWatch(m.Author)
	return w
}

func cutWatch(author string) (w Watch, rest string) {
	rest, isWatched := strings.CutPrefix(author, watchPrefix)
	if isWatched {
		w.Client, rest, _ = strings.Cut(rest, "\x00")
		w.ID, rest, _ = strings.Cut(rest, "\x00")
	}
	return w, rest
}

// PurgeMark returns a prefix for Message.Author. It states that the message is newer than the purge
// with the given number, and than all earlier purges.
func PurgeMark(number uint64) string { return "#" + strconv.FormatUint(number, 10) + ":" }

// HasMark reports whether a Message.Author begins with a Watch or a PurgeMark.
func HasMark(author string) bool { return strings.HasPrefix(author, "#") }

// SplitAuthor splits a Message.Author into the publisher's identity, which may be empty, and the
// number of its PurgeMark. A malformed purge mark stays part of the identity.
func SplitAuthor(author string) (identity string, purge uint64, marked bool) {
	if _, author = cutWatch(author); !HasMark(author) {
		return author, 0, false
	}
	number, identity, found := strings.Cut(author[1:], ":")
	purge, err := strconv.ParseUint(number, 10, 64)
	if !found || err != nil {
		return author, 0, false
	}
	return identity, purge, true
}
