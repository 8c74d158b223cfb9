package admin_test

import (
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// listAccepted requests every operation of the API's description, and returns those for which the
// token is not refused.
func listAccepted(r *nodetest.Rig, token string) (accepted []string) {
	description := nodetest.DecodeResponse[struct {
		Paths map[string]map[string]struct{ Security []any }
	}](r, "", "GET openapi.json")
	description.Paths["/debug/pprof/"] = description.Paths["/api/v1/me"]
	for path, methods := range description.Paths {
		for method, operation := range methods {
			method = strings.ToUpper(method)
			status, _ := r.Request(token, method+" "+regexp.MustCompile(`\{\w+}`).ReplaceAllString(path, "1"))
			if len(operation.Security) > 0 && status != http.StatusForbidden {
				accepted = append(accepted, method+" "+strings.TrimPrefix(path, "/api/v1/"))
			}
		}
	}
	return slices.Sorted(slices.Values(accepted))
}

const appRules = `rules:
  - deny: all
    users: app
    topics: ["state/secret"]
  - allow: all
    users: app
    topics: ["commands/#", "state/#"]
    queues: jobs
  - allow: all
    users: [anna, backend]
`

func newRigWithAppRules(t *testing.T) *nodetest.Rig {
	return nodetest.NewRig(t, func(r *nodetest.Rig, c *config.Config) {
		c.Access.Rules, c.Limits.RefusalDelay, c.Admin.Pprof = r.Write("rules.yaml", appRules), 0, true
		c.Access.CertificateUser = "none"
	})
}

func TestUserKeyGetsNoMoreThanItsUser(t *testing.T) {
	r := newRigWithAppRules(t)
	r.PutUser("app", `"groups": []`)
	token := r.RequestToken(`POST keys/app {"role": "user", "user": "app"}`)
	want := "GET me, GET retained/message, GET retained/messages, POST message-batches, POST messages, POST requests"
	if got := strings.Join(listAccepted(r, token), ", "); got != want {
		t.Errorf("the key may request %s", got)
	}
	overMQTT := r.JoinDevice("app", "app")
	for _, topic := range []string{"state/a", "state/secret", "other", "$queue/jobs", "$queue/other", "$events/x", "$tenants/a/state/a"} {
		isAllowed := !nodetest.TryPublish(overMQTT, topic).IsError()
		message := `{"topic": "` + topic + `"`
		for _, line := range []string{
			"POST messages " + message + "}", `POST message-batches {"messages": [` + message + "}]}", "POST requests " + message + `, "wait": "stored"}`,
		} {
			if status, body := r.Request(token, line); (status == http.StatusOK && !strings.Contains(body, "rejected")) != isAllowed {
				t.Errorf("%s: got %d %s, but over MQTT, allowed is %v", line, status, body, isAllowed)
			}
		}
	}
	for _, fields := range []string{`"client": "d", "wait": "acknowledged"`, `"client": "d", "wait": "stored"`, `"reply_topic": "state/secret"`, `"wait": "reply"`} {
		if got := startRequest(r, token, `"topic": "commands/d", `+fields)("rejected"); got.ReasonCode != int(mqtt.NotAuthorized) {
			t.Errorf("%s: got %+v", fields, got)
		}
	}

	device := r.JoinDevice("anna", "d")
	for _, topic := range []string{"state/a", "state/secret", "state/z", "other"} {
		device.Publish(wire.Publish{Topic: topic, Payload: "x", QoS: 1, Retain: true})
	}
	var topics []string
	for after := ""; len(topics) < 5; {
		page := nodetest.DecodeResponse[adminapi.Page[adminapi.RetainedMessage]](r, token, "GET retained/messages?limit=1&filter=state/%23"+after)
		topics, after = append(topics, page.Items[0].Topic), "&after="+page.Next
		if strings.Contains(page.Next, "secret") {
			t.Errorf("the cursor %s shows a topic that the user may not read", page.Next)
		} else if page.Next == "" {
			break
		}
	}
	if slices.Sort(topics); strings.Join(topics, " ") != "state/a state/z" {
		t.Errorf("the key lists %v", topics)
	}
	r.ExpectStatus(token, "GET retained/messages?filter=other", http.StatusForbidden)
	r.ExpectStatus(token, "GET retained/message?topic=state/secret", http.StatusForbidden)
	r.ExpectStatus(token, "GET retained/message?topic=state/a", http.StatusOK)

	id := nodetest.DecodeResponse[adminapi.Me](r, token, "GET me").Client
	if _, code := r.Connect(wire.Connect{ClientID: id, Username: new("anna"), Password: new("anna")}); code != mqtt.ClientIdentifierNotValid {
		t.Errorf("a client with the key's ID %s: %v", id, code)
	}
}

func TestUserKeyEndsWithItsUser(t *testing.T) {
	r := nodetest.NewRigWithoutRules(t)
	r.ExpectStatus("", `POST keys/k {"role": "user", "user": "app"}`, http.StatusBadRequest)
	r.PutUser("app", `"groups": []`)
	token, ofFile := r.RequestToken(`POST keys/k {"role": "user", "user": "app"}`), r.RequestToken(`POST keys/f {"role": "user", "user": "ben"}`)
	const publish = `POST messages {"topic": "a"}`
	r.ExpectStatus(token, publish, http.StatusOK)
	r.CallBans(http.MethodPut, "user/app", "{}")
	r.ExpectStatus(token, publish, http.StatusUnauthorized)
	r.CallBans(http.MethodDelete, "user/app", "")
	r.ExpectStatus(token, "GET me", http.StatusOK)

	r.ExpectStatus("", "DELETE users/app", http.StatusOK)
	r.PutUser("app", `"superuser": true`)
	r.ExpectStatus(token, publish, http.StatusUnauthorized)
	for _, names := range [][]string{{"anna"}, {"anna", "ben"}} {
		r.WriteUsers(names...)
		r.MustReload()
		r.ExpectStatus(ofFile, publish, http.StatusUnauthorized)
	}
}

func TestProvisionerStaysInItsScope(t *testing.T) {
	r := newRigWithAppRules(t)
	for _, scope := range []string{`"groups": []`, `"groups": ["millrace-viewer"]`, `"groups": ["superuser"]`} {
		r.ExpectStatus("", `POST keys/k {"role": "provisioner", `+scope+"}", http.StatusBadRequest)
	}
	token := r.RequestToken(`POST keys/k {"role": "provisioner", "groups": ["chargers"], "tenant": "a"}`)
	if got := strings.Join(listAccepted(r, token), ", "); got != "DELETE users/{user}, GET me, GET users, POST user-import, PUT users/{user}" {
		t.Errorf("the key may request %s", got)
	}
	const charger = `"groups": ["chargers"]`
	outside := []string{
		`"groups": [], "tenant": "a"`, charger + `, "tenant": "a", "superuser": true`, charger + `, "tenant": "b"`, charger + `, "tenant": "*"`,
		charger + `, "tenant": "-"`, `"groups": ["chargers", "millrace-admin"], "tenant": "a"`,
	}
	for _, fields := range outside {
		r.ExpectStatus(token, `PUT users/new {"password": "x", `+fields+"}", http.StatusForbidden)
		r.PutUser("theirs", fields)
		r.ExpectStatus(token, `PUT users/theirs {"password": "x", `+charger+"}", http.StatusForbidden)
		r.ExpectStatus(token, "POST user-import?mode=remove username\ntheirs", http.StatusForbidden)
		r.ExpectStatus(token, "DELETE users/theirs", http.StatusForbidden)
	}
	r.ExpectStatus(token, `PUT users/backend {"password": "x", `+charger+"}", http.StatusForbidden)
	r.ExpectStatus(token, "POST user-import?generate=true username,groups,superuser\nc2,chargers,true", http.StatusForbidden)

	r.ExpectStatus(token, `PUT users/c1 {"password": "x", `+charger+"}", http.StatusOK)
	r.ExpectStatus(token, "POST user-import?generate=true username,groups\nc2,chargers", http.StatusOK)
	if all := nodetest.DecodeResponse[adminapi.Page[adminapi.Account]](r, token, "GET users").Items; len(all) != 2 || all[0].Tenant != "a" || all[1].Tenant != "a" {
		t.Errorf("the key lists %+v", all)
	}
	r.ExpectStatus(token, "DELETE users/c1?purge=true", http.StatusForbidden)
	r.ExpectStatus(token, "DELETE users/c1", http.StatusOK)
}

func TestProvisionerCannotClaimAPatternOfUsernames(t *testing.T) {
	r := nodetest.NewRig(t, func(r *nodetest.Rig, c *config.Config) {
		c.Access.Rules = r.Write("rules.yaml", `rules: [{users: "backend-*", allow: all}, {users: "*", allow: publish}, {users: "c-*", groups: chargers, allow: all}]`)
		c.Access.CertificateUser = "none"
	})
	token := r.RequestToken(`POST keys/k {"role": "provisioner", "groups": ["chargers"]}`)
	r.ExpectStatus(token, `PUT users/backend-2 {"password": "x", "groups": ["chargers"]}`, http.StatusForbidden)
	r.ExpectStatus(token, `PUT users/c-2 {"password": "x", "groups": ["chargers"]}`, http.StatusOK)
}

// A built-in user would get the rights, the sessions and the place of a certificate's or a token's
// user with the same name.
func TestProvisionerCannotClaimAnExternalUsername(t *testing.T) {
	r := nodetest.NewRigWithoutRules(t) // it accepts client certificates
	const charger = ` {"password": "x", "groups": ["chargers"]}`
	token := r.RequestToken(`POST keys/k {"role": "provisioner", "groups": ["chargers"]}`)
	r.ExpectStatus(token, "PUT users/door"+charger, http.StatusForbidden)
	r.ExpectStatus(token, "POST user-import?generate=true username,groups\ndoor,chargers", http.StatusForbidden)

	token = r.RequestToken(`POST keys/prefixed {"role": "provisioner", "groups": ["chargers"], "user_prefix": "c-"}`)
	r.ExpectStatus(token, "PUT users/door"+charger, http.StatusForbidden)
	r.ExpectStatus(token, "PUT users/c-1"+charger, http.StatusOK)
	r.ExpectStatus("", `POST keys/other {"role": "admin", "user_prefix": "c-"}`, http.StatusBadRequest)
}

// slowestHash takes minutes to verify.
const slowestHash = `"$argon2id$v=19$m=1048576,t=100,p=1$c2FsdHNhbHQ$c3Vtc3Vtc3Vtc3Vtc3Vtc3Vt"`

// The time that a comparison takes would tell the key whether it has guessed the password.
func TestProvisionerCannotTestOtherPasswords(t *testing.T) {
	r := newRigWithAppRules(t)
	r.ExpectStatus("", "POST user-import username,password_hash\nroot,"+slowestHash, http.StatusOK)
	token := r.RequestToken(`POST keys/k {"role": "provisioner", "tenant": "a"}`)
	r.ExpectStatus(token, `PUT users/root {"password": "guess"}`, http.StatusForbidden)
}

// All tenants share the workers that verify passwords, and the memory.
func TestProvisionerCannotImportExpensiveUsers(t *testing.T) {
	r := newRigWithAppRules(t)
	token := r.RequestToken(`POST keys/k {"role": "provisioner", "tenant": "a"}`)
	const request = "POST user-import username,password_hash\nc1,"
	for _, hash := range []string{slowestHash, "$2b$16$" + strings.Repeat("a", 53), `"$scrypt$ln=20,r=8,p=1$c2FsdA$c3Vtc3Vtc3Vtc3Vtc3Vtc3Vt"`} {
		r.ExpectStatus(token, request+hash, http.StatusForbidden)
	}
	r.ExpectStatus(token, request+"$2b$12$"+strings.Repeat("a", 53), http.StatusOK)
	if got := r.ExpectStatus(token, "POST user-import username\n"+strings.Repeat(",\n", 3<<20), http.StatusBadRequest); !strings.Contains(got, "too large") {
		t.Error(got)
	}
}

func TestTenantKeyObeysMessageSizeQuota(t *testing.T) {
	r := nodetest.NewTenantRig(t, func(c *config.Config) {
		c.Quotas = map[string]config.Quota{"each": {Tenants: []string{"*"}, Tenant: config.TenantQuota{MaxMessageSize: 1024}}}
	})
	token := r.RequestToken(`POST keys/k {"role": "operator", "tenant": "a"}`)
	for size, status := range map[int]int{900: http.StatusOK, 1100: http.StatusRequestEntityTooLarge} {
		r.ExpectStatus(token, `POST messages {"topic": "$tenants/a/t", "payload": "`+strings.Repeat("x", size)+`"}`, status)
	}
}

func TestDenialDoesNotDisconnectAKey(t *testing.T) {
	r := nodetest.NewRig(t, func(r *nodetest.Rig, c *config.Config) {
		c.Access.Rules, c.Access.Authorization.OnDenial = r.Write("rules.yaml", appRules), "disconnect"
	})
	r.PutUser("app", `"groups": []`)
	token := r.RequestToken(`POST keys/app {"role": "user", "user": "app"}`)
	body := r.ExpectStatus(token, `POST message-batches {"messages": [{"topic": "other"}, {"topic": "state/a"}]}`, http.StatusOK)
	if strings.Count(body, `"rejected"`) != 1 || strings.Contains(body, "unknown") {
		t.Error(body)
	}
}
