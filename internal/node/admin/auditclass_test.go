package admin

import (
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/platform/logging"
)

func TestFrequentRequestsDoNotSuppressTheAudit(t *testing.T) {
	var out strings.Builder
	log, _ := logging.New(&out, "info", "text")
	record := func(c caller) {
		log.Logger().InfoContext(c.auditContext(), "admin request", slog.String("who", c.name))
	}
	for range 2 * logging.Burst {
		record(caller{role: adminauth.Anyone})
		record(caller{role: adminauth.Operator, tenant: "b", isPublish: true})
		record(caller{role: adminauth.Operator, tenant: "a"})
		record(caller{role: adminauth.Admin, name: "kept"})
	}
	record(caller{role: adminauth.Operator, tenant: "b", name: "kept"})
	log.Flush(time.Minute)
	if got := strings.Count(out.String(), "who=kept"); got != 2*logging.Burst+1 {
		t.Errorf("%d actions are in the log", got)
	}
}
