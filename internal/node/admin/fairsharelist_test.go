package admin

import (
	"crypto/rand"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"
)

// A user with many logins cannot evict the logins of other users.
func TestLoginFloodDoesNotEvictOtherLogins(t *testing.T) {
	var l loginSessions
	in := func(role Role, user, from string) string {
		token := rand.Text()
		l.add(role, from, &loginSession{key: hashToken(token), user: user, expires: time.Now().Add(time.Hour)})
		return token
	}
	others := []string{in(Admin, "boss", "10.0.0.1"), in(Viewer, "anna", "10.0.0.1"), in(Viewer, "wall", "10.0.0.2")}
	last := ""
	for range 3 * maxEntriesPerRole {
		last = in(Viewer, "wall", "10.0.0.3")
	}
	for i, token := range append(others, last) {
		if l.find(hashToken(token)) == nil {
			t.Errorf("login %d has ended", i)
		}
	}
	if n := len(l.all.list); n != maxEntriesPerRole+1 {
		t.Errorf("%d logins are remembered", n)
	}
	if !l.end(hashToken(last)) || l.find(hashToken(last)) != nil || l.end(hashToken(last)) {
		t.Error("logged out, and still there")
	}
}

// A flood of failed logins does not evict the audit entries of other callers.
func TestFailedLoginsDoNotEvictAuditEntries(t *testing.T) {
	a := &api{Options: Options{Log: slog.New(slog.DiscardHandler), audit: new(auditLog)}}
	did := func(role Role, name, remote string) {
		a.recordAudit(&caller{name: name, role: role, remote: remote, method: "POST", path: "/api/v1/" + name}, 200)
	}
	did(Admin, "boss", "10.0.0.1:1")
	did(Anyone, "anna", "10.0.0.1:2")
	for i := range 3 * maxEntriesPerRole {
		did(Anyone, fmt.Sprint("guess ", i), fmt.Sprint("10.0.0.3:", i))
	}
	var seen []string
	pages, in := 0, struct {
		Paging
		NodeParam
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
	if n := len(seen); n != maxEntriesPerRole+1 || pages != 4 || seen[0] != fmt.Sprint("guess ", 3*maxEntriesPerRole-1) || !slices.Equal(seen[n-2:], []string{"anna", "boss"}) {
		t.Errorf("%d on %d pages, from %s to %s", n, pages, seen[0], seen[n-2:])
	}
}
