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
	} {
		got, open, err := Rules(text, "acl.conf")
		if err != nil || open || got != want || !IsACL(text) {
			t.Errorf("%s\nopen: %v, %v, and\n%s", text, open, err, got)
		}
	}
	if _, open, err := Rules(`{allow, {user, "a"}}.`, "acl.conf"); err != nil || !open {
		t.Errorf("open: %v, %v", open, err)
	}
}

// What cannot be said here is named with its line, and nothing is written.
func TestRefused(t *testing.T) {
	for text, want := range map[string]string{
		"{allow, all}.\n{allow, {zone, \"a\"}}.":                     `acl.conf:2: who is meant by "zone" has no equal here`,
		`{allow, {user, {re, "^a|b$"}}}.`:                            "plain text and .*",
		`{allow, {user, {re, "^a*$"}}}.`:                             "plain text and .*",
		`{allow, {user, "a*"}}.`:                                     "plain text and .*",
		`{allow, {'and', [{user, "a"}, {user, "b"}]}}.`:              "two conditions of one kind",
		`{allow, {'and', [{user, "a"}, {'or', [all, all]}]}}.`:       "an or within an and",
		`{perhaps, all}.`:                                            "neither allow nor deny",
		`{allow, all, publish, []}.`:                                 "a list of topics",
		`{allow, all, {publish, [{qos, 3}]}, ["a"]}.`:                "is no QoS",
		`{allow, all, eat, ["a"]}.`:                                  "not one of publish",
		`{allow, all`:                                                `"," is missing`,
		`{allow, "all`:                                               "a text has no end",
		`{allow, all}`:                                               `"." is missing`,
		strings.Repeat("{", 1_000_000):                               "within each other",
		`{allow, {user, undefined}, all, ["a"]}. {allow, {ipaddr}}.`: "does not say who",
	} {
		if got, _, err := Rules(text, "acl.conf"); err == nil || !strings.Contains(err.Error(), want) || got != "" {
			t.Errorf("%.60s: %v, and %q", text, err, got)
		}
	}
}
