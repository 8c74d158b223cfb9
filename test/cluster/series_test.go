package cluster

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// The time series of the cluster and of a queue keep their past when a node fails.
func TestTimeSeriesOutliveANode(t *testing.T) {
	tier.SkipInGate(t, "waits for measurements that are 10 seconds apart")
	c, ctx := start(t, 3), within(t)
	c.client(t, ctx, 2, "lamp")
	for _, post := range [][2]string{{"queues", `{"name": "jobs", "settings": {"partitions": 3}}`}, {"queues/jobs/messages", `{"payload": "1"}`}} {
		if status, body, err := request(ctx, "POST", "http://"+c.admin[0]+"/api/v1/"+post[0], post[1]); status != http.StatusCreated {
			t.Fatalf("%s: %d %s %v", post[0], status, body, err)
		}
	}
	await := func() {
		t.Helper()
		for path, name := range map[string]string{"history": "clients", "history?node=n3": "clients", "queues/jobs/history": "depth"} {
			eventually(t, func(ctx context.Context) error {
				var h adminapi.History
				if err := get(ctx, "http://"+c.admin[0]+"/api/v1/"+path, &h); err != nil || !slices.Contains(h.Series[name], 1) {
					return fmt.Errorf("%s: %s is %v: %v", path, name, h.Series[name], err)
				}
				return nil
			})
		}
	}
	await()
	c.kill(2)
	await()
}
