package rules

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/topic"
)

const house = `
groups:
  operators: [bert, carla]

rules:
  - deny: publish
    topics: ["+/firmware", "doors/#"]
    groups: [guests]
  - users: anna
    allow: [publish, subscribe]
    topics: ["home/#"]
  - deny: subscribe
    filters: "#"
    anonymous: true
  - groups: operators
    allow: all
  - clients: ["sensor-*"]
    allow: publish
    topics: ["sensors/%c/+", "by-user/%u", "tenants/%{tenant}/up"]
    retain: false
    qos: [0, 1]
  - allow: subscribe
    addresses: [10.0.0.0/8]
    queues: ["jobs-*"]
    consumer_groups: [billing]
  - allow: publish
    certificates: ["*.example.com"]
    queues: [orders]
  - certificates: plant
    allow: publish
    queues: [orders]
  - deny: subscribe
    topics: ["news/staff/#"]
  - allow: subscribe
    topics: ["news/#"]
`

func parse(t *testing.T, text string) *Set {
	t.Helper()
	s, err := ParseYAML([]byte(text), "rules.yaml")
	if err != nil {
		t.Fatal(err)
	}
	return s
}

func TestRules(t *testing.T) {
	s := parse(t, house)
	anna, bert, guest := &Client{ID: "a", User: "anna"}, &Client{ID: "b", User: "bert"}, &Client{ID: "g", User: "gus", Groups: []string{"guests", "operators"}}
	sensor := &Client{ID: "sensor-7", User: "", Attributes: map[string]string{"tenant": "acme"}}
	worker := &Client{ID: "w", User: "w", Address: netip.MustParseAddr("10.1.2.3"), Names: []string{"other", "plant"}}
	for _, c := range []struct {
		who  *Client
		do   string
		line int // line of the deciding rule; 0 if no rule matches
		want bool
	}{
		{anna, "publish home/lamp", 9, true},
		{anna, "publish garden/lamp", 0, false},
		{anna, "publish $queue/orders", 0, false},
		{anna, "receive home", 9, true},
		{bert, "publish doors/front", 15, true},
		{bert, "publish $queue/orders/a", 0, false},
		{bert, "receive $SYS/broker/uptime", 15, true},
		{guest, "publish doors/front", 6, false},
		{guest, "receive doors/front", 15, true},
		{sensor, "publish sensors/sensor-7/temp", 17, true},
		{sensor, "publish sensors/sensor-8/temp", 0, false},
		{sensor, "publish sensors/sensor-7", 0, false},
		{sensor, "publish tenants/acme/up", 17, true},
		{sensor, "publish tenants//up", 0, false},
		{sensor, "publish by-user/", 0, false}, // the client has no username
		{sensor, "retain sensors/sensor-7/temp", 0, false},
		{worker, "publish $queue/orders/1", 29, true},
		{worker, "publish $queue/orders-old", 0, false},
		{&Client{ID: "x", Names: []string{"a.example.com"}}, "publish $queue/orders/1", 26, true},
		{&Client{ID: "x", Names: []string{".example.com.org"}}, "publish $queue/orders/1", 0, false},
		{worker, "receive news/staff/pay", 32, false},
	} {
		v := s.For(c.who)
		do, name, _ := strings.Cut(c.do, " ")
		var got Verdict
		switch do {
		case "publish", "retain":
			got = v.Publish([]byte(name), 1, do == "retain")
		case "receive":
			got = v.Receive([]byte(name))
		}
		at := ""
		if c.line > 0 {
			at = fmt.Sprintf("rules.yaml:%d", c.line)
		}
		if got.Allowed != c.want || (got.Rule == nil) != (at == "") || got.Rule != nil && got.Rule.Place != at {
			t.Errorf("%s: %s: %v by %+v, want %v by %q", c.who.ID, c.do, got.Allowed, got.Rule, c.want, at)
		}
	}
	if s.For(sensor).Publish([]byte("sensors/sensor-7/temp"), 2, false).Allowed {
		t.Error("a QoS that no rule names")
	}
}

