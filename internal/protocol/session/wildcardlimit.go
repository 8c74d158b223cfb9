package session

import (
	"iter"
	"strconv"
	"strings"
)

// wildcardPatternCounts counts the distinct wildcard patterns in one session's filters, in order to
// limit the matching cost that the session imposes on publishers.
//
// The pattern, or form, of a filter records which levels are wildcards, so a/+/c and b/+/d have the
// same pattern. Among filters with the same pattern, at most one can match a given topic. The same
// is true if only the first few levels are compared; these levels form a pattern prefix. To match a
// topic, the router therefore visits at most one tree node per pattern prefix, regardless of the
// number of filters. Without a limit, a client could subscribe to all 65,536 filters that have + or
// w at each of 16 levels, and a publish to w/w/w/... would visit every one.
//
// The keys are pattern prefixes, with 'x' for a literal level and '+' or '#' for a wildcard; the
// values are reference counts. A shared filter has an additional key for each group, because each
// group receives a copy of the message.
type wildcardPatternCounts map[string]*int32

// eachForm returns an iterator over the keys that filter has in a wildcardPatternCounts. A filter
// without wildcards has no keys. Each key is valid only until the next iteration.
//
// A session can join several shared subscription groups on the same filter. The parameter group
// numbers them, starting at 1. It is 0 for a subscription that is not shared.
func eachForm(filter string, group int) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		if !strings.ContainsAny(filter, "+#") {
			return
		}
		form := make([]byte, 0, 64)
		for level := range strings.SplitSeq(filter, "/") {
			kind := byte('x')
			if level == "+" || level == "#" {
				kind = level[0]
			}
			form = append(form, kind)
			if !yield(form) {
				return
			}
		}
		if group > 0 {
			yield(strconv.AppendInt(form, int64(group), 10))
		}
	}
}

// lenWith returns the number of keys that the map would have after adding filter.
func (c wildcardPatternCounts) lenWith(filter string, group int) int {
	n := len(c)
	for key := range eachForm(filter, group) {
		if c[string(key)] == nil {
			n++
		}
	}
	return n
}

func (c wildcardPatternCounts) add(filter string, group int) {
	for key := range eachForm(filter, group) {
		if n := c[string(key)]; n != nil {
			*n++
		} else {
			c[string(key)] = new(int32(1))
		}
	}
}

func (c wildcardPatternCounts) remove(filter string, group int) {
	for key := range eachForm(filter, group) {
		if n := c[string(key)]; *n > 1 {
			*n--
		} else {
			delete(c, string(key))
		}
	}
}

// WildcardPatterns counts the wildcard patterns of several sessions, as Limits.MaxFilterForms does
// for one. Filters must not have a $share prefix. The zero value is empty. It is not safe for
// concurrent use.
type WildcardPatterns struct{ counts wildcardPatternCounts }

// Add counts the patterns of a filter.
func (p *WildcardPatterns) Add(filter string) {
	if p.counts == nil {
		p.counts = wildcardPatternCounts{}
	}
	p.counts.add(filter, 0)
}

// Remove undoes a call of Add.
func (p *WildcardPatterns) Remove(filter string) { p.counts.remove(filter, 0) }

// WouldExceed reports whether the filter has a new pattern, which takes their number above limit.
func (p *WildcardPatterns) WouldExceed(filter string, limit int) bool {
	return p.counts.lenWith(filter, 0) > max(limit, len(p.counts))
}
