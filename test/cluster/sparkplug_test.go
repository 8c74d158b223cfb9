package cluster

import (
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// Each node fails in turn, so one failure hits the leader of each connector. The new leaders
// resolve aliases with a birth certificate that the old ones have settled, and continue the local
// route.
func TestSparkplugAliasesSurviveFailover(t *testing.T) {
	tier.SkipInGate(t, "fails each node in turn")
	db := database.StartPostgres(t)
	db.Query("CREATE TABLE metrics (name text, value int)")
	c := start(t, 3, "connectors.move.url=local://", "connectors.move.out=site/# -> spBv1.0/#", "connectors.move.exactly_once=true",
		"connectors.db.url="+db.URL(), "connectors.db.out={from: spBv1.0/+/NDATA/+, to: metrics, each: metrics, columns: {name: item.name, value: item.value}}")
	ctx := within(t)
	publish := func(node int, topic, payload string) {
		t.Helper()
		for {
			client, err := c.dial(ctx, node)
			if err == nil {
				err = client.Publish(ctx, &mqtt.Publish{Topic: []byte(topic), Payload: []byte(payload), QoS: 1})
				client.Close()
			}
			if err == nil {
				return
			} else if ctx.Err() != nil {
				t.Fatal(err)
			}
			time.Sleep(50 * time.Millisecond)
		}
	}
	expect := func(node int, value int32, name string) {
		t.Helper()
		publish(node, "site/g/NDATA/n", wire.SparkplugMetric("", 1, value))
		for got := ""; got != name; time.Sleep(20 * time.Millisecond) {
			if got = db.Query(fmt.Sprint("SELECT DISTINCT name FROM metrics WHERE value = ", value)); got != "" && got != name || ctx.Err() != nil {
				t.Fatalf("the value %d has the name %q, want %s", value, got, name)
			}
		}
	}
	for victim := range 3 {
		c.settle("connector.move", 3)
		c.settle("connector.db", 3)
		name := fmt.Sprint("metric", victim)
		publish(victim, "site/g/NBIRTH/n", wire.SparkplugMetric(name, 1, 0))
		expect(victim, int32(-10*victim-1), name)
		c.kill(victim)
		expect(victim, int32(-10*victim-2), name)
		c.up(victim)
	}
}