// Each * in a pattern matches any sequence of characters.
func TestMatchStars(t *testing.T) {
	tier.CheckProperty(t, func(t *rapid.T) {
		pattern, name := rapid.StringMatching(`[ab*]{0,7}`).Draw(t, "pattern"), rapid.StringMatching(`[ab]{0,9}`).Draw(t, "name")
		want := regexp.MustCompile("^" + strings.ReplaceAll(pattern, "*", ".*") + "$").MatchString(name)
		if got := matchAny([]string{pattern}, name); got != want {
			t.Errorf("%q is %q: %t", pattern, name, got)
		}
	})
}

func TestSubscribe(t *testing.T) {
	s := parse(t, house)
	nobody, anna, bert := &Client{ID: "n"}, &Client{ID: "a", User: "anna"}, &Client{ID: "b", User: "bert"}
	for _, c := range []struct {
		who            *Client
		filter         string
		allowed, whole bool
	}{
		{anna, "home/#", true, true},
		{anna, "home/+/light", true, true},
		{anna, "+/kitchen", true, false},
		{anna, "#", true, false},
		{anna, "garden/#", false, false},
		{anna, "news/#", true, false},
		{anna, "news/staff/#", false, false},
		{anna, "news/today", true, true},
		{anna, "$SYS/#", false, false},
		{nobody, "#", false, false},
		{nobody, "news/+", true, false}, // this client may not receive news/staff
		{bert, "#", true, true},
		{bert, "$SYS/#", true, true},
	} {
		if v, whole := s.For(c.who).Subscribe(c.filter, 0); v.Allowed != c.allowed || whole != c.whole {
			t.Errorf("%s: %s: %v, whole %v by %+v", c.who.ID, c.filter, v.Allowed, whole, v.Rule)
		}
	}
}

func TestConsume(t *testing.T) {
	s := parse(t, house+`
  - deny: subscribe
    topics: ["$queue/part/secret/#"]
  - allow: subscribe
    queues: [part]
`)
	worker := &Client{ID: "w", User: "w", Address: netip.MustParseAddr("10.1.2.3")}
	for _, c := range []struct {
		filter, group string
		want          bool
	}{
		{"$queue/jobs-1", "billing", true},
		{"$queue/jobs-1/eu/+", "billing", true},
		{"$queue/jobs-1", "default", false},
		{"$stream/jobs-1", "", false},
		{"$queue/job", "billing", false},
		{"$queue/part", "default", false}, // some of the queue's topics are denied
		{"$queue/part/open", "default", true},
		{"$stream/part/open/#", "", true},
		{"$queue/part/secret/a", "default", false},
		{"$stream/part/+", "", false},
	} {
		if v := s.For(worker).Consume(c.filter, c.group); v.Allowed != c.want {
			t.Errorf("%s in %q: %v by %+v", c.filter, c.group, v.Allowed, v.Rule)
		}
	}
	worker.Address = netip.MustParseAddr("11.1.2.3")
	if s.For(worker).Consume("$queue/jobs-1", "billing").Allowed {
		t.Error("from another network")
	}
}

// A client-chosen value matches exactly one literal level, and never acts as a wildcard.
func TestPlaceholderValuesDoNotWidenRules(t *testing.T) {
	s := parse(t, "rules: [{allow: all, topics: ['d/%c/#', 'u/%u', 'x-%u/y']}]")
	for _, bad := range []string{"+", "#", "a/b", "a/#", "a", "/", "%c", "a+"} {
		v := s.For(&Client{ID: bad, User: bad})
		for _, other := range []string{"d/b/x", "d/a/b", "d/a/b/c", "u/b", "u/a/b", "d", "x-a/b/y"} {
			if bad == "a" && (other == "d/a/b" || other == "d/a/b/c") {
				continue
			}
			if v.Publish([]byte(other), 0, false).Allowed || v.Receive([]byte(other)).Allowed {
				t.Errorf("client %q may use %s", bad, other)
			}
		}
		for _, f := range []string{"#", "d/+/x", "d/#", "u/+"} {
			if _, whole := v.Subscribe(f, 0); whole {
				t.Errorf("client %q has all of %s", bad, f)
			}
		}
	}
}

