package access_test

import (
	"testing"

	"github.com/millrace-mq/millrace"
	settings "github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func resume(r *nodetest.Admin, id string) *wire.Conn {
	c := wire.Dial(r.T, "tcp", r.MQTT, 4, id)
	c.Join(wire.Connect{ClientID: id})
	return c
}

func publishAll(r *nodetest.Admin, topics ...string) {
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
	nodetest.WithRunningNode(t, cfg, func(r *nodetest.Admin, _ *millrace.Node) {
		door := resume(r, "door")
		door.Subscribe("cmd/#", 1)
		door.Leave()
	})
	nodetest.WithRunningNode(t, cfg, func(r *nodetest.Admin, _ *millrace.Node) {
		publishAll(r, "cmd/door", "cmd/gate", "cmd/gate", "cmd/gate")
		resume(r, "door").Deliver("cmd/door", "x")
	})
}

func TestForbiddenMessagesDoNotFillARestoredSession(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	nodetest.WriteRulesFile(t, cfg, `rules: [{allow: publish}, {allow: subscribe, topics: ["cmd/%c"]}]`)
	checkRestoredSessionKeepsAllowed(t, cfg)
}

func TestDeniedSubscriptionOfAnOfflineSessionDeliversNothing(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	nodetest.WithRunningNode(t, cfg, func(r *nodetest.Admin, _ *millrace.Node) {
		door := resume(r, "door")
		door.Subscribe("secret/#", 1)
		door.Subscribe("open", 1)
		door.Leave()
	})
	nodetest.WriteRulesFile(t, cfg, `rules: [{allow: [publish, receive]}, {allow: subscribe, topics: [open]}]`)
	nodetest.WithRunningNode(t, cfg, func(r *nodetest.Admin, _ *millrace.Node) {
		publishAll(r, "secret/a", "open")
		resume(r, "door").Deliver("open", "x")
	})
}

func TestDenialOfOneQoSLeavesTheOthers(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	nodetest.WriteRulesFile(t, cfg, `rules: [{deny: subscribe, topics: ["a/#"], qos: [2]}, {allow: all}]`)
	nodetest.WithRunningNode(t, cfg, func(r *nodetest.Admin, _ *millrace.Node) {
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
	cfg := nodetest.NewAdminConfig(t)
	cfg.Access.PostgreSQL.URL = settings.URL(database.StartPostgres(t).URL())
	cfg.Access.PostgreSQL.ACLQuery = "SELECT 'allow' AS permission, * FROM (VALUES ('publish', '#'), ('subscribe', 'cmd/' || ${clientid})) AS t (action, topic)"
	checkRestoredSessionKeepsAllowed(t, cfg)
}

func TestDenialCanCoverDollarTopics(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	nodetest.WriteRulesFile(t, cfg, `rules: [{deny: publish, topics: [+/secret], dollar_topics: true}, {allow: all}]`)
	nodetest.WithRunningNode(t, cfg, func(r *nodetest.Admin, _ *millrace.Node) {
		door := resume(r, "door")
		door.Subscribe("$aws/#", 1)
		publishAll(r, "$aws/secret", "$aws/open")
		door.Deliver("$aws/open", "x")
	})
}
