package node_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/millrace-mq/millrace"
	settings "github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func writeRulesFile(t *testing.T, cfg *millrace.Config, text string) {
	t.Helper()
	cfg.Access.Rules = filepath.Join(filepath.Dir(cfg.Node.DataDir), "rules.yaml")
	if err := os.WriteFile(cfg.Access.Rules, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func resume(r *adminRig, id string) *wire.Conn {
	c := wire.Dial(r.t, "tcp", r.mqtt, 4, id)
	c.Join(wire.Connect{ClientID: id})
	return c
}

func publishAll(r *adminRig, topics ...string) {
	backend := resume(r, "backend")
	for _, topic := range topics {
		backend.Publish(wire.Publish{Topic: topic, Payload: "x", QoS: 1})
	}
	backend.Leave()
}

// checkRestoredSessionKeepsAllowed checks that forbidden messages do not displace an allowed one
// after a restart. cfg must let each client receive only cmd/ followed by its ID.
func checkRestoredSessionKeepsAllowed(t *testing.T, cfg *millrace.Config) {
	cfg.Limits.MaxQueuedMessages = 2
	withRunningNode(t, cfg, func(r *adminRig, _ *millrace.Node) {
		door := resume(r, "door")
		door.Subscribe("cmd/#", 1)
		door.Leave()
	})
	withRunningNode(t, cfg, func(r *adminRig, _ *millrace.Node) {
		publishAll(r, "cmd/door", "cmd/gate", "cmd/gate", "cmd/gate")
		resume(r, "door").Deliver("cmd/door", "x")
	})
}

func TestForbiddenMessagesDoNotFillARestoredSession(t *testing.T) {
	cfg := config(t)
	writeRulesFile(t, cfg, `rules: [{allow: publish}, {allow: subscribe, topics: ["cmd/%c"]}]`)
	checkRestoredSessionKeepsAllowed(t, cfg)
}

func TestDeniedSubscriptionOfAnOfflineSessionDeliversNothing(t *testing.T) {
	cfg := config(t)
	withRunningNode(t, cfg, func(r *adminRig, _ *millrace.Node) {
		door := resume(r, "door")
		door.Subscribe("secret/#", 1)
		door.Subscribe("open", 1)
		door.Leave()
	})
	writeRulesFile(t, cfg, `rules: [{allow: [publish, receive]}, {allow: subscribe, topics: [open]}]`)
	withRunningNode(t, cfg, func(r *adminRig, _ *millrace.Node) {
		publishAll(r, "secret/a", "open")
		resume(r, "door").Deliver("open", "x")
	})
}

func TestDenialOfOneQoSLeavesTheOthers(t *testing.T) {
	cfg := config(t)
	writeRulesFile(t, cfg, `rules: [{deny: subscribe, topics: ["a/#"], qos: [2]}, {allow: all}]`)
	withRunningNode(t, cfg, func(r *adminRig, _ *millrace.Node) {
		door := resume(r, "door")
		for _, filter := range []string{"a/b", "#"} {
			door.Write(wire.Subscribe(4, door.ID(), []wire.Sub{{Filter: filter, Options: 2}}))
			if code := door.Expect(wire.SUBACK).Codes[0]; code != 0x80 {
				t.Errorf("%s at QoS 2: %#x", filter, code)
			}
		}
		door.Subscribe("a/#", 1)
		publishAll(r, "a/b")
		door.Deliver("a/b", "x")
	})
}

func TestRowsFromPostgreSQLProtectARestoredSession(t *testing.T) {
	cfg := config(t)
	cfg.Access.PostgreSQL.URL = settings.URL(database.StartPostgres(t).URL())
	cfg.Access.PostgreSQL.ACLQuery = "SELECT 'allow' AS permission, * FROM (VALUES ('publish', '#'), ('subscribe', 'cmd/' || ${clientid})) AS t (action, topic)"
	checkRestoredSessionKeepsAllowed(t, cfg)
}

func TestDenialCanCoverDollarTopics(t *testing.T) {
	cfg := config(t)
	writeRulesFile(t, cfg, `rules: [{deny: publish, topics: [+/secret], dollar_topics: true}, {allow: all}]`)
	withRunningNode(t, cfg, func(r *adminRig, _ *millrace.Node) {
		door := resume(r, "door")
		door.Subscribe("$aws/#", 1)
		publishAll(r, "$aws/secret", "$aws/open")
		door.Deliver("$aws/open", "x")
	})
}
