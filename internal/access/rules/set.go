package rules

import (
	"encoding/binary"
	"slices"
	"strings"
	"sync"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/topic"
)

// Set is an ordered list of ACL rules.
type Set struct {
	rules         []*Rule
	groups        map[string][]string // groups by username, as defined in the rules file
	firstUserRule string              // see FirstUserRule
	namesGroups   bool
	namedUsers    map[string]bool
	userPatterns  []string // those that alone grant more than every user has

	common ruleTrie // rules that apply to all clients
	// byUser maps a username to the indexes of the rules whose only client condition is that exact
	// name.
	byUser map[string][]int
	// byClient maps a client ID to the indexes of the other rules that name only exact client IDs.
	byClient    map[string][]int
	conditional []int // indexes of all other rules with client conditions
	// conditionalTrie holds the same rules for PublishDirectly, which checks their conditions.
	conditionalTrie ruleTrie
	conditions      int // number of names and addresses in the client conditions of those rules
	// patternDenials holds the indexes of the denials that have a placeholder.
	patternDenials []int

	// literalSubstitution selects the semantics of Mosquitto's ACL files: placeholder values are
	// substituted into the filter as text and may contain /. A client whose username or ID contains
	// + or # is excluded from pattern rules, so it is checked against the withoutPatterns trie
	// instead of the common trie.
	literalSubstitution bool
	withoutPatterns     ruleTrie

	goAuth bool // see Rule.goAuth

	// userTries holds a prebuilt trie for each user ("" for anonymous clients). It is set only for
	// dynamic security files, where each user has its own rule order.
	userTries map[string]*ruleTrie

	mu struct {
		sync.Mutex
		// trees caches tries so that clients with the same rules can share one. The key encodes the
		// indexes of those rules.
		trees map[string]*ruleTrie
	}
}

// maxTrees limits the cache of shared tries. A full cache is cleared; existing clients keep the
// tries that they use.
const maxTrees = 4096

// New returns a Set that checks the rules in the given order. The groups argument, which may be
// nil, maps a username to groups that the user belongs to in addition to those in Client.Groups.
func New(list []*Rule, groups map[string][]string) *Set {
	s := &Set{rules: list, groups: groups, byUser: map[string][]int{}, byClient: map[string][]int{}}
	s.mu.trees = map[string]*ruleTrie{}
	s.common.memo = make(verdictCache, sharedSlots)
	s.namedUsers = map[string]bool{}
	for i, r := range list {
		for _, name := range r.Users {
			s.namedUsers[name] = true
			if r.Allow && len(r.Groups) == 0 && hasStar(name) && name != "*" {
				s.userPatterns = append(s.userPatterns, name)
			}
		}
		s.goAuth = s.goAuth || r.goAuth
		s.namesGroups = s.namesGroups || len(r.Groups) > 0
		if s.firstUserRule == "" && len(r.Users)+len(r.Groups) > 0 {
			s.firstUserRule = r.Place
		}
		if !r.Allow && !r.fixed && slices.ContainsFunc(r.Topics, hasPlaceholder) {
			s.patternDenials = append(s.patternDenials, i)
		}
		switch {
		case r.MatchesAll():
			s.common.add(indexedRule{order: i, rule: r})
		case r.onlyExactUsers():
			for _, u := range r.Users {
				s.byUser[u] = append(s.byUser[u], i)
			}
		case len(r.Clients) > 0 && !slices.ContainsFunc(r.Clients, hasStar):
			for _, id := range r.Clients {
				s.byClient[id] = append(s.byClient[id], i)
			}
		default:
			s.conditional = append(s.conditional, i)
			s.conditionalTrie.add(indexedRule{order: i, rule: r})
			s.conditions += max(1, r.countValues())
		}
	}
	return s
}

// onlyExactUsers reports whether the only condition is a list of usernames without wildcards.
func (m *ClientMatch) onlyExactUsers() bool {
	return len(m.Users) > 0 && len(m.Tenants)+len(m.Groups)+len(m.Clients)+len(m.Certificates)+len(m.Addresses)+len(m.Listeners)+len(m.Attributes) == 0 &&
		m.Anonymous == Either && (m.exact || !slices.ContainsFunc(m.Users, hasStar))
}

func hasStar(pattern string) bool { return strings.Contains(pattern, "*") }

// FirstUserRule returns the location of the first rule that names users or groups, or "" if there
// is none. Such a rule works only if the node authenticates clients.
func (s *Set) FirstUserRule() string { return s.firstUserRule }

// NamesUser reports whether a rule or a group of the rules has this username, or a rule grants
// permissions to a pattern that matches it.
func (s *Set) NamesUser(name string) bool {
	return s.namedUsers[name] || s.groups[name] != nil || matchAny(s.userPatterns, name)
}

