package rules

import (
	"encoding/binary"
	"slices"
	"strings"
	"sync"
)

// Set is rules in their order.
type Set struct {
	rules  []*Rule
	groups map[string][]string // of users, as the file has them
	named  string              // see Named

	common ruleTrie // of the rules that are for everybody
	// the places of rules that are for users by their whole names alone, by user
	byUser map[string][]int
	chosen []int // of the other rules that are not for everybody

	// literally: the values of placeholders may have a / in them, and count as if they were written
	// in the filter. Mosquitto has it so, and keeps clients from patterns whose names have a + or
	// #: harmless is what is left for them.
	literally bool
	harmless  ruleTrie

	// ready are the trees of users where the file has an order of its own for each, "" for clients
	// without a name; nil elsewhere.
	ready map[string]*ruleTrie

	mu struct {
		sync.Mutex
		trees map[string]*ruleTrie // of rules that are not for everybody, by which they are
	}
}

// maxTrees bounds the trees that clients share. Beyond, they are forgotten, and each client keeps
// what it has.
const maxTrees = 4096

// New makes a set of rules that are asked in this order. groups has the groups of users, beside
// those that a Client brings; it may be nil.
func New(list []*Rule, groups map[string][]string) *Set {
	s := &Set{rules: list, groups: groups, byUser: map[string][]int{}}
	s.mu.trees = map[string]*ruleTrie{}
	s.common.memo = make(verdictCache, sharedSlots)
	for i, r := range list {
		if s.named == "" && len(r.Users)+len(r.Groups) > 0 {
			s.named = r.Place
		}
		switch {
		case r.Everybody():
			s.common.add(indexedRule{i, r})
		case r.byName():
			for _, u := range r.Users {
				s.byUser[u] = append(s.byUser[u], i)
			}
		default:
			s.chosen = append(s.chosen, i)
		}
	}
	return s
}

// byName tells whether the users that are named are all that the rule asks for.
func (w *ClientMatch) byName() bool {
	return len(w.Users) > 0 && len(w.Groups)+len(w.Clients)+len(w.Certificates)+len(w.Addresses)+len(w.Listeners)+len(w.Attributes) == 0 &&
		w.Anonymous == Either && (w.exact || !slices.ContainsFunc(w.Users, func(u string) bool { return strings.Contains(u, "*") }))
}

// Named gives the place of the first rule that is for users or groups, whom a node has to know for
// it; "": there is none.
func (s *Set) Named() string { return s.named }

// Lenient tells whether a client whose will it may not publish is let in without it. Mosquitto has
// it so.
func (s *Set) Lenient() bool { return s.literally || s.ready != nil }

// ClientRules is what a Set says about one client.
type ClientRules struct {
	client *Client
	common *ruleTrie
	own    *ruleTrie // nil: there are no others
	memo   verdictCache
}

// view makes one of the trees that are for a client; own may be nil.
func view(c *Client, common, own *ruleTrie) *ClientRules {
	v := &ClientRules{client: c, common: common, own: own, memo: common.memo}
	switch {
	case common.memo == nil || common.personal || own != nil && own.personal:
		// the answers are this client's alone
		v.memo = make(verdictCache, ownSlots)
	case own != nil:
		v.memo = own.memo
	}
	return v
}

// For gives what the rules say about a client, which must not change any more.
func (s *Set) For(c *Client) *ClientRules {
	if s.ready != nil {
		t := s.ready[c.User]
		if t == nil {
			t = new(ruleTrie)
		}
		if len(c.Rules) > 0 {
			return view(c, t, s.with(c.Rules, nil))
		}
		return view(c, t, nil)
	}
	if more := s.groups[c.User]; c.User != "" && len(more) > 0 {
		own := *c
		own.Groups = slices.Concat(c.Groups, more)
		c = &own
	}
	mine := slices.Clone(s.byUser[c.User])
	for _, i := range s.chosen {
		if s.rules[i].Includes(c) {
			mine = append(mine, i)
		}
	}
	slices.Sort(mine)
	common := &s.common
	switch {
	case s.literally && strings.ContainsAny(c.User+c.ID, "+#"):
		common = &s.harmless
	case s.literally && strings.Contains(c.User+c.ID, "/"):
		common = s.spelledOut(c)
	}
	if len(c.Rules) > 0 {
		return view(c, common, s.with(c.Rules, mine))
	}
	if len(mine) > 0 {
		return view(c, common, s.tree(mine))
	}
	return view(c, common, nil)
}

// with makes the tree of rules that only one client has, before others of the set.
func (s *Set) with(brought []*Rule, mine []int) *ruleTrie {
	t := new(ruleTrie)
	for i, r := range brought {
		t.add(indexedRule{i - len(brought), r})
	}
	for _, i := range mine {
		t.add(indexedRule{i, s.rules[i]})
	}
	t.personal = true
	return t
}

