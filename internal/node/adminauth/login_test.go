package adminauth

import (
	"crypto/rand"
	"testing"
	"time"
)

// A user with many logins cannot evict the logins of other users.
func TestLoginFloodDoesNotEvictOtherLogins(t *testing.T) {
	var l LoginSessions
	in := func(role Role, user, from string) string {
		token := rand.Text()
		l.Add(role, from, &LoginSession{Key: HashToken(token), User: user, Expires: time.Now().Add(time.Hour)})
		return token
	}
	others := []string{in(Admin, "boss", "10.0.0.1"), in(Viewer, "anna", "10.0.0.1"), in(Viewer, "wall", "10.0.0.2")}
	last := ""
	for range 3 * MaxEntriesPerRole {
		last = in(Viewer, "wall", "10.0.0.3")
	}
	for i, token := range append(others, last) {
		if l.Find(HashToken(token)) == nil {
			t.Errorf("login %d has ended", i)
		}
	}
	if n := len(l.all.Entries); n != MaxEntriesPerRole+1 {
		t.Errorf("%d logins are remembered", n)
	}
	if !l.End(HashToken(last)) || l.Find(HashToken(last)) != nil || l.End(HashToken(last)) {
		t.Error("logged out, and still there")
	}
}
