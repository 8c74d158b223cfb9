package main

import (
	"strings"
	"testing"
)

// `millrace access test` makes the same decision as the node and names the file and line of the
// deciding rule.
func TestAccessTestReportsDecidingRule(t *testing.T) {
	dir := t.TempDir()
	file := filesIn(t, dir)
	rules := file("rules.yaml", `rules:
  - {groups: operators, allow: all}
  - {deny: publish, topics: "home/+/door"}
  - {users: "*", allow: [publish, subscribe], topics: "home/#"}
  - {clients: "s-*", allow: publish, topics: "s/%c"}
  - {users: billing, allow: subscribe, queues: orders, consumer_groups: billing}
`)
	hash := "$7$101$AAAAAAAAAAAAAAAA$" + strings.Repeat("A", 86) + "=="
	users := file("users", "bert:"+hash+":operators\nroot:"+hash+":superuser\nanna:"+hash+"\n")
	conf := file("m.yaml", "access: {rules: "+rules+", users: "+users+"}\n")
	for _, c := range []struct{ args, want string }{
		{"-u anna --publish home/lamp", "allowed: " + rules + ":4 allows it"},
		{"-u anna --publish home/front/door", "denied: " + rules + ":3 denies it"},
		{"-u anna --publish garden", "denied: no rule in " + rules + " allows it"},
		{"-u bert --publish home/front/door", "allowed: " + rules + ":2 allows it"},
		{"-u root --publish home/front/door", "allowed: root is a superuser"},
		{"-u anna --subscribe #", "partly allowed: " + rules + ":4 allows it"},
		{"-u anna --receive garden", "denied: no rule"},
		{"-i s-1 --publish s/s-1", "allowed: " + rules + ":5 allows it"},
		{"-i s-1 --publish s/s-2", "denied: no rule"},
		{"-u billing --subscribe $queue/orders --consumer-group billing", "allowed: " + rules + ":6 allows it"},
		{"-u billing --subscribe $queue/orders", "denied: no rule"},
		{"-u anna", "one of --publish, --subscribe, --receive is required"},
	} {
		out, err := command(t, "", append([]string{"access", "test", "-c", conf}, strings.Fields(c.args)...)...)
		if err != nil {
			out = err.Error()
		}
		if !strings.Contains(out, c.want) || (err == nil) != strings.HasPrefix(strings.TrimPrefix(c.want, "partly "), "allowed") {
			t.Errorf("%s: %s (%v), want %s", c.args, out, err, c.want)
		}
	}
	if _, err := command(t, "", "config", "check", "-c", file("bad.yaml", "access: {rules: "+file("bad.yml", "rules: [{alow: all}]")+"}")); err == nil || !strings.Contains(err.Error(), `unknown key "alow"`) {
		t.Errorf("config check with broken rules: %v", err)
	}
}
