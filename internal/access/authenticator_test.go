package access

import (
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/xdg-go/scram"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/mqtt"
)

var (
	here    = &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 5}
	outside = &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 5}
)

// logIn authenticates a client as the broker does and returns the CONNACK reason code, or 0xff if
// authentication is unavailable.
func logIn(t *testing.T, l *Authenticator, p *ClientIdentity, password string) mqtt.ReasonCode {
	t.Helper()
	var b []byte
	if password != "" {
		b = []byte(password)
	}
	known, err := l.LoginCached(p, b)
	if !known {
		err = l.Login(t.Context(), p, b)
		again, same := l.LoginCached(p, b)
		if !again || !errors.Is(same, err) {
			t.Errorf("%s: asked again it says %v, %v, after %v", p.User, again, same, err)
		}
	}
	return codeOf(err)
}

func open(t *testing.T, o LoginOptions) *Authenticator {
	t.Helper()
	if o.Order == nil {
		o.Order = DefaultOrder()
	}
	l, err := OpenLogins(o, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(l.Close)
	return l
}

// The anonymous policy and the configured users determine which clients are accepted.
func TestAnonymousPolicyAndUsers(t *testing.T) {
	file := filepath.Join(t.TempDir(), "users")
	if err := os.WriteFile(file, []byte("anna:"+string(users.HashSecret([]byte("x")))+"\nben:"+string(users.HashPassword([]byte("y")))+":ops\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	const yes, no, wrong = mqtt.Success, mqtt.NotAuthorized, mqtt.BadUserNameOrPassword
	unix := &net.UnixAddr{Net: "unix"}
	for _, c := range []struct {
		anonymous      AnonymousPolicy
		users          string
		from           net.Addr
		user, password string
		want           mqtt.ReasonCode
	}{
		{AnonymousAuto, "", here, "", "", yes},
		{AnonymousAuto, "", unix, "", "", yes},
		// A client may send credentials even though the node has no users.
		{AnonymousAuto, "", here, "anna", "x", yes},
		{AnonymousAuto, "", outside, "", "", no},
		{AnonymousAuto, "", outside, "anna", "x", no},
		{AnonymousEverybody, "", outside, "", "", yes},
		{AnonymousNobody, "", here, "", "", no},

		{AnonymousAuto, file, here, "", "", no},
		{AnonymousAuto, file, outside, "anna", "x", yes},
		{AnonymousAuto, file, outside, "ben", "y", yes},
		{AnonymousAuto, file, here, "anna", "", wrong},
		{AnonymousAuto, file, here, "anna", "y", wrong},
		{AnonymousAuto, file, here, "ben", "x", wrong},
		{AnonymousAuto, file, here, "carl", "x", wrong},
		{AnonymousAuto, file, here, "", "x", wrong},
		{AnonymousEverybody, file, outside, "", "", yes},
		{AnonymousEverybody, file, outside, "carl", "x", wrong},
		{AnonymousEverybody, file, outside, "anna", "y", wrong},
	} {
		l := open(t, LoginOptions{Anonymous: c.anonymous, Users: readUsers(t, c.users)})
		p := &ClientIdentity{User: c.user, Remote: c.from}
		if got := logIn(t, l, p, c.password); got != c.want {
			t.Errorf("anonymous: %s, users: %t, %s:%s from %v: %v, want %v", c.anonymous, c.users != "", c.user, c.password, c.from, got, c.want)
		}
		if c.users == "" && p.User != "" && c.want == yes {
			t.Errorf("%s is believed who nobody knows", p.User)
		}
		if p.User == "ben" && c.want == yes && strings.Join(p.Groups, "") != "ops" {
			t.Errorf("ben is in %v", p.Groups)
		}
	}
}

// readUsers returns the users of a password file, or none if path is "".
func readUsers(t testing.TB, path string) users.Input {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil && path != "" {
		t.Fatal(err)
	}
	return users.Input{File: path, FileText: string(text)}
}

func TestReload(t *testing.T) {
	const file = "users"
	o := LoginOptions{Anonymous: AnonymousAuto, Order: DefaultOrder()}
	l := open(t, o)
	write := func(text string) error {
		o.Users = users.Input{File: file, FileText: text}
		return l.Reload(o)
	}
	is := func(when string, p *ClientIdentity, password string, want mqtt.ReasonCode) {
		t.Helper()
		if got := logIn(t, l, p, password); got != want {
			t.Errorf("%s: %v, want %v", when, got, want)
		}
	}
	anna := func() *ClientIdentity { return &ClientIdentity{User: "anna", Remote: outside} }
	is("without users", &ClientIdentity{Remote: here}, "", mqtt.Success)
	if err := write("anna:" + string(users.HashPassword([]byte("x")))); err != nil {
		t.Fatal(err)
	}
	is("added", anna(), "x", mqtt.Success)
	is("with users", &ClientIdentity{Remote: here}, "", mqtt.NotAuthorized)
	if err := write("anna:x"); err == nil || !strings.Contains(err.Error(), file+":1: ") {
		t.Errorf("a broken file: %v", err)
	}
	is("with a broken file", anna(), "x", mqtt.Success)
	if err := write("anna:" + string(users.HashPassword([]byte("y")))); err != nil {
		t.Fatal(err)
	}
	is("after the password was changed", anna(), "x", mqtt.BadUserNameOrPassword)
	is("after the password was changed", anna(), "y", mqtt.Success)
	if err := write(""); err != nil {
		t.Fatal(err)
	}
	is("when the last one was removed", anna(), "y", mqtt.BadUserNameOrPassword)
	is("when the last one was removed", &ClientIdentity{Remote: here}, "", mqtt.NotAuthorized)
}

// A password check waits for a CPU slot beyond the login timeout, but not without limit.
func TestQueuedPasswordCheckOutlastsLoginTimeout(t *testing.T) {
	text := "anna:" + string(users.HashPassword([]byte("x"))) + "\n"
	for _, busy := range []time.Duration{time.Minute, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			l, slots := open(t, LoginOptions{Users: users.Input{File: "users", FileText: text}}), fairshare.NewSemaphore(1)
			l.UseCPUSlots(slots)
			slot, _ := slots.Acquire(t.Context(), fairshare.Origin(outside), fairshare.Starting)
			defer time.AfterFunc(busy, slot.Release).Stop()
			ctx, cancel := NewLoginContext(5 * time.Second)
			defer cancel()
			start := time.Now()
			err := l.Login(ctx, &ClientIdentity{Remote: here, User: "anna"}, []byte("x"))
			if took := time.Since(start); took != min(busy, fairshare.MaxQueueTime) || (err == nil) != (took == busy) || !ctx.WasQueued() {
				t.Errorf("CPU busy for %v: login returned %v after %v", busy, err, took)
			}
		})
	}
}

// An address that guesses passwords is throttled, regardless of the hash cost and of whether the
// user exists. Credentials that succeeded from that address before still work, and other addresses
// have their own allowance.
func TestPasswordGuessingIsThrottled(t *testing.T) {
	file := filepath.Join(t.TempDir(), "users")
	// This hash matches no known password.
	dear := users.PasswordHash("$7$1$YWFhYWFhYWFhYWFh$" + strings.Repeat("A", 86) + "==")
	text := "anna:" + string(users.HashPassword([]byte("x"))) + "\nben:" + string(dear) + "\ncarl:" + string(users.HashSecret([]byte("y"))) + "\n"
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	service := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.FormValue("u") == "dora" && r.FormValue("p") == "z" {
			w.WriteHeader(http.StatusNoContent)
			return
		}
		w.WriteHeader(http.StatusForbidden)
	}))
	defer service.Close()
	asked := HTTPAuthOptions{URL: service.URL, Method: http.MethodGet, Fields: []string{"u=${username}", "p=${password}"}, Timeout: time.Minute}
	for _, c := range []struct {
		guessed, known, password string
		o                        LoginOptions
	}{
		{"ben", "anna", "x", LoginOptions{Users: readUsers(t, file)}},
		{"carl", "anna", "x", LoginOptions{Users: readUsers(t, file)}},
		{"carl", "carl", "y", LoginOptions{Users: readUsers(t, file)}},
		{"nobody", "carl", "y", LoginOptions{Users: readUsers(t, file)}},
		{"eve", "dora", "z", LoginOptions{Callout: asked}},
	} {
		t.Run(c.guessed+" and "+c.known, func(t *testing.T) {
			l := open(t, c.o)
			answer := func(from net.Addr, user, password string, timeout time.Duration) mqtt.ReasonCode {
				p := &ClientIdentity{User: user, Remote: from}
				known, err := l.LoginCached(p, []byte(password))
				if !known {
					ctx, cancel := context.WithTimeout(t.Context(), timeout)
					defer cancel()
					err = l.Login(ctx, p, []byte(password))
				}
				return codeOf(err)
			}
			guess := func(from net.Addr, user, password string, want mqtt.ReasonCode, what string) {
				t.Helper()
				if got := answer(from, user, password, time.Minute); got != want {
					t.Errorf("%s: %v, want %v", what, got, want)
				}
			}
			held := func(password, what string) {
				t.Helper()
				if got := answer(outside, c.known, password, time.Millisecond); got != 0xff {
					t.Errorf("%s: %v", what, got)
				}
			}
			guess(outside, c.known, c.password, mqtt.Success, "the password")
			for i := range guessBurst {
				guess(outside, c.guessed, fmt.Sprint(i), mqtt.BadUserNameOrPassword, fmt.Sprint("guess ", i))
			}
			if n := len(l.guesses.failed); n != guessBurst {
				t.Errorf("of %d guesses %d are counted", guessBurst, n)
			}
			// Throttle the address, even if a slow machine let its allowance refill.
			l.guesses.spendAll(outside)
			held("another", "one guess too many")
			guess(outside, c.guessed, "1", mqtt.BadUserNameOrPassword, "a password that is known to be wrong")
			guess(here, c.guessed, "another", mqtt.BadUserNameOrPassword, "somebody else")
			guess(outside, c.known, c.password, mqtt.Success, "who was let in before, from the address of who guesses")
			// After many guesses for a known user, even the correct password must be delayed.
			// Accepting it immediately would reveal that it is correct.
			for i := range 100 * userGuessBurst {
				l.LoginCached(&ClientIdentity{User: c.known, Remote: outside}, fmt.Append(nil, "try ", i))
			}
			held(c.password, "the password among guesses for a user who was let in before")
			guess(here, c.known, c.password, mqtt.Success, "the same from elsewhere")
		})
	}
}