// tree finds or makes the tree of some rules.
func (s *Set) tree(places []int) *ruleTrie {
	var key []byte
	for _, i := range places {
		key = binary.AppendUvarint(key, uint64(i))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	t := s.mu.trees[string(key)]
	if t == nil {
		t = &ruleTrie{memo: make(verdictCache, sharedSlots)}
		for _, i := range places {
			t.add(indexedRule{i, s.rules[i]})
		}
		if len(s.mu.trees) >= maxTrees {
			clear(s.mu.trees)
		}
		s.mu.trees[string(key)] = t
	}
	return t
}

// spelledOut makes the tree of the rules for everybody, for a client whose values are written into
// the filters.
func (s *Set) spelledOut(c *Client) *ruleTrie {
	t := new(ruleTrie)
	for i, r := range s.rules {
		if !r.Everybody() {
			continue
		}
		own := *r
		own.Topics, own.fixed = nil, true
		for _, f := range r.Topics {
			if text, ok := expand(f, c); ok {
				own.Topics = append(own.Topics, text)
			}
		}
		if len(own.Topics) > 0 || len(r.Topics) == 0 {
			t.add(indexedRule{i, &own})
		}
	}
	return t
}

// Verdict is an answer, and the rule that decided.
type Verdict struct {
	Allowed bool
	Rule    *Rule // nil: there is none, which is a no
}

func decided(e indexedRule) Verdict { return Verdict{e.rule != nil && e.rule.Allow, e.rule} }

func (v *ClientRules) first(topic []byte, q *accessRequest) Verdict {
	kind := q.kind()
	slot, hash := v.memo.slot(topic, kind)
	if known, ok := slot.recall(topic, kind); ok {
		return known
	}
	q.client = v.client
	best := v.common.first(topic, q, indexedRule{})
	if v.own != nil {
		best = v.own.first(topic, q, best)
	}
	answer := decided(best)
	slot.remember(topic, kind, hash, answer)
	return answer
}

// Publish tells whether the client may publish a message to a topic, that of a queue
// ($queue/<name>/...) for one.
func (v *ClientRules) Publish(topic []byte, qos byte, retain bool) Verdict {
	return v.first(topic, &accessRequest{action: Publish, qos: qos, retain: retain})
}

// Receive tells whether the client may be given a message of a topic.
func (v *ClientRules) Receive(topic []byte) Verdict {
	return v.first(topic, &accessRequest{action: Receive})
}

// ReceivePast tells whether the client may be given a message of a topic from before it subscribed,
// provided that it may be given those of now.
func (v *ClientRules) ReceivePast(topic []byte) Verdict {
	return v.first(topic, &accessRequest{action: History})
}

// Rewind tells whether the client may have the past of something that a filter matches.
func (v *ClientRules) Rewind(filter string) Verdict {
	for _, t := range v.touching(filter, &accessRequest{action: History}) {
		if t.covers || t.rule.Allow {
			return decided(t.indexedRule)
		}
	}
	return Verdict{}
}

// touching gives the rules about something that a filter matches, by their order.
func (v *ClientRules) touching(filter string, q *accessRequest) []ruleMatch {
	q.client = v.client
	list := v.common.touching(filter, q, nil)
	if v.own != nil {
		list = v.own.touching(filter, q, list)
	}
	slices.SortStableFunc(list, func(a, b ruleMatch) int {
		if a.order != b.order {
			return a.order - b.order
		}
		if a.covers && !b.covers { // of one rule, the filter that covers counts
			return -1
		}
		return 0
	})
	return list
}

// Subscribe tells whether the client may subscribe to a filter, which it may if there is something
// in it that it may have. whole tells that it may be given all that the filter matches, so that
// Receive need not be asked.
func (v *ClientRules) Subscribe(filter string, qos byte) (answer Verdict, whole bool) {
	for _, t := range v.touching(filter, &accessRequest{action: Subscribe, qos: qos, wild: strings.ContainsAny(filter, "+#")}) {
		if t.covers {
			if answer.Rule == nil {
				answer = decided(t.indexedRule)
			}
			break
		}
		if t.rule.Allow && !t.rule.contained && answer.Rule == nil {
			answer = decided(t.indexedRule)
		}
	}
	if !answer.Allowed {
		return answer, false
	}
	return answer, v.whole(filter, &accessRequest{action: Receive}).Allowed
}

// Consume tells whether the client may subscribe to a queue or a stream, by its filter
// ($queue/<name>/..., $stream/<name>/...) and the consumer group, "" for a stream. It may if it may
// have all that the filter matches, since what is refused to one member of a group would wait for
// ever.
func (v *ClientRules) Consume(filter, group string) Verdict {
	if rest, ok := strings.CutPrefix(filter, "$stream/"); ok {
		filter = "$queue/" + rest
	}
	name, below, _ := strings.Cut(strings.TrimPrefix(filter, "$queue/"), "/")
	if below == "" { // the whole queue
		filter = "$queue/" + name + "/#"
	}
	q := &accessRequest{action: Subscribe, queue: true, group: group, wild: strings.ContainsAny(filter, "+#")}
	if answer := v.whole(filter, q); !answer.Allowed {
		return answer
	}
	q.action = Receive
	return v.whole(filter, q)
}

// whole gives the rule that decides about all that a filter matches, or denies some of it.
func (v *ClientRules) whole(filter string, q *accessRequest) Verdict {
	for _, t := range v.touching(filter, q) {
		if t.covers || !t.rule.Allow {
			return decided(t.indexedRule)
		}
	}
	return Verdict{}
}