// NamesGroups reports whether any rule selects its clients by group.
func (s *Set) NamesGroups() bool { return s.namesGroups }

// Lenient reports whether a client with an unauthorized will message is accepted and the will
// discarded. This is true for Mosquitto's file formats, to match its behavior.
func (s *Set) Lenient() bool { return s.literalSubstitution || s.userTries != nil }

// ClientRules holds the rules of a Set that apply to one client.
type ClientRules struct {
	client *Client
	common *ruleTrie
	own    *ruleTrie // rules that do not apply to all clients; may be nil
	memo   verdictCache
	// seesGroups is true if the common trie is matched against the full filter of a shared
	// subscription, including its $share/<group>/ prefix. ownSeesGroups is the same for own.
	seesGroups, ownSeesGroups bool
}

// newClientRules combines the tries that apply to a client and selects its verdict cache.
// clientTrie is the client's own trie, and may be nil.
func newClientRules(c *Client, common, clientTrie *ruleTrie) *ClientRules {
	v := &ClientRules{client: c, common: common, own: clientTrie, memo: common.memo}
	switch {
	case common.memo == nil || common.personal || clientTrie != nil && clientTrie.personal:
		// The verdicts depend on the client, so the client needs a private cache.
		v.memo = make(verdictCache, ownSlots)
	case clientTrie != nil:
		v.memo = clientTrie.memo
	}
	return v
}

// For returns the rules that apply to client c. The caller must not modify c afterwards.
func (s *Set) For(c *Client) *ClientRules {
	if !s.goAuth {
		return s.selectRules(c)
	}
	if strings.ContainsAny(c.User+c.ID, "+#") { // Mosquitto denies these before it calls a plugin
		return New(nil, nil).selectRules(c)
	}
	v := s.selectRules(c)
	v.seesGroups, v.ownSeesGroups = true, true
	return v
}

func (s *Set) selectRules(c *Client) *ClientRules {
	if s.userTries != nil {
		t := s.userTries[c.User]
		if t == nil {
			t = new(ruleTrie)
		}
		var own *ruleTrie
		if len(c.Rules) > 0 {
			own = s.privateTrie(c.Rules, nil)
		}
		v := newClientRules(c, t, own)
		v.seesGroups = true
		return v
	}
	if more := s.groups[c.User]; c.User != "" && len(more) > 0 {
		own := *c
		own.Groups = slices.Concat(c.Groups, more)
		c = &own
	}
	mine := slices.Clone(s.byUser[c.User])
	for _, candidates := range [...][]int{s.byClient[c.ID], s.conditional} {
		for _, i := range candidates {
			if s.rules[i].Includes(c) {
				mine = append(mine, i)
			}
		}
	}
	slices.Sort(mine)
	common := &s.common
	switch {
	case s.literalSubstitution && strings.ContainsAny(c.User+c.ID, "+#"):
		common = &s.withoutPatterns
	case s.literalSubstitution && strings.Contains(c.User+c.ID, "/"):
		common = s.expandedTrie(c)
	}
	if expanded := s.expandDenials(c); len(c.Rules)+len(expanded) > 0 {
		return newClientRules(c, common, s.privateTrie(c.Rules, mine, expanded...))
	}
	if len(mine) > 0 {
		return newClientRules(c, common, s.sharedTrie(mine))
	}
	return newClientRules(c, common, nil)
}

func hasPlaceholder(filter string) bool {
	name, _, _ := placeholder(filter)
	return name != ""
}

// expandDenials returns the denials in which a value of client c adds a level, with that value
// substituted as text. A placeholder matches within one level, so the client would evade them.
func (s *Set) expandDenials(c *Client) (expanded []indexedRule) {
	for _, i := range s.patternDenials {
		r := s.rules[i]
		if s.literalSubstitution || !r.Includes(c) {
			continue
		}
		for _, f := range r.Topics {
			text, _ := expand(f, c)
			if strings.Count(text, "/") > strings.Count(f, "/") && topic.ValidateFilter([]byte(text), 0) == nil {
				own := *r
				own.Topics, own.Queues, own.Filters, own.fixed = []string{text}, nil, nil, true
				expanded = append(expanded, indexedRule{order: i, rule: &own})
			}
		}
	}
	return expanded
}

// privateTrie builds a trie for one client. It holds the rules from the client's JWT or HTTP
// authentication response, followed by the set's rules at the given indexes and by further ones.
func (s *Set) privateTrie(brought []*Rule, mine []int, further ...indexedRule) *ruleTrie {
	t := new(ruleTrie)
	for i, r := range brought {
		t.add(indexedRule{order: i - len(brought), rule: r})
	}
	for _, i := range mine {
		further = append(further, indexedRule{order: i, rule: s.rules[i]})
	}
	slices.SortStableFunc(further, func(a, b indexedRule) int { return a.order - b.order })
	for _, e := range further {
		t.add(e)
	}
	t.personal = true
	return t
}

