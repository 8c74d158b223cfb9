package connectors

import (
	"bytes"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// A restored node gets what has waited for its bridge, also after a second restore. A drill leaves
// those messages alone.
func TestRestoredBridgeKeepsItsSession(t *testing.T) {
	far, adminAddress := mosquitto(t, ""), wire.FreeAddress(t)
	settings := []string{"connectors.far.url=" + process.URL(far), "connectors.far.in=commands/#", "admin.address=" + adminAddress}
	call := func(method, path string) []byte {
		request, _ := http.NewRequestWithContext(t.Context(), method, "http://"+adminAddress+"/api/v1/"+path, nil)
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		body, _ := io.ReadAll(response.Body) // the caller notices a truncated body
		return body
	}
	there := joined(t, far, "there")
	there.Publish(wire.Publish{Topic: "commands/state", Payload: "0", QoS: 1, Retain: true})
	here := process.New(t, "", settings...)
	here.Start()
	device := returned(t, here.Addr, "device")
	device.Subscribe("commands/#", 1)
	device.Deliver("commands/state", "0") // shows that the connector has subscribed remotely
	device.Unsubscribe("commands/#")
	device.Subscribe("commands/valve", 1)

	for _, command := range []string{"open", "close"} {
		backup, drill, restored := call(http.MethodPost, "backup"), filepath.Join(t.TempDir(), "drill"), filepath.Join(t.TempDir(), "restored")
		here.Kill()
		there.Publish(wire.Publish{Topic: "commands/valve", Payload: command, QoS: 1})

		if _, err := millrace.RestoreDrill(bytes.NewReader(backup), drill, nil); err != nil {
			t.Fatal(err)
		}
		here = process.New(t, drill, settings...)
		here.Start()
		if list := call(http.MethodGet, "connectors"); strings.Contains(string(list), "far") {
			t.Errorf("a drill runs a connector: %s", list)
		}
		here.Kill()

		if _, err := millrace.Restore(bytes.NewReader(backup), restored, nil); err != nil {
			t.Fatal(err)
		}
		here = process.New(t, restored, settings...)
		here.Start()
		device = returned(t, here.Addr, "device")
		for string(device.Message().Payload) != command { // an earlier one may be repeated
		}
	}
}
