package node_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace"
)

func TestRemovalOfALoginMethodNeedsConfirmation(t *testing.T) {
	cfg := config(t)
	cfg.Cluster.Address, cfg.Access.JWT.Secret = "127.0.0.1:0", millrace.Secret(strings.Repeat("s", 32))
	cfg.Access.JWT.Audience = "any"
	withRunningNode(t, cfg, func(r *adminRig, _ *millrace.Node) {
		r.want(400, "POST", "/api/v1/config", `{"settings":{},"confirm":true}`)
		r.want(409, "POST", "/api/v1/config", `{"settings":{},"run_without":["access.jwt"]}`)
		r.want(409, "POST", "/api/v1/config", `{"unset":["access.jwt.secret","access.jwt.audience"]}`)
		if got := loginOutcome(r, "", ""); got != "refused" {
			t.Errorf("an anonymous client %s", got)
		}
	})
}

func TestAuditMarksAPreview(t *testing.T) {
	withRunningNode(t, config(t), func(r *adminRig, _ *millrace.Node) {
		r.want(200, "POST", "/api/v1/config", `{"dry_run":true}`)
		if audit := fmt.Sprintf("%s", r.want(200, "GET", "/api/v1/audit", "")); !strings.Contains(audit, "dry_run") {
			t.Errorf("the audit log is %s", audit)
		}
	})
}
