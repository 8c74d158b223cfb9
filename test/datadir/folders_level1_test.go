package datadir

import (
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
)

// hasLevel1 reports whether an archive has the data of storeLevel1.
func hasLevel1(archive string) bool {
	return !strings.HasPrefix(archive, "0.1.0-") && !strings.HasPrefix(archive, "format10-")
}

// storeLevel1 makes a node store an application's key, and the retained will of a clean session
// that stays connected.
func storeLevel1(t *testing.T, address, admin string) {
	runProgram(t, "key", "create", "factory", "--role", "provisioner", "--group", "chargers", "--user-prefix", "c-", "--admin", admin)
	c, err := client.Dial(t.Context(), client.Options{
		URL: process.URL(address), ClientID: "lamp", CleanStart: true, Username: "anna", Password: []byte("secret"),
		Will: &mqtt.Will{Topic: []byte("status/lamp"), Payload: []byte("offline"), QoS: 1, Retain: true},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
}

// checkLevel1 checks the data of storeLevel1. Only a standalone node publishes the will.
func checkLevel1(t *testing.T, address, admin string, hasWill bool) {
	var keys adminapi.Page[adminapi.APIKey]
	if getJSON(t, admin, "keys", &keys); len(keys.Items) != 1 || keys.Items[0].Role != "provisioner" || keys.Items[0].Prefix != "c-" {
		t.Errorf("the keys are %+v", keys.Items)
	}
	if hasWill {
		v := visit(t, address, "mourner", client.Options{})
		if err := v.SubscribeTo(t.Context(), 1, "status/lamp"); err != nil {
			t.Fatal(err)
		}
		if m := receive(t, v.Client); string(m.Payload) != "offline" {
			t.Errorf("the will is %q", m.Payload)
		}
	}
}
