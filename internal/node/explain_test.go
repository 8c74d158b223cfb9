package node

import (
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// putRules replaces the ACL rules with the given ones, followed by one that allows everything.
func (r *reviewRig) putRules(first string) {
	r.t.Helper()
	version := ""
	if status, _ := r.request("", "GET access/rules"); status == http.StatusOK {
		version = decodeResponse[adminapi.RuleFile](r, "", "GET access/rules").Version
	}
	r.expectStatus("", fmt.Sprintf(`PUT access/rules {"text": "rules: [%s {allow: all}]", "version": %q, "confirm": true}`, first, version), http.StatusOK)
}

// publishApart publishes a message that no other event shares a millisecond with.
func (r *reviewRig) publishApart(topic, payload string) {
	time.Sleep(5 * time.Millisecond)
	r.expectStatus("", fmt.Sprintf(`POST messages {"topic": %q, "payload": %q}`, topic, payload), http.StatusOK)
	time.Sleep(5 * time.Millisecond)
}

func TestExplainUsesThePermissionsOfThePublishTime(t *testing.T) {
	r := newReviewRig(t, nil)
	const denial = "{deny: receive, topics: a/secret},"
	r.putRules(denial)
	c := r.joinDevice("anna", "reader")
	c.Subscribe("a/#", 1)
	r.publishApart("a/secret", "blocked")
	r.putRules("")
	r.publishApart("a/secret", "passed")
	c.Deliver("a/secret", "passed")
	c.Ping()
	r.expectText("", "GET explain?client=reader&payload=blocked", http.StatusOK, `"outcome":"denied"`)
	r.putRules(denial)
	r.expectText("", "GET explain?client=reader&payload=passed", http.StatusOK, `"outcome":"acknowledged"`)
}

func TestExplainNamesTheCause(t *testing.T) {
	r := newReviewRig(t, nil)
	r.putRules("{deny: publish, topics: locked},")
	c := r.joinDevice("anna", "d")
	c.Subscribe("u/#", 0)
	c.Subscribe("u/1", 1)
	r.expectText("", "GET explain?client=d&topic=locked", http.StatusOK, "not authorized to publish to locked: rules.yaml:1")
	c.Close()
	r.awaitResponse("GET clients/d", `"connected":false`)
	r.expectText("", "GET explain?client=d&topic=u/1", http.StatusOK, "are queued for the client through its subscription u/1")
	r.expectStatus("", "PUT bans/user/anna {}", http.StatusOK)
	r.expectText("", "GET explain?client=d&topic=u/1", http.StatusOK, "user anna is banned permanently")

	r.connect(wire.Connect{ClientID: "willing", Will: &wire.Will{Topic: "locked"}})
	r.awaitResponse("GET explain?client=willing", "may not publish its will to locked: rules.yaml:1")
	future := wire.Dial(t, wire.TCP, r.Addr("mqtt").String(), wire.V5, "future")
	future.Write([]byte("\x10\x0d\x00\x04MQTT\x09\x02\x00\x00\x00\x00\x00"))
	r.awaitResponse("GET explain?client=future", "protocol level must be")

	r.putUser("carl", `"tenant": "acme"`)
	r.joinDevice("carl", "lamp")
	r.expectText("", "GET explain?client=$tenants/acme/lamp&topic=commands/lamp", http.StatusOK, "reach the client through its subscription")
}

func TestPermissionTestSaysWhetherTheClientCanLogIn(t *testing.T) {
	r := newRigWithAppRules(t)
	r.putUser("carl", `"tenant": "acme"`)
	r.expectStatus("", "POST tenants/acme/suspend", http.StatusOK)
	r.expectStatus("", "PUT bans/user/ben {}", http.StatusOK)
	for user, want := range map[string]string{"anna": `"login":"yes"`, "ben": "the user is banned", "carl": "the tenant is suspended", "backend": "there is no user backend"} {
		r.expectText("", "GET access/test?publish=a&user="+user, http.StatusOK, want)
	}
	newReviewRig(t, nil).expectText("", "GET access/test?publish=a&user=device", http.StatusOK, `"login":"unknown"`)
}
