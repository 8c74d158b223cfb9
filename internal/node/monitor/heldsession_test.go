package monitor

import (
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/internal/broker/insight"
)

func TestFirstRefusalForAHeldSessionRaisesAnAlarm(t *testing.T) {
	const why = "user guest was refused, because the session of user backend holds undelivered messages (1)"
	var a alarms
	a.checkClients(2000, []insight.Refusal{{Client: "app", What: insight.SessionHeld, Why: why, Times: 1, First: 1000, Last: 1000}})
	if len(a.active) != 1 || a.active[0].Code != "contested_client" || a.active[0].Subject != "app" || !strings.Contains(a.active[0].Text, why) {
		t.Errorf("the alarms are %+v", a.active)
	}
}
