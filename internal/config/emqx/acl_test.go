package emqx

import (
	"strings"
	"testing"
)

func TestRules(t *testing.T) {
	for text, want := range map[string]string{
		// the file that EMQX ships
		`%% comment
{allow, {username, {re, "^dashboard$"}}, subscribe, ["$SYS/#"]}.
{allow, {ipaddr, "127.0.0.1"}, all, ["$SYS/#", "#"]}.
{deny, all, subscribe, ["$SYS/#", {eq, "#"}, {eq, "+/#"}]}.
{allow, all}.
`: `rules:
    - users: [dashboard]
      allow: subscribe
      topics: [$SYS/#]
    - addresses: [127.0.0.1]
      allow: all
      topics: [$SYS/#, '#']
    - deny: subscribe
      topics: [$SYS/#]
    - deny: subscribe
      filters: ['#', +/#]
    - allow: all
`,
		`{allow, {'or', [{user, "a"}, {'and', [{clientid, {re, "^s-.*x"}}, {ipaddrs, ["10.0.0.0/8", "::1"]}]}]}, {publish, [{qos, [0, 1]}, {retain, false}]},
 ["up/${clientid}/%c", <<"${client_attrs.tenant}/#">>]}. {deny, all}.`: `rules:
    - users: [a]
      allow: publish
      topics: [up/%c/%c, '%{tenant}/#']
      qos: [0, 1]
      retain: false
    - clients: [s-*x*]
      addresses: [10.0.0.0/8, '::1']
      allow: publish
      topics: [up/%c/%c, '%{tenant}/#']
      qos: [0, 1]
      retain: false
    - deny: all
`,
		`{deny, {user, "a"}, publish, ["#"]}. {allow, all}.`: `rules:
    - users: [a]
      deny: publish
    - allow: all
`,
		`{allow, {username, {re, "^(map|viewer)$"}}, pubsub, ["mesh/#"]}. {deny, all, all, [{eq, "a/b"}]}. {deny, all}.`: `rules:
    - users: [map, viewer]
      allow: all
      topics: [mesh/#]
    - deny: all
      topics: [a/b]
    - deny: all
`,
	} {
		got, open, err := Rules(text, "acl.conf", Deployment{})
		if err != nil || open || got != want || !IsACL(text) {
			t.Errorf("%s\nopen: %v, %v, and\n%s", text, open, err, got)
		}
	}
	if _, open, err := Rules(`{allow, {user, "a"}}.`, "acl.conf", Deployment{}); err != nil || !open {
		t.Errorf("open: %v, %v", open, err)
	}
}

// An invalid or unsupported rule produces an error with its line, and no output.
func TestRulesRefusesUnsupportedInput(t *testing.T) {
	for text, want := range map[string]string{
		"{allow, all}.\n{allow, {zone, \"a\"}}.":                     `acl.conf:2: the condition "zone" is not supported`,
		`{allow, {user, {re, "^a|b$"}}}.`:                            "only plain text, .* and groups",
		`{allow, {user, {re, "^a*$"}}}.`:                             "only plain text, .* and groups",
		`{allow, {user, "a*"}}.`:                                     "only plain text, .* and groups",
		`{allow, {'and', [{user, "a"}, {user, "b"}]}}.`:              "two conditions of the same kind",
		`{allow, {'and', [{user, "a"}, {'or', [all, all]}]}}.`:       "'or' inside 'and'",
		`{allow, {user, {re, "^(a|b)*$"}}}.`:                         "only plain text, .* and groups",
		`{allow, {ipaddrs, []}}.`:                                    "a list that is not empty",
		`{allow, {'and', []}}.`:                                      "a list that is not empty",
		`{allow, all, {publish, [{qos, []}]}, ["a"]}.`:               "lists no QoS",
		`{deny, all, publish, ["${cert_common_name}/#"]}.`:           "unsupported placeholder",
		`{perhaps, all}.`:                                            "neither allow nor deny",
		`{allow, all, publish, []}.`:                                 "a list of topics",
		`{allow, all, {publish, [{qos, 3}]}, ["a"]}.`:                "is not a valid QoS",
		`{allow, all, eat, ["a"]}.`:                                  "not one of publish",
		`{allow, all`:                                                `expected ","`,
		`{allow, "all`:                                               "unterminated string",
		`{allow, all}`:                                               `expected "."`,
		strings.Repeat("{", 1_000_000):                               "nested more than",
		`{allow, {user, undefined}, all, ["a"]}. {allow, {ipaddr}}.`: "invalid client condition",
	} {
		if got, _, err := Rules(text, "acl.conf", Deployment{}); err == nil || !strings.Contains(err.Error(), want) || got != "" {
			t.Errorf("%.60s: %v, and %q", text, err, got)
		}
	}
}
