package node

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// expectText sends a request, and checks the status and parts of the response.
func (r *reviewRig) expectText(token, line string, status int, parts ...string) {
	r.t.Helper()
	body := r.expectStatus(token, line, status)
	for _, part := range parts {
		if !strings.Contains(body, part) {
			r.t.Errorf("%s: no %q in %s", line, part, body)
		}
	}
}

func TestStaleUpdateIsRefused(t *testing.T) {
	r := newReviewRig(t, nil)
	r.putUser("carl", `"superuser": true`)
	r.expectStatus("", `POST queues {"name": "jobs"}`, http.StatusOK)
	r.expectStatus("", `POST config {"set": {"queues.declared.fixed.max_deliveries": "3"}, "confirm": true}`, http.StatusOK)
	for path, edit := range map[string]string{
		"users/carl":   `PUT users/carl?version=%s {"groups": ["g%d"]}`,
		"queues/jobs":  `PATCH queues/jobs?version=%s {"max_deliveries": 1%d}`,
		"queues/fixed": `PATCH queues/fixed?version=%s {"max_deliveries": 1%d}`,
	} {
		version := decodeResponse[struct{ Version string }](r, "", "GET "+path).Version
		r.expectStatus("", fmt.Sprintf(edit, version, 1), http.StatusOK)
		r.expectText("", fmt.Sprintf(edit, version, 2), http.StatusConflict, "has changed since")
	}
	version := decodeResponse[adminapi.Account](r, "", "GET users/carl").Version
	r.expectStatus("", "DELETE users/carl", http.StatusOK)
	r.expectStatus("", `PUT users/carl?version=`+version+` {"password": "restored"}`, http.StatusConflict)
	r.expectStatus("", `POST connectors/new/try-draft {"version": 0, "set": {"connectors.new.url": "http://127.0.0.1:1"}}`, http.StatusConflict)
}

func TestQueueChangeThatDropsMessagesNeedsAConfirmation(t *testing.T) {
	r := newReviewRig(t, nil)
	r.expectStatus("", `POST queues {"name": "jobs"}`, http.StatusOK)
	for range 10 {
		r.expectStatus("", `POST queues/jobs/messages {"payload": "job"}`, http.StatusOK)
	}
	time.Sleep(5 * time.Millisecond)
	r.expectText("", `PATCH queues/jobs {"max_age": "1ms"}`, http.StatusConflict, "drops up to 10 messages of jobs")
	r.expectText("", `PATCH queues/jobs {"max_depth": 4, "overflow": "drop_oldest"}`, http.StatusConflict, "drops 6 messages of jobs")
	r.expectText("", `PATCH queues/jobs {"max_depth": 4, "overflow": "reject"}`, http.StatusOK, `"depth":10`)
	r.expectStatus("", `PATCH queues/jobs?confirm=true {"overflow": "drop_oldest"}`, http.StatusOK)
}

func TestLockoutNeedsAConfirmation(t *testing.T) {
	r := newReviewRig(t, nil)
	r.putUser("boss", `"groups": ["millrace-admin"]`)
	token := r.requestToken(`POST login {"user": "boss", "password": "boss"}`)
	for _, line := range []string{
		`PUT users/boss {"groups": ["millrace-viewer"]}`, `PUT users/boss {"groups": ["millrace-admin"], "tenant": "acme"}`, "DELETE users/boss",
		"PUT bans/user/boss {}", `POST config {"set": {"access.tenant": "${username}"}, "confirm_risks": true}`,
	} {
		r.expectText(token, line, http.StatusConflict, "locks you out")
	}
	r.expectStatus(token, `PUT users/boss {"groups": ["millrace-admin"], "tenant": "*"}`, http.StatusOK)
	r.expectStatus(token, `POST config {"set": {"access.tenant": "${username}"}, "confirm_risks": true}`, http.StatusOK)
	r.expectStatus(token, "DELETE users/boss?confirm=true", http.StatusOK)
}

func TestRepeatedBanKeepsItsReasonAndDuration(t *testing.T) {
	r := newReviewRig(t, nil)
	r.expectStatus("", `PUT bans/client/thief {"reason": "stolen"}`, http.StatusOK)
	r.expectText("", `PUT bans/client/thief {"duration": "1h"}`, http.StatusConflict, "permanent ban")
	r.expectText("", `PUT bans/client/thief?confirm=true {"duration": "1h"}`, http.StatusOK, "stolen", "expires")
}

func TestConnectorChangeIsCheckedAsPeopleWriteIt(t *testing.T) {
	r := newReviewRig(t, nil)
	const hook = `POST config {"set": {"connectors.hook.url": "http://127.0.0.1:%d"}, "lists": {"connectors.hook.out": [%q], "connectors.hook.headers": [%q]}, "confirm": %t}`
	r.expectText("", fmt.Sprintf(hook, 99999, "a", "X: y", true), http.StatusBadRequest, "65535")
	r.expectText("", fmt.Sprintf(hook, 1, "a", "X: ${file:/key}", true), http.StatusBadRequest, "header_files")
	r.expectText("", fmt.Sprintf(hook, 1, "from: a\nwhere: !payload.test && payload.on", "X: y", true), http.StatusBadRequest, "quote")
	r.expectStatus("", fmt.Sprintf(hook, 1, "from: room/kitchen\nwhere: payload.t > 1", "X: y", true), http.StatusOK)
	r.expectStatus("", `POST messages {"topic": "room/kitchen", "payload": "{\"t\": 2}"}`, http.StatusOK)
	r.awaitResponse("GET connectors/hook", `"waiting":1`)
	r.expectStatus("", `POST config {"unset": ["connectors.hook"], "confirm": true}`, http.StatusOK)
	r.expectText("", fmt.Sprintf(hook, 2, "a", "X: y", false), http.StatusConflict, "the backlog of the removed connector hook (1 message)")
	if _, err := (&config.Connector{URL: "http://127.0.0.1:1"}).WithRoutes("routes", "out:\n  - from: a\n"); err != nil {
		t.Error(err)
	}
}

func TestClientsWithOddIDsCanBeOpenedAndExplained(t *testing.T) {
	r := newReviewRig(t, nil)
	for id, path := range map[string]string{"..": "%00..", "10.0.0.7": "10.0.0.7"} {
		r.join(wire.Connect{ClientID: id})
		r.expectText("", "GET clients/"+path, http.StatusOK, `"id":"`+id+`"`)
		r.expectText("", "GET explain?client="+id, http.StatusOK, id+" has been connected")
	}
}

func TestGroupBacklogCanBeRead(t *testing.T) {
	r := newReviewRig(t, nil)
	worker := r.joinDevice("anna", "worker")
	worker.Subscribe("$share/g/jobs", 1)
	r.expectStatus("", `POST messages {"topic": "jobs", "payload": "first job", "properties": {"content_type": "text/plain"}}`, http.StatusOK)
	r.expectText("", "GET shared-groups/messages?name=$share/g/jobs", http.StatusOK, "first job", "text/plain", `"levels":"jobs"`)
}

func TestConnectionTestFailsOnAnUnknownPath(t *testing.T) {
	hook := httptest.NewServer(http.NotFoundHandler())
	defer hook.Close()
	draft := fmt.Sprintf(`{"set": {"connectors.hook.url": %q, "connectors.hook.out": "a"}, "confirm_risks": true}`, hook.URL)
	newReviewRig(t, nil).expectText("", "POST connectors/hook/try-draft "+draft, http.StatusOK, `"succeeded":false`, "check the path")
}
