package session

import (
	"iter"
	"strconv"
	"strings"
)

// wildcardPatternCounts counts the forms of one session's wildcard filters, to bound what they cost
// every publisher.
//
// The form of a filter says which of its levels are wildcards: a/+/c and b/+/d have the same. Of
// the filters of one form a topic agrees with one at most, and so a router visits no more nodes
// for a topic than the forms have beginnings, however many filters there are. Without a bound the
// 65,536 filters that have + or w at each of 16 levels would all be visited for w/w/w/...
//
// The keys are the beginnings: x for a level that is none, + and #. A filter that is shared in
// several groups has a key more for each of them, as each group is to get a copy.
type wildcardPatternCounts map[string]*int32

// eachForm gives the keys of a filter, none if it has no wildcard. group is the number of the group
// among those that share it, 0 for none. A key counts until the next one.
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
			if form = append(form, kind); !yield(form) {
				return
			}
		}
		if group > 0 {
			yield(strconv.AppendInt(form, int64(group), 10))
		}
	}
}

// with is how many keys there are once a filter has come.
func (f wildcardPatternCounts) with(filter string, group int) int {
	n := len(f)
	for key := range eachForm(filter, group) {
		if f[string(key)] == nil {
			n++
		}
	}
	return n
}

func (f wildcardPatternCounts) add(filter string, group int) {
	for key := range eachForm(filter, group) {
		if n := f[string(key)]; n != nil {
			*n++
		} else {
			f[string(key)] = new(int32(1))
		}
	}
}

func (f wildcardPatternCounts) remove(filter string, group int) {
	for key := range eachForm(filter, group) {
		if n := f[string(key)]; *n > 1 {
			*n--
		} else {
			delete(f, string(key))
		}
	}
}