// sharedTrie returns the cached trie for the rules at the given indexes, building it if necessary.
func (s *Set) sharedTrie(places []int) *ruleTrie {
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
			t.add(indexedRule{order: i, rule: s.rules[i]})
		}
		if len(s.mu.trees) >= maxTrees {
			clear(s.mu.trees)
		}
		s.mu.trees[string(key)] = t
	}
	return t
}

// expandedTrie builds a trie of the rules that apply to all clients, with the values of client c
// substituted for the placeholders.
func (s *Set) expandedTrie(c *Client) *ruleTrie {
	t := new(ruleTrie)
	for i, r := range s.rules {
		if !r.MatchesAll() {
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
			t.add(indexedRule{order: i, rule: &own})
		}
	}
	return t
}

// Verdict is the result of an ACL check.
type Verdict struct {
	Allowed bool
	Rule    *Rule // the deciding rule; nil if the request is denied because no rule matched
}

func verdictOf(e indexedRule) Verdict { return Verdict{e.rule != nil && e.rule.Allow, e.rule} }

func (r *ClientRules) checkTopic(topic []byte, q *accessRequest) Verdict {
	kind := q.kind()
	slot, hash := r.memo.slot(topic, kind)
	if known, ok := slot.lookup(topic, kind); ok {
		return known
	}
	q.client, q.protected = r.client, protectedPrefixOf(topic)
	best := r.common.firstMatch(topic, q, indexedRule{})
	if r.own != nil {
		best = r.own.firstMatch(topic, q, best)
	}
	answer := verdictOf(best)
	slot.store(topic, kind, hash, answer)
	return answer
}

func protectedPrefixOf(topic []byte) string {
	if len(topic) == 0 || topic[0] != '$' {
		return ""
	}
	return ProtectedPrefix(string(topic[:min(len(topic), len(connectorQueues))]))
}

// PublishDirectly compares the client with the rules' conditions for each message, which For does
// only once. These limits keep that work small.
const (
	maxDirectConditions = 64  // see Set.conditions
	maxDirectNames      = 16  // the client's groups and the names in its certificate
	maxDirectIDSize     = 256 // of the client ID and the username together, in bytes
)

// IsDirect reports whether PublishDirectly can check the client. It cannot if the client has rules
// of its own, values that For must expand, or much to compare.
func (s *Set) IsDirect(c *Client) bool {
	isSmall := s.conditions <= maxDirectConditions && len(c.Groups)+len(c.Names) <= maxDirectNames && len(c.User)+len(c.ID) <= maxDirectIDSize
	return isSmall && len(c.Rules)+len(c.Attributes) == 0 && isOneLevel(c.User) && isOneLevel(c.ID) &&
		s.groups[c.User] == nil && s.byUser[c.User] == nil && s.byClient[c.ID] == nil && s.userTries == nil
}

// PublishDirectly returns the same verdict as s.For(c).Publish, but does not allocate or keep c.
// The caller thus needs no state for each client. ok is the result of IsDirect. If ok is false, the
// caller must use For.
func (s *Set) PublishDirectly(c *Client, topic []byte, qos byte, retain bool) (v Verdict, ok bool) {
	if !s.IsDirect(c) {
		return v, false
	}
	q := &accessRequest{client: c, action: Publish, qos: qos, retain: retain, protected: protectedPrefixOf(topic)}
	best := s.common.firstMatch(topic, q, indexedRule{})
	q.checksClient = true
	return verdictOf(s.conditionalTrie.firstMatch(topic, q, best)), true
}

// isOneLevel reports whether a value has neither a level separator nor a wildcard.
func isOneLevel(value string) bool {
	for _, b := range []byte(value) {
		if b == '/' || b == '+' || b == '#' {
			return false
		}
	}
	return true
}

// Publish checks whether the client may publish to a topic, which may be a queue topic
// ($queue/<name>/...).
func (r *ClientRules) Publish(topic []byte, qos byte, retain bool) Verdict {
	return r.checkTopic(topic, &accessRequest{action: Publish, qos: qos, retain: retain})
}

// Receive checks whether the client may receive a message with this topic.
func (r *ClientRules) Receive(topic []byte) Verdict {
	return r.checkTopic(topic, &accessRequest{action: Receive})
}

// ReceivePast checks whether the client may replay a message with this topic from history. The
// caller must also check Receive.
func (r *ClientRules) ReceivePast(topic []byte) Verdict {
	return r.checkTopic(topic, &accessRequest{action: History})
}

