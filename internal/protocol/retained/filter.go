package retained

import (
	"bytes"
	"strings"
)

// matchResult is the result of matching a filter against a topic during a walk.
type matchResult byte

const (
	matched matchResult = iota // the topic matches; continue with the next record
	// the topic does not match; continue at the returned position
	skip
	noMoreMatches // neither this topic nor any later one matches
)

// matchOrSkip matches filter against topic. If the result is skip, it also returns the position at
// which the walk should continue: the first position in topic order at which a match is possible.
// The position is appended to the buffer named next.
//
// Skipping lets a walk avoid most records that do not match. A position is a plain key that refers
// to no record, so it stays valid when the store changes.
func matchOrSkip(filter string, topic, next []byte) (matchResult, []byte) {
	if topic[0] == '$' && (filter[0] == '+' || filter[0] == '#') {
		return skip, append(next, '$'+1) // [MQTT-4.7.2-1]
	}
	plus := -1 // end offset in topic of the last level matched by "+"
	for from := 0; ; {
		want, filterRest, filterMore := strings.Cut(filter, "/")
		if want == "#" {
			return matched, next
		}
		end, topicMore := len(topic), false
		if i := bytes.IndexByte(topic[from:], '/'); i >= 0 {
			end, topicMore = from+i, true
		}
		if want == "+" {
			plus = end
		} else if c := compare(topic[from:end], want); c < 0 {
			return skip, append(append(next, topic[:from]...), want...)
		} else if c > 0 {
			return skipSubtree(topic, plus, next)
		}
		switch {
		case !topicMore && (!filterMore || filterRest == "#"): // "sport/#" matches "sport" too
			return matched, next
		case !topicMore: // only descendants of this topic can match
			next = append(append(next, topic...), '/')
			if level, _, _ := strings.Cut(filterRest, "/"); level != "+" {
				next = append(next, level...)
			}
			return skip, next
		case !filterMore: // the topic has more levels than the filter
			return skipSubtree(topic, plus, next)
		}
		filter, from = filterRest, end+1
	}
}

// skipSubtree returns the result of matchOrSkip for a topic that failed to match after a "+" in the
// filter. Another match is possible only if the level that the most recent "+" matched has a
// different value. skipSubtree therefore skips all topics below that level.
//
// The parameter plus is the offset in topic at which that level ends. It is negative if no "+" has
// matched, in which case there are no more matches.
func skipSubtree(topic []byte, plus int, next []byte) (matchResult, []byte) {
	if plus < 0 {
		return noMoreMatches, next
	}
	return skip, append(append(next, topic[:plus]...), 1)
}

// appendStartKey appends to the given buffer the first position in topic order at which filter can
// match. That position consists of the filter's levels before its first wildcard.
func appendStartKey(filter string, next []byte) []byte {
	if i := strings.IndexAny(filter, "+#"); i >= 0 {
		filter = strings.TrimSuffix(filter[:i], "/")
	}
	return append(next, filter...)
}
