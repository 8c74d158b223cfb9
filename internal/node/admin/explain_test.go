package admin_test

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// putRules replaces the ACL rules with the given ones, followed by one that allows everything.
func putRules(r *nodetest.Rig, first string) {
	r.T.Helper()
	version := ""
	if status, _ := r.Request("", "GET access/rules"); status == http.StatusOK {
		version = nodetest.DecodeResponse[adminapi.RuleFile](r, "", "GET access/rules").Version
	}
	r.ExpectStatus("", fmt.Sprintf(`PUT access/rules {"text": "rules: [%s {allow: all}]", "version": %q, "confirm": true}`, first, version), http.StatusOK)
}

// publishApart publishes a message that no other event shares a millisecond with.
func publishApart(r *nodetest.Rig, topic, payload string) {
	time.Sleep(5 * time.Millisecond)
	r.ExpectStatus("", fmt.Sprintf(`POST messages {"topic": %q, "payload": %q}`, topic, payload), http.StatusOK)
	time.Sleep(5 * time.Millisecond)
}

func TestExplainUsesThePermissionsOfThePublishTime(t *testing.T) {
	r := nodetest.NewRig(t, nil)
	const denial = "{deny: receive, topics: a/secret},"
	putRules(r, denial)
	c := r.JoinDevice("anna", "reader")
	c.Subscribe("a/#", 1)
	publishApart(r, "a/secret", "blocked")
	putRules(r, "")
	publishApart(r, "a/secret", "passed")
	c.Deliver("a/secret", "passed")
	c.Ping()
	r.ExpectText("", "GET explain?client=reader&payload=blocked", http.StatusOK, `"outcome":"denied"`)
	putRules(r, denial)
	r.ExpectText("", "GET explain?client=reader&payload=passed", http.StatusOK, `"outcome":"acknowledged"`)
}

func TestExplainNamesTheCause(t *testing.T) {
	r := nodetest.NewRig(t, nil)
	putRules(r, "{deny: publish, topics: locked},")
	c := r.JoinDevice("anna", "d")
	c.Subscribe("u/#", 0)
	c.Subscribe("u/1", 1)
	r.ExpectText("", "GET explain?client=d&topic=locked", http.StatusOK, "not authorized to publish to locked: rules.yaml:1")
	c.Close()
	r.AwaitResponse("GET clients/d", `"connected":false`)
	r.ExpectText("", "GET explain?client=d&topic=u/1", http.StatusOK, "are queued for the client through its subscription u/1")
	r.ExpectStatus("", "PUT bans/user/anna {}", http.StatusOK)
	r.ExpectText("", "GET explain?client=d&topic=u/1", http.StatusOK, "user anna is banned permanently")

	r.Connect(wire.Connect{ClientID: "willing", Will: &wire.Will{Topic: "locked"}})
	r.AwaitResponse("GET explain?client=willing", "may not publish its will to locked: rules.yaml:1")
	future := wire.Dial(t, wire.TCP, r.Addr("mqtt").String(), wire.V5, "future")
	future.Write([]byte("\x10\x0d\x00\x04MQTT\x09\x02\x00\x00\x00\x00\x00"))
	r.AwaitResponse("GET explain?client=future", "protocol level must be")

	r.PutUser("carl", `"tenant": "acme"`)
	r.JoinDevice("carl", "lamp")
	r.ExpectText("", "GET explain?client=$tenants/acme/lamp&topic=commands/lamp", http.StatusOK, "reach the client through its subscription")
}

func TestPermissionTestSaysWhetherTheClientCanLogIn(t *testing.T) {
	r := newRigWithAppRules(t)
	r.PutUser("carl", `"tenant": "acme"`)
	r.ExpectStatus("", "POST tenants/acme/suspend", http.StatusOK)
	r.ExpectStatus("", "PUT bans/user/ben {}", http.StatusOK)
	for user, want := range map[string]string{"anna": `"login":"yes"`, "ben": "the user is banned", "carl": "the tenant is suspended", "backend": "there is no user backend"} {
		r.ExpectText("", "GET access/test?publish=a&user="+user, http.StatusOK, want)
	}
	nodetest.NewRig(t, nil).ExpectText("", "GET access/test?publish=a&user=device", http.StatusOK, `"login":"unknown"`)
}
