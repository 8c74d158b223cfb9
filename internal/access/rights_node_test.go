package access_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

const wideRules = `rules:
  - {clients: [owner], allow: all, topics: ["#", "$SYS/#"], queues: "*"}
  - {clients: ["reader*"], deny: subscribe, topics: ["secret/#"]}
  - {clients: ["reader*"], allow: subscribe, topics: ["#"]}
  - {clients: ["reader*"], allow: subscribe, queues: [jobs]}
`

// A client that may receive only part of what its filter matches gets that part, for live, retained
// and shared subscription messages.
func TestSubscriberReceivesOnlyAuthorizedTopics(t *testing.T) {
	n := nodetest.StartWithRules(t, wideRules, nil)
	owner := nodetest.Join(t, n.Node, "owner", false)
	for _, topic := range []string{"secret/plan", "open/plan"} {
		owner.Publish(wire.Publish{Topic: topic, Payload: "kept", QoS: 1, Retain: true})
	}
	reader := nodetest.Join(t, n.Node, "reader", false)
	if code := reader.Subscribe("#", 1); code != 1 {
		t.Fatalf("# is answered with %#02x", code)
	}
	reader.Deliver("open/plan", "kept")
	reader.Subscribe("+/+", 0) // the same holds with several subscriptions
	reader.Deliver("open/plan", "kept")
	owner.Publish(wire.Publish{Topic: "secret/x", Payload: "1", QoS: 1})
	owner.Publish(wire.Publish{Topic: "open/x", Payload: "2", QoS: 1})
	reader.Deliver("open/x", "2")
	reader.Quiet()
	reader.Write(wire.Subscribe(wire.V5, reader.ID(), []wire.Sub{{Filter: "secret/+"}}))
	if a := reader.Expect(wire.SUBACK); a.Codes[0] != 0x87 {
		t.Errorf("a filter of which nothing is allowed: %#02x", a.Codes)
	}
	if nodetest.MayPublish(reader, "open/x") {
		t.Error("a reader may publish")
	}
	reader.Close()

	member, boss := nodetest.Join(t, n.Node, "reader-2", false), owner
	member.Subscribe("$share/g/#", 1)
	boss.Subscribe("$share/g/#", 1)
	writer := nodetest.Join(t, n.Node, "owner", false) // same client ID and rights; takes over boss
	writer.Subscribe("$share/g/#", 1)
	for range 4 { // every message goes to the authorized member
		writer.Write(wire.Publish{Topic: "secret/y", Payload: "s", QoS: 0}.Bytes(wire.V5))
		writer.Deliver("secret/y", "s")
	}
	member.Quiet()
}

// A permission removed by a reload is revoked immediately, even for connected clients, and a later
// reload restores it.
func TestRevokedRights(t *testing.T) {
	n := nodetest.StartWithRules(t, wideRules, nil)
	owner := nodetest.Join(t, n.Node, "owner", false)
	reader, away, worker := nodetest.Join(t, n.Node, "reader", true), nodetest.Join(t, n.Node, "reader-away", true), nodetest.Join(t, n.Node, "reader-queue", true)
	for _, c := range []*wire.Conn{reader, away} {
		c.Subscribe("news/#", 1)
	}
	worker.Subscribe("$queue/jobs", 1)
	say := func(topic, what string) {
		t.Helper()
		if a := owner.Publish(wire.Publish{Topic: topic, Payload: what, QoS: 1}); a.Code != 0 && a.Code != 0x10 {
			t.Fatalf("%s: %#02x", topic, a.Code)
		}
	}
	say("news/a", "1")
	reader.Deliver("news/a", "1")
	away.Deliver("news/a", "1")
	say("$queue/jobs", "first")
	worker.Deliver("$queue/jobs", "first")
	away.Leave()
	say("news/a", "while away")
	reader.Deliver("news/a", "while away")

	n.SetRules(t, "rules:\n  - {clients: [owner], allow: all, topics: '#', queues: '*'}\n")
	nodetest.WaitForRightsReview(t, reader)
	nodetest.WaitForRightsReview(t, worker)
	say("news/a", "2")
	say("$queue/jobs", "second")
	reader.Quiet()
	worker.Quiet()
	away = nodetest.Join(t, n.Node, "reader-away", true)
	time.Sleep(20 * time.Millisecond)
	away.Quiet()

	n.SetRules(t, wideRules)
	nodetest.WaitForRightsReview(t, reader)
	nodetest.WaitForRightsReview(t, away)
	say("news/a", "3")
	reader.Deliver("news/a", "3")
	away.Deliver("news/a", "3")
	worker.Deliver("$queue/jobs", "second")
}

