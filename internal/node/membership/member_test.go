package membership

import (
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
)

func TestReplicationFactorFollowsQueueDefault(t *testing.T) {
	for _, c := range []struct{ cluster, queues, want int }{{0, 0, 0}, {0, 1, 0}, {0, 4, 5}, {0, 5, 5}, {3, 5, 0}, {7, 1, 7}} {
		cfg := config.Default()
		cfg.Cluster.ReplicationFactor, cfg.Queues.Defaults.ReplicationFactor = c.cluster, c.queues
		if got := PlacementSettings(cfg).ReplicationFactor; got != c.want {
			t.Errorf("%+v: got %d", c, got)
		}
	}
}
