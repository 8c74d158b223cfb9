package node_test

import (
	"strings"
	"testing"

	"github.com/millrace-mq/millrace"
)

func TestRemovalOfALoginMethodNeedsConfirmation(t *testing.T) {
	cfg := config(t)
	cfg.Cluster.Address, cfg.Access.JWT.Secret = "127.0.0.1:0", millrace.Secret(strings.Repeat("s", 32))
	withRunningNode(t, cfg, func(r *adminRig, _ *millrace.Node) {
		r.want(409, "POST", "/api/v1/config", `{"settings":{}}`)
		if got := loginOutcome(r, "", ""); got != "refused" {
			t.Errorf("an anonymous client %s", got)
		}
	})
}
