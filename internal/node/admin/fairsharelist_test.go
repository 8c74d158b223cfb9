package admin

import (
	"fmt"
	"log/slog"
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
)

// A flood of failed logins does not evict the audit entries of other callers.
func TestFailedLoginsDoNotEvictAuditEntries(t *testing.T) {
	a := &api{Options: Options{Log: slog.New(slog.DiscardHandler), audit: new(adminauth.AuditLog)}}
	did := func(role adminauth.Role, name, remote string) {
		a.recordAudit(&caller{name: name, role: role, remote: remote, method: "POST", path: "/api/v1/" + name}, 200)
	}
	did(adminauth.Admin, "boss", "10.0.0.1:1")
	did(adminauth.Anyone, "anna", "10.0.0.1:2")
	for i := range 3 * adminauth.MaxEntriesPerRole {
		did(adminauth.Anyone, fmt.Sprint("guess ", i), fmt.Sprint("10.0.0.3:", i))
	}
	var seen []string
	pages, in := 0, struct {
		Paging
		adminapi.NodeParam
	}{}
	for in.Limit = 100; pages == 0 || in.After != ""; pages++ {
		page, err := a.listAudit(t.Context(), &in)
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range page.Items {
			seen = append(seen, d.Who)
		}
		in.After = page.Next
	}
	if n := len(seen); n != adminauth.MaxEntriesPerRole+1 || pages != 4 || seen[0] != fmt.Sprint("guess ", 3*adminauth.MaxEntriesPerRole-1) || !slices.Equal(seen[n-2:], []string{"anna", "boss"}) {
		t.Errorf("%d on %d pages, from %s to %s", n, pages, seen[0], seen[n-2:])
	}
}
