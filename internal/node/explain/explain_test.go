package explain

import (
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

func TestDescribeOfflineClient(t *testing.T) {
	left := time.Now().Add(-72 * time.Hour)
	for want, c := range map[string]adminapi.Client{
		"c is offline since " + left.Format(time.DateTime+".000") + " (3d ago), last connected from 10.0.0.7:1. Cause: other.\n" +
			"The client has no session, so no messages are queued for it.": {ID: "c", Since: adminapi.Date(left), Reason: "other", Address: "10.0.0.7:1"},
		"c is offline.\nIts session never expires. QoS 1 and 2 messages are queued for the client, and QoS 0 messages are dropped.": {ID: "c", SessionExpiry: 1<<32 - 1, Subscriptions: 1},
	} {
		x := Explainer{Zone: time.Local}
		if x.describeSession(&adminapi.ClientDetail{Client: c}); strings.Join(x.Findings, "\n") != want {
			t.Errorf("got %q, want %q", x.Findings, want)
		}
	}
}