// A rule for a literal filter allows receiving the topics that it matches, but not subscribing with
// any other filter.
func TestLiteralFilterRule(t *testing.T) {
	s, err := ParseYAML([]byte("rules:\n  - {deny: subscribe, topics: [a/secret]}\n  - {allow: subscribe, filters: [a/#]}"), "r.yaml")
	if err != nil {
		t.Fatal(err)
	}
	v := s.For(&Client{ID: "c"})
	for filter, may := range map[string]bool{"a/#": true, "a/b": false, "a/+": false, "#": false} {
		if a, _ := v.Subscribe(filter, 0); a.Allowed != may {
			t.Errorf("subscribe to %s: %t", filter, a.Allowed)
		}
	}
	if !v.Receive([]byte("a/b")).Allowed || v.Receive([]byte("a/secret")).Allowed || v.Receive([]byte("b")).Allowed {
		t.Error("it is not given what the filter matches, or more")
	}
}

// The filters # and +/# are equivalent, so a rule for one applies to both.
func TestEquivalentCatchAllFilters(t *testing.T) {
	for _, name := range []string{"#", "+/#"} {
		s, err := ParseYAML([]byte("rules:\n  - {deny: subscribe, filters: '"+name+"'}\n  - {allow: all}"), "r.yaml")
		if err != nil {
			t.Fatal(err)
		}
		for filter, may := range map[string]bool{"#": false, "+/#": false, "+/+/#": true, "a/#": true} {
			if a, _ := s.For(&Client{ID: "c"}).Subscribe(filter, 0); a.Allowed != may {
				t.Errorf("without %s, subscribe to %s: %t", name, filter, a.Allowed)
			}
		}
	}
}

func TestParseYAMLErrors(t *testing.T) {
	for text, want := range map[string]string{
		"rules:\n  - allow: publish\n    topcs: a":           `r.yaml:3: unknown key "topcs": expected one of addresses, allow,`,
		"rules:\n  - topics: a":                              "r.yaml:2: a rule must have exactly one of the keys \"allow\" and \"deny\"",
		"rules:\n  - allow: publish\n    deny: publish":      "r.yaml:2: a rule must have exactly one of the keys \"allow\" and \"deny\"",
		"rules:\n  - allow: write":                           `r.yaml:2: unknown operation "write": expected publish, subscribe, receive, all`,
		"rules:\n  - allow: all\n    topics: [a, 'b/#/c']":   `r.yaml:3: invalid topic filter "b/#/c"`,
		"rules:\n  - allow: all\n    topics: []":             "r.yaml:3: an empty list is not allowed",
		"rules:\n  - deny: all\n    topics: ['a/*']":         `r.yaml:3: "a/*": * is not a wildcard in a topic filter`,
		"rules:\n  - allow: all\n    addresses: 10.0.0.0/33": `r.yaml:3: invalid address "10.0.0.0/33"`,
		"rules:\n  - allow: all\n    qos: 3":                 `r.yaml:3: invalid QoS "3": expected 0, 1 or 2`,
		"rules:\n  - allow: all\n    filters: '#'":           "with the key \"filters\" can only allow or deny the operation \"subscribe\"",
		"rules:\n  - allow: all\n    topics: '$share/g/a'":   "remove the $share/GROUP/ prefix",
		"rules:\n  - allow: all\n    users: a\n    users: b": "duplicate key users",
		"rules:\n  - allow: all\n    consumer_groups: g":     "\"consumer_groups\" must also have the key \"queues\"",
		"rules: x": "r.yaml:1: rules: expected a list",
		"a: [":     "r.yaml:2: invalid YAML: ",
	} {
		if _, err := ParseYAML([]byte(text), "r.yaml"); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v, want %q", text, err, want)
		}
	}
	if s, err := ParseYAML(nil, "r.yaml"); err != nil || s.For(&Client{ID: "a"}).Publish([]byte("a"), 0, false).Allowed {
		t.Errorf("an empty file: %v, or it allows something", err)
	}
}

