package node_test

import (
	"strings"
	"testing"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

func TestListenerOfAQuotaCanBeRenamed(t *testing.T) {
	for _, order := range []string{"apply first", "restart first"} {
		t.Run(order, func(t *testing.T) {
			base := nodetest.NewAdminConfig(t)
			base.Cluster.Address = "127.0.0.1:0"
			named := func(listener, inQuota string) *millrace.Config {
				cfg := bareCopy(t, base)
				cfg.Listeners[listener] = millrace.Listener{Type: millrace.MQTT, Address: "127.0.0.1:0"}
				q := millrace.Quota{Listeners: []string{inQuota}}
				q.Client.MaxSubscriptions = 5
				cfg.Quotas = map[string]millrace.Quota{"guests": q}
				return cfg
			}
			nodetest.WithRunningNode(t, named("old", "old"), func(r *nodetest.Admin, n *millrace.Node) {
				r.Want(400, "POST", "/api/v1/config", `{"set": {"quotas.guests.listeners": "mistyped"}, "confirm": true}`)
			})
			if err := startError(t, named("new", "old")); err == nil || !strings.Contains(err.Error(), "listener old is not configured") {
				t.Errorf("a rename of only the listener: %v", err)
			}
			first := named("new", "new")
			if order == "apply first" {
				first = named("old", "old")
			}
			nodetest.WithRunningNode(t, first, func(_ *nodetest.Admin, n *millrace.Node) {
				mustSucceed(t, n.ApplyConfig(t.Context(), named("new", "new")))
			})
			nodetest.WithRunningNode(t, named("new", "new"), func(_ *nodetest.Admin, n *millrace.Node) {
				if got := n.Config().Quotas["guests"].Listeners; got[0] != "new" || n.Addr("new") == nil {
					t.Errorf("the quota has the listeners %q", got)
				}
			})
		})
	}
}
