package admin_test

import (
	"net/http"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/test/support/nodetest"
)

func TestCaptureThatBypassesTheRulesNeedsAConfirmation(t *testing.T) {
	r := nodetest.NewRig(t, func(r *nodetest.Rig, c *config.Config) {
		c.Access.Rules = r.Write("rules.yaml", "rules: [{users: anna, allow: all}, {users: ben, allow: subscribe, queues: jobs*, topics: open/#}]")
	})
	for _, c := range []struct {
		request       string
		isUnconfirmed bool
	}{
		{`POST queues {"name":"jobs","settings":{"capture":["#"]}}`, true},
		{`POST queues {"name":"audit","settings":{"capture":["#"]}}`, false},
		{`POST queues {"name":"jobs","settings":{"capture":["open/#"]}}`, false},
		{`PATCH queues/jobs {"capture":["open/#","salaries/#"]}`, true},
		{`PATCH queues/jobs?confirm=true {"capture":["open/#","salaries/#"]}`, false},
		{`PATCH queues/jobs {"max_depth":10}`, false},
		{`POST config {"set":{"queues.declared.jobs2.capture":"salaries/#"}}`, true},
		{`POST config {"set":{"queues.declared.jobs2.capture":"open/#"}}`, false},
		{`PATCH queues/jobs2 {"capture":["open/#","salaries/#"]}`, true},
	} {
		status, body := r.Request("", c.request)
		if c.isUnconfirmed != strings.Contains(body, "lets the user ben read") || c.isUnconfirmed != (status >= http.StatusBadRequest) {
			t.Errorf("%s: got %d %s", c.request, status, body)
		}
	}
}