// pick returns a random topic or filter built from a small vocabulary.
func pick(r *rand.Rand, wild bool) string {
	words := []string{"a", "b", "$x", ""}
	var levels []string
	for range 1 + r.IntN(3) {
		switch {
		case wild && r.IntN(4) == 0:
			levels = append(levels, "+")
		case wild && r.IntN(5) == 0:
			return strings.Join(append(levels, "#"), "/")
		default:
			levels = append(levels, words[r.IntN(len(words))])
		}
	}
	if len(levels) == 1 && levels[0] == "" {
		return "a"
	}
	return strings.Join(levels, "/")
}

// Clients with the same rules share cached verdicts, unless the verdict depends on the client.
func TestVerdictCacheSharing(t *testing.T) {
	acl, err := ParseACL([]byte("user ann\ntopic read a\npattern write b\npattern write %c/#\n"), "acl")
	if err != nil {
		t.Fatal(err)
	}
	for _, s := range []*Set{acl, parse(t, "rules: [{users: ann, allow: subscribe, topics: a}, {clients: [c1, c2], allow: publish, topics: [b, '%c/#']}]")} {
		for range 3 {
			for _, id := range []string{"c1", "c+2", "c2", "c/3"} {
				v, plain := s.For(&Client{ID: id, User: "ann"}), id == "c1" || id == "c2"
				for _, own := range []string{"c1", "c2"} {
					if got := v.Publish([]byte(own+"/x"), 0, false).Allowed; got != (own == id) {
						t.Errorf("%s may publish to %s/x: %v", id, own, got)
					}
				}
				if got := v.Publish([]byte("b"), 0, false).Allowed; got != (plain || s == acl && id == "c/3") {
					t.Errorf("%s may publish to b: %v", id, got)
				}
				if !v.Receive([]byte("a")).Allowed || v.Publish([]byte("a"), 0, false).Allowed {
					t.Errorf("%s: a is to be read, and not to be written to", id)
				}
			}
		}
	}
}

func TestParseACLErrors(t *testing.T) {
	text := "# fine\nuser\ntopic\ntopic write\ntopic red a\npattern deny a/#/b\nread a\nuser ann\n  topic a b\n"
	_, err := ParseACL([]byte(text), "acl")
	if err == nil {
		t.Fatal("it was accepted")
	}
	want := []string{"acl:2: user: missing username", "acl:3: topic: missing topic", `acl:5: "red" is not`, `acl:6: invalid topic filter "a/#/b"`, `acl:7: "read" is not`, `acl:9: "a" is not`}
	for i, line := range strings.Split(err.Error(), "\n") {
		if i >= len(want) || !strings.HasPrefix(line, want[i]) {
			t.Errorf("line %d: %s", i, line)
		}
	}
	empty, err := ParseACL(nil, "acl")
	if v := empty.For(&Client{ID: "c"}); err != nil || v.Publish([]byte("a"), 0, false).Allowed || v.Receive([]byte("a")).Allowed {
		t.Errorf("an empty file: %v, or it allows something", err)
	}
}

