package access_test

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// formatDynsec returns a dynamic security file that gives anonymous clients one subscribe ACL, and
// the opposite as the default.
func formatDynsec(kind, filter string, allow bool) string {
	return fmt.Sprintf(`{"anonymousGroup": "g",
		"defaultACLAccess": {"publishClientSend": true, "publishClientReceive": true, "subscribe": %t},
		"groups": [{"groupname": "g", "roles": [{"rolename": "r"}]}],
		"roles": [{"rolename": "r", "acls": [{"acltype": %q, "topic": %q, "allow": %t}]}]}`,
		!allow, kind, filter, allow)
}

// Dynamic security ACLs are matched against the whole filter of a shared subscription.
func TestDynsecChecksWholeSharedFilter(t *testing.T) {
	const shared = "$share/workers/jobs"
	n := &nodetest.Rulebook{File: filepath.Join(t.TempDir(), "dynamic-security.json")}
	n.Write(t, "{}")
	n.Node = nodetest.Start(t, t.TempDir(), func(c *config.Config) { c.Access.Rules = n.File })
	member := nodetest.Join(t, n.Node, "member", false)
	for _, c := range []struct {
		kind, filter string
		matches      bool
	}{
		{"subscribeLiteral", shared, true}, {"subscribeLiteral", "jobs", false},
		{"subscribePattern", "$share/#", true}, {"subscribePattern", "$share/+/jobs", true},
		{"subscribePattern", "+/workers/#", true}, {"subscribePattern", "#", true},
		{"subscribePattern", "$share/others/#", false}, {"subscribePattern", "jobs", false},
	} {
		for _, allow := range []bool{true, false} {
			n.SetRules(t, formatDynsec(c.kind, c.filter, allow))
			member.Write(wire.Subscribe(wire.V5, member.ID(), []wire.Sub{{Filter: shared}}))
			if code := member.Expect(wire.SUBACK).Codes[0]; (code == 0) != (allow == c.matches) {
				t.Errorf("%s %s, allow %t: SUBACK %#x", c.kind, c.filter, allow, code)
			}
		}
	}

	// A reload applies the same check to an existing subscription.
	for _, allow := range []bool{false, true} {
		n.SetRules(t, formatDynsec("subscribeLiteral", shared, allow))
		nodetest.WaitForRightsReview(t, member)
		nodetest.Join(t, n.Node, "writer", false).Publish(wire.Publish{Topic: "jobs", Payload: fmt.Sprint(allow), QoS: 1})
	}
	member.Deliver("jobs", "true")
}
