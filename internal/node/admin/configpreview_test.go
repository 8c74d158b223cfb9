package admin_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

func TestRemovalOfALoginMethodNeedsConfirmation(t *testing.T) {
	cfg := nodetest.NewAdminConfig(t)
	cfg.Cluster.Address, cfg.Access.JWT.Secret = "127.0.0.1:0", millrace.Secret(strings.Repeat("s", 32))
	cfg.Access.JWT.Audience = "any"
	nodetest.WithRunningNode(t, cfg, func(r *nodetest.Admin, _ *millrace.Node) {
		r.Want(400, "POST", "/api/v1/config", `{"settings":{},"confirm":true}`)
		r.Want(409, "POST", "/api/v1/config", `{"settings":{},"run_without":["access.jwt"]}`)
		r.Want(409, "POST", "/api/v1/config", `{"unset":["access.jwt.secret","access.jwt.audience"]}`)
		if got := nodetest.LoginOutcome(r, "", ""); got != "refused" {
			t.Errorf("an anonymous client %s", got)
		}
	})
}

func TestAuditMarksAPreview(t *testing.T) {
	nodetest.WithRunningNode(t, nodetest.NewAdminConfig(t), func(r *nodetest.Admin, _ *millrace.Node) {
		r.Want(200, "POST", "/api/v1/config", `{"dry_run":true}`)
		if audit := fmt.Sprintf("%s", r.Want(200, "GET", "/api/v1/audit", "")); !strings.Contains(audit, "dry_run") {
			t.Errorf("the audit log is %s", audit)
		}
	})
}
