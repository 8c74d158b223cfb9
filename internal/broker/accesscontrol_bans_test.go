package broker

import (
	"testing"

	"github.com/millrace-mq/millrace/mqtt"
)

func TestBannedMQTT311ClientGetsConnack(t *testing.T) {
	ack, ok := refusalConnack(mqtt.V311, mqtt.Banned, "")
	if !ok {
		t.Fatal("no CONNACK is sent")
	}
	if got := ack.Code.ConnackV311(); got != 5 {
		t.Errorf("got return code %d, want 5", got)
	}
}