// The trie returns the same verdicts as a linear scan of the rules, and Subscribe agrees with
// checking every topic of a small vocabulary.
func TestTrieMatchesLinearScan(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	var world []string
	for range 400 {
		if n := pick(r, false); !slices.Contains(world, n) {
			world = append(world, n)
		}
	}
	for round := range 2000 {
		var list []*Rule
		for range 1 + r.IntN(6) {
			rule := &Rule{Allow: r.IntN(2) == 0, Actions: Subscribe | Receive}
			for range r.IntN(3) {
				rule.Topics = append(rule.Topics, pick(r, true))
			}
			if r.IntN(3) == 0 {
				rule.Users = []string{"u"}
			}
			list = append(list, rule)
		}
		v := New(list, nil).For(&Client{ID: "c", User: []string{"u", "v"}[r.IntN(2)]})
		naive := func(name string) (rule *Rule) {
			for _, rule := range list {
				fits := func(f string) bool { return topic.Match([]byte(f), []byte(name)) }
				if rule.Includes(v.client) && (len(rule.Topics) == 0 || slices.ContainsFunc(rule.Topics, fits)) {
					return rule
				}
			}
			return nil
		}
		for _, name := range world {
			if got, want := v.Receive([]byte(name)).Rule, naive(name); got != want {
				t.Fatalf("round %d, %s: %+v, want %+v", round, name, got, want)
			}
		}
		for range 20 {
			f := pick(r, true)
			some, all := false, true
			for _, name := range world {
				if topic.Match([]byte(f), []byte(name)) {
					rule := naive(name)
					yes := rule != nil && rule.Allow
					some, all = some || yes, all && yes
				}
			}
			if got, whole := v.Subscribe(f, 0); whole && !all || some && !got.Allowed {
				t.Fatalf("round %d, %s: allowed %v, whole %v; of all that there is some %v, all %v", round, f, got.Allowed, whole, some, all)
			}
		}
	}
}

func BenchmarkPublish(b *testing.B) {
	for _, n := range []int{1, 10, 1000} {
		var list []*Rule
		for i := range n {
			list = append(list, &Rule{Allow: true, Actions: Publish, Topics: []string{fmt.Sprintf("site/%d/+/state", i)}})
		}
		v := New(list, nil).For(&Client{ID: "c"})
		name := fmt.Appendf(nil, "site/%d/lamp/state", n-1)
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if !v.Publish(name, 0, false).Allowed {
					b.Fatal("refused")
				}
			}
		})
	}
}

// Client addresses are unmapped before they are compared, so networks must be unmapped too.
func TestParseNetworkUnmapsIPv4(t *testing.T) {
	for text, want := range map[string]string{
		"::ffff:10.0.0.7": "10.0.0.7/32", "::ffff:10.1.2.3/104": "10.0.0.0/8", "::ffff:0:0/96": "0.0.0.0/0",
		"::ffff:10.0.0.7/64": "::/64", "10.0.0.7": "10.0.0.7/32", "fd00::1/8": "fd00::/8",
	} {
		if got, err := ParseNetwork(text); err != nil || got.String() != want {
			t.Errorf("%s: got %v, %v; want %s", text, got, err, want)
		}
	}
}

// A client is compared only with the rules that name its ID, however many others there are.
func TestRulesOfOtherClientIDsAreNotScanned(t *testing.T) {
	text := "rules:\n  - {clients: dev-7, users: eve, deny: all}\n"
	for i := range 1000 {
		text += fmt.Sprintf("  - {clients: dev-%d, allow: all, topics: [d/%d/#]}\n", i, i)
	}
	set, err := ParseYAML([]byte(text), "rules.yaml")
	if err != nil {
		t.Fatal(err)
	}
	if len(set.conditional) > 0 {
		t.Errorf("each client is compared with %d rules", len(set.conditional))
	}
	for _, c := range []struct {
		id, user, topic string
		want            bool
	}{{"dev-7", "ann", "d/7/a", true}, {"dev-7", "ann", "d/8/a", false}, {"dev-7", "eve", "d/7/a", false}, {"other", "ann", "d/7/a", false}} {
		if got := set.For(&Client{ID: c.id, User: c.user}).Publish([]byte(c.topic), 1, false).Allowed; got != c.want {
			t.Errorf("%+v: got %t", c, got)
		}
	}
}