// An unreadable or invalid ACL file changes nothing, and the error describes the problem.
func TestInvalidRulesKeepPreviousRules(t *testing.T) {
	n := nodetest.StartWithRules(t, wideRules, nil)
	reader := nodetest.Join(t, n.Node, "reader", false)
	n.Write(t, "rules:\n  - {allow: all}\n  - {alow: all}\n")
	if err := n.ReloadFiles(); err == nil || !strings.Contains(err.Error(), `rules.yaml:3: unknown key "alow"`) {
		t.Errorf("a mistake: %v", err)
	}
	os.Remove(n.File)
	if err := n.ReloadFiles(); err == nil || !strings.Contains(err.Error(), n.File) {
		t.Errorf("no file: %v", err)
	}
	if nodetest.MayPublish(reader, "a") {
		t.Error("a file that nobody can read allows something")
	}
	n.SetRules(t, "rules: [{allow: all}]")
	if !nodetest.MayPublish(reader, "a") {
		t.Error("a reader may still not publish")
	}
}

// ACL rules that name users cause a warning if no authentication method is configured.
func TestWarnsAboutUserRulesWithoutUsers(t *testing.T) {
	cfg := nodetest.NewConfig(t.TempDir())
	cfg.Access.Rules = filepath.Join(t.TempDir(), "rules.yaml")
	for _, c := range []struct {
		rules, users string
		want         int
	}{
		{"rules:\n  - {clients: [a], allow: all}\n  - {groups: [staff], allow: all}", "", 1},
		{"rules: [{clients: [a], allow: all}]", "", 0},
		{"rules: [{users: [anna], allow: all}]", "users", 0},
	} {
		err := os.WriteFile(cfg.Access.Rules, []byte(c.rules), 0o600)
		if c.users != "" && err == nil {
			err = os.WriteFile(filepath.Join(cfg.Node.DataDir, c.users), nil, 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
		all := node.Warnings(cfg)
		if len(all) != c.want || c.want > 0 && !strings.Contains(all[0], "rules.yaml:3 ") {
			t.Errorf("%s: %q", c.rules, all)
		}
	}
}

// A will message is checked against the client's permissions at the time it is published.
func TestWillIsAuthorizedWhenPublished(t *testing.T) {
	n := nodetest.StartWithRules(t, "rules: [{allow: all}]", nil)
	watcher := nodetest.Join(t, n.Node, "watcher", false)
	watcher.Subscribe("#", 0)
	dying := func() *wire.Conn {
		c := wire.Dial(t, wire.TCP, n.Addr("mqtt").String(), wire.V5, "dying")
		c.Join(wire.Connect{ClientID: "dying", Clean: true, Will: &wire.Will{Topic: "last", Payload: "words"}})
		return c
	}
	dying().Close()
	watcher.Deliver("last", "words")
	c := dying()
	n.SetRules(t, "rules: [{allow: subscribe}]")
	c.Close()
	time.Sleep(50 * time.Millisecond)
	watcher.Quiet()
	c = wire.Dial(t, wire.TCP, n.Addr("mqtt").String(), wire.V5, "dying")
	c.Write(wire.Connect{Version: wire.V5, ClientID: "dying", Clean: true, Will: &wire.Will{Topic: "last"}}.Bytes())
	if a := c.Expect(wire.CONNACK); a.Code != 0x87 {
		t.Errorf("a will that may not be published: %#02x", a.Code)
	}
}
