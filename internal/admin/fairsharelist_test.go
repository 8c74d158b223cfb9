package admin

import (
	"crypto/rand"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"
)

// Nobody ends the logins of others by many of his own.
func TestLoginsHaveShares(t *testing.T) {
	var l loginSessions
	in := func(role Role, user, from string) string {
		token := rand.Text()
		l.add(role, from, &loginSession{key: keyOf(token), user: user, ends: time.Now().Add(time.Hour)})
		return token
	}
	others := []string{in(Admin, "boss", "10.0.0.1"), in(Viewer, "anna", "10.0.0.1"), in(Viewer, "wall", "10.0.0.2")}
	last := ""
	for range 3 * shareOfRole {
		last = in(Viewer, "wall", "10.0.0.3")
	}
	for i, token := range append(others, last) {
		if l.find(keyOf(token)) == nil {
			t.Errorf("login %d has ended", i)
		}
	}
	if n := len(l.all.list); n != shareOfRole+1 {
		t.Errorf("%d logins are remembered", n)
	}
	if !l.end(keyOf(last)) || l.find(keyOf(last)) != nil || l.end(keyOf(last)) {
		t.Error("logged out, and still there")
	}
}

// A flood of wrong logins leaves alone what others did.
func TestAuditHasShares(t *testing.T) {
	a := &api{Options: Options{Log: slog.New(slog.DiscardHandler)}}
	did := func(role Role, name, remote string) {
		a.record(&caller{name: name, role: role, remote: remote, method: "POST", path: "/api/v1/" + name}, 200)
	}
	did(Admin, "boss", "10.0.0.1:1")
	did(Anyone, "anna", "10.0.0.1:2")
	for i := range 3 * shareOfRole {
		did(Anyone, fmt.Sprint("guess ", i), fmt.Sprint("10.0.0.3:", i))
	}
	var seen []string
	pages, in := 0, struct {
		After int `query:"after" minimum:"0" doc:"Where to go on: next of the page before."`
		LimitParam
	}{LimitParam: LimitParam{Limit: 100}}
	for next := "0"; next != ""; pages++ {
		if _, err := fmt.Sscan(next, &in.After); err != nil {
			t.Fatal(err)
		}
		page, err := a.deeds(t.Context(), &in)
		if err != nil {
			t.Fatal(err)
		}
		for _, d := range page.Items {
			seen = append(seen, d.Who)
		}
		next = page.Next
	}
	if n := len(seen); n != shareOfRole+1 || pages != 4 || seen[0] != fmt.Sprint("guess ", 3*shareOfRole-1) || !slices.Equal(seen[n-2:], []string{"anna", "boss"}) {
		t.Errorf("%d on %d pages, from %s to %s", n, pages, seen[0], seen[n-2:])
	}
}
