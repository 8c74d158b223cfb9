package node_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func TestStaleUpdateIsRefused(t *testing.T) {
	r := nodetest.NewRig(t, nil)
	r.PutUser("carl", `"superuser": true`)
	r.ExpectStatus("", `POST queues {"name": "jobs"}`, http.StatusOK)
	r.ExpectStatus("", `POST config {"set": {"queues.declared.fixed.max_deliveries": "3"}, "confirm": true}`, http.StatusOK)
	for path, edit := range map[string]string{
		"users/carl":   `PUT users/carl?version=%s {"groups": ["g%d"]}`,
		"queues/jobs":  `PATCH queues/jobs?version=%s {"max_deliveries": 1%d}`,
		"queues/fixed": `PATCH queues/fixed?version=%s {"max_deliveries": 1%d}`,
	} {
		version := nodetest.DecodeResponse[struct{ Version string }](r, "", "GET "+path).Version
		r.ExpectStatus("", fmt.Sprintf(edit, version, 1), http.StatusOK)
		r.ExpectText("", fmt.Sprintf(edit, version, 2), http.StatusConflict, "has changed since")
	}
	version := nodetest.DecodeResponse[adminapi.Account](r, "", "GET users/carl").Version
	r.ExpectStatus("", "DELETE users/carl", http.StatusOK)
	r.ExpectStatus("", `PUT users/carl?version=`+version+` {"password": "restored"}`, http.StatusConflict)
	r.ExpectStatus("", `POST connectors/new/try-draft {"version": 0, "set": {"connectors.new.url": "http://127.0.0.1:1"}}`, http.StatusConflict)
}

func TestQueueChangeThatDropsMessagesNeedsAConfirmation(t *testing.T) {
	r := nodetest.NewRig(t, nil)
	r.ExpectStatus("", `POST queues {"name": "jobs"}`, http.StatusOK)
	for range 10 {
		r.ExpectStatus("", `POST queues/jobs/messages {"payload": "job"}`, http.StatusOK)
	}
	time.Sleep(5 * time.Millisecond)
	r.ExpectText("", `PATCH queues/jobs {"max_age": "1ms"}`, http.StatusConflict, "drops up to 10 messages of jobs")
	r.ExpectText("", `PATCH queues/jobs {"max_depth": 4, "overflow": "drop_oldest"}`, http.StatusConflict, "drops 6 messages of jobs")
	r.ExpectText("", `PATCH queues/jobs {"max_depth": 4, "overflow": "reject"}`, http.StatusOK, `"depth":10`)
	r.ExpectStatus("", `PATCH queues/jobs?confirm=true {"overflow": "drop_oldest"}`, http.StatusOK)
}

func TestLockoutNeedsAConfirmation(t *testing.T) {
	r := nodetest.NewRig(t, nil)
	r.PutUser("boss", `"groups": ["millrace-admin"]`)
	token := r.RequestToken(`POST login {"user": "boss", "password": "boss"}`)
	for _, line := range []string{
		`PUT users/boss {"groups": ["millrace-viewer"]}`, `PUT users/boss {"groups": ["millrace-admin"], "tenant": "acme"}`, "DELETE users/boss",
		"PUT bans/user/boss {}", `POST config {"set": {"access.tenant": "${username}"}, "confirm_risks": true}`,
	} {
		r.ExpectText(token, line, http.StatusConflict, "locks you out")
	}
	r.ExpectStatus(token, `PUT users/boss {"groups": ["millrace-admin"], "tenant": "*"}`, http.StatusOK)
	r.ExpectStatus(token, `POST config {"set": {"access.tenant": "${username}"}, "confirm_risks": true}`, http.StatusOK)
	r.ExpectStatus(token, "DELETE users/boss?confirm=true", http.StatusOK)
}

func TestRepeatedBanKeepsItsReasonAndDuration(t *testing.T) {
	r := nodetest.NewRig(t, nil)
	r.ExpectStatus("", `PUT bans/client/thief {"reason": "stolen"}`, http.StatusOK)
	r.ExpectText("", `PUT bans/client/thief {"duration": "1h"}`, http.StatusConflict, "permanent ban")
	r.ExpectText("", `PUT bans/client/thief?confirm=true {"duration": "1h"}`, http.StatusOK, "stolen", "expires")
}

func TestConnectorChangeIsCheckedAsPeopleWriteIt(t *testing.T) {
	r := nodetest.NewRig(t, nil)
	const hook = `POST config {"set": {"connectors.hook.url": "http://127.0.0.1:%d"}, "lists": {"connectors.hook.out": [%q], "connectors.hook.headers": [%q]}, "confirm": %t}`
	r.ExpectText("", fmt.Sprintf(hook, 99999, "a", "X: y", true), http.StatusBadRequest, "65535")
	r.ExpectText("", fmt.Sprintf(hook, 1, "a", "X: ${file:/key}", true), http.StatusBadRequest, "header_files")
	r.ExpectText("", fmt.Sprintf(hook, 1, "from: a\nwhere: !payload.test && payload.on", "X: y", true), http.StatusBadRequest, "quote")
	r.ExpectStatus("", fmt.Sprintf(hook, 1, "from: room/kitchen\nwhere: payload.t > 1", "X: y", true), http.StatusOK)
	r.ExpectStatus("", `POST messages {"topic": "room/kitchen", "payload": "{\"t\": 2}"}`, http.StatusOK)
	r.AwaitResponse("GET connectors/hook", `"waiting":1`)
	r.ExpectStatus("", `POST config {"unset": ["connectors.hook"], "confirm": true}`, http.StatusOK)
	r.ExpectText("", fmt.Sprintf(hook, 2, "a", "X: y", false), http.StatusConflict, "the backlog of the removed connector hook (1 message)")
	if _, err := (&config.Connector{URL: "http://127.0.0.1:1"}).WithRoutes("routes", "out:\n  - from: a\n"); err != nil {
		t.Error(err)
	}
}

func TestClientsWithOddIDsCanBeOpenedAndExplained(t *testing.T) {
	r := nodetest.NewRig(t, nil)
	for id, path := range map[string]string{"..": "%00..", "10.0.0.7": "10.0.0.7"} {
		r.Join(wire.Connect{ClientID: id})
		r.ExpectText("", "GET clients/"+path, http.StatusOK, `"id":"`+id+`"`)
		r.ExpectText("", "GET explain?client="+id, http.StatusOK, id+" has been connected")
	}
}

func TestGroupBacklogCanBeRead(t *testing.T) {
	r := nodetest.NewRig(t, nil)
	worker := r.JoinDevice("anna", "worker")
	worker.Subscribe("$share/g/jobs", 1)
	r.ExpectStatus("", `POST messages {"topic": "jobs", "payload": "first job", "properties": {"content_type": "text/plain"}}`, http.StatusOK)
	r.ExpectText("", "GET shared-groups/messages?name=$share/g/jobs", http.StatusOK, "first job", "text/plain", `"levels":"jobs"`)
}

func TestConnectionTestFailsOnAnUnknownPath(t *testing.T) {
	hook := httptest.NewServer(http.NotFoundHandler())
	defer hook.Close()
	draft := fmt.Sprintf(`{"set": {"connectors.hook.url": %q, "connectors.hook.out": "a"}, "confirm_risks": true}`, hook.URL)
	nodetest.NewRig(t, nil).ExpectText("", "POST connectors/hook/try-draft "+draft, http.StatusOK, `"succeeded":false`, "check the path")
}