// spendAll exhausts an address's allowance so that it is throttled for a long time.
func (g *GuessLimiter) spendAll(from net.Addr) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.spent[g.Attempt(fairshare.Origin(from), "", nil).from] = guessAllowance(24 * time.Hour)
}

// An unknown username costs as much to check as a wrong password, and the same each time, so timing
// does not reveal which users exist.
func TestUnknownUsersCostAsMuchAsKnownUsers(t *testing.T) {
	scrammed, err := users.HashSCRAM([]byte("x"))
	if err != nil {
		t.Fatal(err)
	}
	all := map[string]*users.User{}
	for i, h := range []users.PasswordHash{users.HashPassword([]byte("x")), users.HashPassword([]byte("y")), users.HashSecret([]byte("x")), "$7$101$MTIzNDU2Nzg5MDEy$" + users.PasswordHash(strings.Repeat("A", 86)) + "==", scrammed} {
		all[fmt.Sprint(i)] = &users.User{Hash: h}
	}
	m := unknownUserAuth{newPasswordAuth()}
	m.users.Store(users.NewTable(all))
	costs := map[string]bool{}
	for i := range 200 {
		name := fmt.Sprint("nobody ", i)
		u := m.decoyUser(name)
		if err := u.Hash.Check(); err != nil {
			t.Fatalf("%s: %v", u.Hash, err)
		}
		if again := m.decoyUser(name); again.Hash != u.Hash {
			t.Errorf("%s is %s, and then %s", name, u.Hash, again.Hash)
		}
		if u.Hash.IsFast() && u.Hash.Verify([]byte("x")) {
			t.Errorf("%s: a password of somebody is right", name)
		}
		costs[u.Hash.Cost()] = true
	}
	if len(costs) != 4 {
		t.Errorf("checks cost %v", costs)
	}
	// An unknown user costs a slow hash just like a known one, so neither is answered from the
	// cache on an event loop.
	file := filepath.Join(t.TempDir(), "users")
	if err := os.WriteFile(file, []byte("anna:"+string(users.HashPassword([]byte("x")))+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	l := open(t, LoginOptions{Users: readUsers(t, file)})
	for _, user := range []string{"anna", "nobody"} {
		if known, _ := l.LoginCached(&ClientIdentity{User: user, Remote: outside}, []byte("wrong")); known {
			t.Errorf("%s: a wrong password is answered without work", user)
		}
	}
}

// Guessing through SCRAM is throttled like guessing with plain passwords.
func TestSCRAMGuessingIsThrottled(t *testing.T) {
	salt := []byte("0123456789abcdef")
	hasher, err := scram.SHA256.NewClient("user", "sesame", "")
	if err != nil {
		t.Fatal(err)
	}
	c, err := hasher.GetStoredCredentialsWithError(scram.KeyFactors{Salt: string(salt), Iters: 4096})
	if err != nil {
		t.Fatal(err)
	}
	std := base64.StdEncoding.EncodeToString
	h := fmt.Sprintf("$scram-sha-256$4096$%s$%s$%s", std(salt), std(c.ServerKey), std(c.StoredKey))
	file := filepath.Join(t.TempDir(), "users")
	if err := os.WriteFile(file, []byte("anna:"+h+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	l := open(t, LoginOptions{Anonymous: AnonymousAuto, Users: readUsers(t, file)})
	prove := func(from net.Addr, password string) mqtt.ReasonCode {
		t.Helper()
		c, err := scram.SHA256.NewClient("anna", password, "")
		if err != nil {
			t.Fatal(err)
		}
		m, err := l.BeginEnhancedAuth(&ClientIdentity{Remote: from}, scramMethod)
		if err != nil {
			t.Fatal(err)
		}
		client := c.NewConversation()
		for challenge, done := "", false; !done; {
			response, err := client.Step(challenge)
			if err != nil {
				t.Fatal(err)
			}
			var answer []byte
			if answer, done, err = m.Step([]byte(response)); err != nil {
				return codeOf(err)
			}
			challenge = string(answer)
		}
		return mqtt.Success
	}
	if got := prove(outside, "x"); got != mqtt.BadUserNameOrPassword {
		t.Fatal(got)
	}
	if len(l.guesses.spent) != 1 {
		t.Error("the guess is not counted")
	}
	l.guesses.spendAll(outside)
	if got := prove(outside, "sesame"); got != mqtt.ServerBusy {
		t.Errorf("after too many guesses: %v", got)
	}
	if got := prove(here, "sesame"); got != mqtt.Success {
		t.Errorf("somebody else, who knows the password: %v", got)
	}
}

// A node without users logs, once a minute, why it refuses clients and which command fixes that.
func TestNoUsersHintIsLoggedOncePerMinute(t *testing.T) {
	var log strings.Builder
	l, err := OpenLogins(LoginOptions{Anonymous: AnonymousAuto}, slog.New(slog.NewTextHandler(&log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	for range 3 {
		if _, err := l.LoginCached(&ClientIdentity{Remote: outside, ClientID: "lamp"}, nil); codeOf(err) != mqtt.NotAuthorized {
			t.Error(err)
		}
	}
	if text := log.String(); strings.Count(text, "\n") != 1 || !strings.Contains(text, "millrace user add") || !strings.Contains(text, "192.0.2.1") || !strings.Contains(text, "lamp") {
		t.Errorf("%s", text)
	}
}