// Replay checks whether the client may replay history for at least one topic that filter matches.
func (r *ClientRules) Replay(filter string) Verdict {
	for _, t := range r.overlapping(filter, &accessRequest{action: History}) {
		if t.covers || t.rule.Allow {
			return verdictOf(t.indexedRule)
		}
	}
	return Verdict{}
}

// overlapping returns the rules that apply to any topic that filter matches, in evaluation order.
func (r *ClientRules) overlapping(filter string, q *accessRequest) []ruleMatch {
	q.client = r.client
	q.protected = ProtectedPrefix(filter)
	checked := filter
	if r.seesGroups && q.sharedGroup != "" {
		checked = message.SharePrefix + q.sharedGroup + "/" + filter
	}
	list := r.common.overlapping(checked, q, nil)
	if r.ownSeesGroups {
		filter = checked
	}
	if r.own != nil {
		list = r.own.overlapping(filter, q, list)
	}
	slices.SortStableFunc(list, func(a, b ruleMatch) int {
		if a.order != b.order {
			return a.order - b.order
		}
		// A rule can appear in the list once for each of its filters. Among the entries of the same
		// rule, those that cover the whole requested filter come first.
		switch {
		case a.covers == b.covers:
			return 0
		case a.covers:
			return -1
		}
		return 1
	})
	return list
}

// Subscribe checks whether the client may subscribe to filter. It is sufficient that a rule allows
// some of the matching topics. The bool result is true if the client may receive every matching
// topic, so that Receive need not be called for each message.
func (r *ClientRules) Subscribe(filter string, qos byte) (answer Verdict, whole bool) {
	return r.SubscribeShared("", filter, qos)
}

// SubscribeShared is like Subscribe for the shared subscription $share/<group>/<filter>. If group
// is empty, it checks an ordinary subscription. As in Mosquitto, dynamic security ACLs are matched
// against the full filter, including the $share/<group>/ prefix, and so are the rules of
// mosquitto-go-auth. All other rules are matched against the filter without that prefix.
func (r *ClientRules) SubscribeShared(group, filter string, qos byte) (answer Verdict, whole bool) {
	q := &accessRequest{action: Subscribe, qos: qos, wild: strings.ContainsAny(filter, "+#"), sharedGroup: group}
	for _, t := range r.overlapping(filter, q) {
		// A message is checked without its subscription's QoS, so such a denial cannot be partial.
		if t.rule.deniesSomeQoS() && t.rule.Actions&Receive != 0 && (!t.covers || answer.Rule != nil) {
			return verdictOf(t.indexedRule), false
		}
		if t.covers {
			if answer.Rule == nil {
				answer = verdictOf(t.indexedRule)
			}
			break
		}
		if t.rule.Allow && !t.rule.contained && answer.Rule == nil {
			answer = verdictOf(t.indexedRule)
		}
	}
	if !answer.Allowed {
		return answer, false
	}
	return answer, r.ReceiveAll(filter).Allowed
}

// ReceiveAll checks whether the client may receive every topic that filter matches. The verdict has
// no rule if no rule denies any of them, and none allows them all.
func (r *ClientRules) ReceiveAll(filter string) Verdict {
	return r.checkWhole(filter, &accessRequest{action: Receive})
}

// QueueFilter returns the filter against which rules are matched for a queue or stream filter.
func QueueFilter(filter string) string {
	if rest, ok := strings.CutPrefix(filter, message.StreamPrefix); ok {
		filter = message.QueuePrefix + rest
	}
	if name, below, _ := strings.Cut(strings.TrimPrefix(filter, message.QueuePrefix), "/"); below == "" {
		return message.QueuePrefix + name + "/#"
	}
	return filter
}

// Consume checks whether the client may subscribe to a queue ($queue/<name>/...) or a stream
// ($stream/<name>/...). group is the consumer group, or "" for a stream. The rules must allow every
// topic that the filter matches. Otherwise a message that the client may not receive could stay
// queued forever.
func (r *ClientRules) Consume(filter, group string) Verdict {
	filter = QueueFilter(filter)
	q := &accessRequest{action: Subscribe, queue: true, group: group, wild: strings.ContainsAny(filter, "+#")}
	if answer := r.checkWhole(filter, q); !answer.Allowed {
		return answer
	}
	q.action = Receive
	return r.checkWhole(filter, q)
}

// checkWhole allows the request only if an allow rule covers the entire filter and no earlier rule
// denies any part of it.
func (r *ClientRules) checkWhole(filter string, q *accessRequest) Verdict {
	for _, t := range r.overlapping(filter, q) {
		if t.covers || !t.rule.Allow {
			return verdictOf(t.indexedRule)
		}
	}
	return Verdict{}
}
