package rules

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/protocol/message"
)

// A consumer receives all messages of its queue, also those captured from topics that it may not
// read. The clients are unknown in advance, so this file looks for such a consumer among examples
// that it makes from the conditions of the rules.

// maxExamples bounds the search. Beyond it, an exposure is assumed.
const maxExamples = 200_000

// FindExposure describes a client of the tenant that may consume the queue, but may not receive all
// topics of a capture filter. It returns "" if there is none. All names are the tenant's own.
func (s *Set) FindExposure(tenant, queue, filter string) string {
	consumed, examples := message.QueuePrefix+queue+"/"+filter, 0
	for c, group := range s.listExamples() {
		if examples++; examples > maxExamples {
			return "some consumers"
		}
		c.Tenant = tenant
		if r := s.For(c); r.mayConsumeSome(consumed, group) && !r.ReceiveAll(filter).Allowed {
			return describeExample(c)
		}
	}
	return ""
}

func describeExample(c *Client) string {
	switch {
	case len(c.Groups) > 0:
		return "the group " + c.Groups[0]
	case c.User == "":
		return "anonymous clients"
	case !strings.Contains(c.User, anyText):
		return "the user " + c.User
	}
	return "consumers"
}

// mayConsumeSome reports whether the client may consume any part of a queue filter.
func (r *ClientRules) mayConsumeSome(filter, group string) bool {
	for _, t := range r.overlapping(filter, &accessRequest{action: Subscribe, queue: true, group: group, wild: true}) {
		if t.rule.Allow || t.covers {
			return t.rule.Allow
		}
	}
	return false
}

// listExamples yields clients that may be allowed to consume a queue, each with a consumer group.
// They match one approval, and at most one denial in addition.
func (s *Set) listExamples() iter.Seq2[*Client, string] {
	denials := []*Rule{{}}
	for _, r := range s.rules {
		if !r.Allow && r.Actions&Receive != 0 && !r.MatchesAll() {
			denials = append(denials, r)
		}
	}
	return func(yield func(*Client, string) bool) {
		for _, user := range slices.Sorted(maps.Keys(s.userTries)) {
			if !yield(&Client{User: user, ID: anyText}, anyText) {
				return
			}
		}
		for _, approval := range s.rules {
			if !approval.Allow || approval.Actions&Subscribe == 0 || !approval.mayNameQueues() {
				continue
			}
			for _, denial := range denials {
				for c := range listMatching(&approval.ClientMatch, &denial.ClientMatch) {
					if !yield(c, exampleOf(approval.ConsumerGroups)) {
						return
					}
				}
			}
		}
	}
}

// mayNameQueues returns false for a rule that applies only to ordinary topics.
func (r *Rule) mayNameQueues() bool {
	return r.IncludesProtected || len(r.Queues) > 0 || slices.ContainsFunc(r.Topics, func(f string) bool { return ProtectedPrefix(f) != "" })
}

// listMatching yields clients that match a, and also b where that is possible. They include one for
// each user and each group.
func listMatching(a, b *ClientMatch) iter.Seq[*Client] {
	base := Client{User: anyText, ID: exampleOf(a.Clients, b.Clients), Listener: exampleOf(a.Listeners, b.Listeners), Attributes: map[string]string{}}
	for _, m := range []*ClientMatch{b, a} {
		if len(m.Groups) > 0 {
			base.Groups = slices.Insert(base.Groups, 0, exampleOf(m.Groups))
		}
		if len(m.Certificates) > 0 {
			base.Names = append(base.Names, exampleOf(m.Certificates))
		}
		if len(m.Addresses) > 0 {
			base.Address = m.Addresses[0].Addr()
		}
		for name, pattern := range m.Attributes {
			base.Attributes[name] = exampleOf([]string{pattern})
		}
	}
	if cmp.Or(a.Anonymous, b.Anonymous) == Yes {
		base.User = ""
	}
	return func(yield func(*Client) bool) {
		all := []Client{base}
		for _, user := range slices.Concat(a.Users, b.Users) {
			all = append(all, base)
			all[len(all)-1].User = exampleOf([]string{user})
		}
		for _, group := range a.Groups {
			all = append(all, base)
			all[len(all)-1].Groups = append([]string{exampleOf([]string{group})}, base.Groups[1:]...)
		}
		for i := range all {
			if !yield(&all[i]) {
				return
			}
		}
	}
}

// anyText stands for any name, or for the part of one that a * matches.
const anyText = "~any"

// exampleOf returns a name that the first of the patterns matches.
func exampleOf(patterns ...[]string) string {
	for _, list := range patterns {
		if len(list) > 0 {
			return strings.ReplaceAll(list[0], "*", anyText)
		}
	}
	return anyText
}
