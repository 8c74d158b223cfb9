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
	"time"

	"github.com/xdg-go/scram"

	"github.com/millrace-mq/millrace/internal/fairshare"
	"github.com/millrace-mq/millrace/mqtt"
)

var (
	here    = &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 5}
	outside = &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 5}
)

// logIn asks as the broker does, and gives the code for CONNACK; 0xff is no answer.
func logIn(t *testing.T, l *Authenticator, p *ClientIdentity, password string) mqtt.ReasonCode {
	t.Helper()
	var b []byte
	if password != "" {
		b = []byte(password)
	}
	known, err := l.Recall(p, b)
	if !known {
		err = l.Login(t.Context(), p, b)
		again, same := l.Recall(p, b)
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

// Who may connect, by what there is.
func TestWhoMayConnect(t *testing.T) {
	file := filepath.Join(t.TempDir(), "users")
	if err := os.WriteFile(file, []byte("anna:"+string(HashSecret([]byte("x")))+"\nben:"+string(HashPassword([]byte("y")))+":ops\n"), 0o600); err != nil {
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
		{AnonymousAuto, "", here, "anna", "x", yes}, // clients that are set up with a name anyway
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
		l := open(t, LoginOptions{Anonymous: c.anonymous, Users: c.users})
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

func TestReload(t *testing.T) {
	file := filepath.Join(t.TempDir(), "users")
	o := LoginOptions{Anonymous: AnonymousAuto, Users: file, Order: DefaultOrder()}
	if _, err := OpenLogins(o, slog.New(slog.DiscardHandler)); err == nil || !strings.Contains(err.Error(), file) {
		t.Errorf("a file that was asked for is not there: %v", err)
	}
	o.MayLack = true
	l := open(t, o)
	write := func(text string) error {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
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
	if err := write("anna:" + string(HashPassword([]byte("x")))); err != nil {
		t.Fatal(err)
	}
	is("added", anna(), "x", mqtt.Success)
	is("with users", &ClientIdentity{Remote: here}, "", mqtt.NotAuthorized)
	if err := write("anna:x"); err == nil || !strings.Contains(err.Error(), file+":1: ") {
		t.Errorf("a broken file: %v", err)
	}
	is("with a broken file", anna(), "x", mqtt.Success)
	if err := write("anna:" + string(HashPassword([]byte("y")))); err != nil {
		t.Fatal(err)
	}
	is("after the password was changed", anna(), "x", mqtt.BadUserNameOrPassword)
	is("after the password was changed", anna(), "y", mqtt.Success)
	if err := write(""); err != nil {
		t.Fatal(err)
	}
	is("when the last one was removed", anna(), "y", mqtt.BadUserNameOrPassword)
	is("when the last one was removed", &ClientIdentity{Remote: here}, "", mqtt.NotAuthorized)
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	if err := l.Reload(o); err == nil {
		t.Error("a node whose users were lost opens itself")
	}
	is("when the file was lost", &ClientIdentity{Remote: here}, "", mqtt.NotAuthorized)
}

// Whoever sends many logins waits for his own.
func TestTurnstileTakesTurns(t *testing.T) {
	s := newLoginSemaphore(1)
	if err := s.enter(t.Context(), fairshare.Origin(here)); err != nil {
		t.Fatal(err)
	}
	served := make(chan net.Addr)
	come := func(ctx context.Context, from net.Addr) {
		before := s.waiting()
		go func() { // ends with its turn, or ctx
			if s.enter(ctx, fairshare.Origin(from)) == nil {
				served <- from
			}
		}()
		for s.waiting() == before {
			time.Sleep(time.Millisecond)
		}
	}
	gone, leave := context.WithCancel(t.Context())
	come(gone, outside)
	for range 5 {
		come(t.Context(), here)
	}
	come(t.Context(), outside)
	leave()
	for s.waiting() != 6 {
		time.Sleep(time.Millisecond)
	}
	var order []net.Addr
	for range 6 {
		s.leave()
		order = append(order, <-served)
	}
	if order[0] != outside && order[1] != outside {
		t.Errorf("served in the order %v", order)
	}
	if s.leave(); s.free != 1 || len(s.lines)+len(s.round) != 0 {
		t.Errorf("left over: %+v", s)
	}
}

func (t *loginSemaphore) waiting() (n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, line := range t.lines {
		n += len(line)
	}
	return n
}

// Whoever guesses passwords is soon not answered any more, whatever a check costs and whether there
// is such a user, while the same address lets in those who were let in before, and others guess for
// themselves.
func TestGuessing(t *testing.T) {
	file := filepath.Join(t.TempDir(), "users")
	// whose password nobody knows
	dear := PasswordHash("$7$1$YWFhYWFhYWFhYWFh$" + strings.Repeat("A", 86) + "==")
	text := "anna:" + string(HashPassword([]byte("x"))) + "\nben:" + string(dear) + "\ncarl:" + string(HashSecret([]byte("y"))) + "\n"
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
		{"ben", "anna", "x", LoginOptions{Users: file}},
		{"carl", "anna", "x", LoginOptions{Users: file}},
		{"carl", "carl", "y", LoginOptions{Users: file}},
		{"nobody", "carl", "y", LoginOptions{Users: file}},
		{"eve", "dora", "z", LoginOptions{Callout: asked}},
	} {
		t.Run(c.guessed+" and "+c.known, func(t *testing.T) {
			l := open(t, c.o)
			answer := func(from net.Addr, user, password string, patience time.Duration) mqtt.ReasonCode {
				p := &ClientIdentity{User: user, Remote: from}
				known, err := l.Recall(p, []byte(password))
				if !known {
					ctx, cancel := context.WithTimeout(t.Context(), patience)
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
			for i := range guesses {
				guess(outside, c.guessed, fmt.Sprint(i), mqtt.BadUserNameOrPassword, fmt.Sprint("guess ", i))
			}
			if n := len(l.guesses.wrong); n != guesses {
				t.Errorf("of %d guesses %d are counted", guesses, n)
			}
			l.guesses.spendAll(outside) // however slow this machine is
			held("another", "one guess too many")
			guess(outside, c.guessed, "1", mqtt.BadUserNameOrPassword, "a password that is known to be wrong")
			guess(here, c.guessed, "another", mqtt.BadUserNameOrPassword, "somebody else")
			guess(outside, c.known, c.password, mqtt.Success, "who was let in before, from the address of who guesses")
			// a right password that is let in at once would tell which one it is
			for i := range 100 * guessesOfUser {
				l.Recall(&ClientIdentity{User: c.known, Remote: outside}, fmt.Append(nil, "try ", i))
			}
			held(c.password, "the password among guesses for a user who was let in before")
			guess(here, c.known, c.password, mqtt.Success, "the same from elsewhere")
		})
	}
}

// spendAll has an address wait for long.
func (g *GuessLimiter) spendAll(from net.Addr) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.spent[g.Attempt(fairshare.Origin(from), "", nil).from] = guessAllowance(24 * time.Hour)
}

// A name that nobody has is as much work as a wrong password, and always the same, so that nobody
// finds out who is a user.
func TestStrangersCostAsMuchAsUsers(t *testing.T) {
	scrammed, err := HashSCRAM([]byte("x"))
	if err != nil {
		t.Fatal(err)
	}
	users := map[string]*User{}
	for i, h := range []PasswordHash{HashPassword([]byte("x")), HashPassword([]byte("y")), HashSecret([]byte("x")), "$7$101$MTIzNDU2Nzg5MDEy$" + PasswordHash(strings.Repeat("A", 86)) + "==", scrammed} {
		users[fmt.Sprint(i)] = &User{Hash: h}
	}
	m := unknownUserAuth{newPasswordAuth()}
	m.set(users)
	costs := map[string]bool{}
	for i := range 200 {
		name := fmt.Sprint("nobody ", i)
		u := m.double(name)
		if err := u.Hash.Check(); err != nil {
			t.Fatalf("%s: %v", u.Hash, err)
		}
		if again := m.double(name); again.Hash != u.Hash {
			t.Errorf("%s is %s, and then %s", name, u.Hash, again.Hash)
		}
		if u.Hash.quick() && u.Hash.Verify([]byte("x")) {
			t.Errorf("%s: a password of somebody is right", name)
		}
		costs[u.Hash.cost()] = true
	}
	if len(costs) != 4 {
		t.Errorf("checks cost %v", costs)
	}
	// the work is done, where it is dear not on an event loop
	file := filepath.Join(t.TempDir(), "users")
	if err := os.WriteFile(file, []byte("anna:"+string(HashPassword([]byte("x")))+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	l := open(t, LoginOptions{Users: file})
	for _, user := range []string{"anna", "nobody"} {
		if known, _ := l.Recall(&ClientIdentity{User: user, Remote: outside}, []byte("wrong")); known {
			t.Errorf("%s: a wrong password is answered without work", user)
		}
	}
}

// Who guesses without showing the password is slowed down in the same way.
func TestGuessingByProof(t *testing.T) {
	salt := newSalt(saltSize)
	c, err := scramKeys([]byte("sesame"), salt, 4096)
	if err != nil {
		t.Fatal(err)
	}
	std := base64.StdEncoding.EncodeToString
	h := fmt.Sprintf("$scram-sha-256$4096$%s$%s$%s", std(salt), std(c.ServerKey), std(c.StoredKey))
	file := filepath.Join(t.TempDir(), "users")
	if err := os.WriteFile(file, []byte("anna:"+h+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	l := open(t, LoginOptions{Anonymous: AnonymousAuto, Users: file})
	prove := func(from net.Addr, password string) mqtt.ReasonCode {
		t.Helper()
		c, err := scram.SHA256.NewClient("anna", password, "")
		if err != nil {
			t.Fatal(err)
		}
		m, err := l.Begin(&ClientIdentity{Remote: from}, scramMethod)
		if err != nil {
			t.Fatal(err)
		}
		client := c.NewConversation()
		for challenge, done := "", false; !done; {
			said, err := client.Step(challenge)
			if err != nil {
				t.Fatal(err)
			}
			var answer []byte
			if answer, done, err = m.Step([]byte(said)); err != nil {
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

// The operator of a new node is told once a minute why nobody can connect, and with which command
// that ends.
func TestHint(t *testing.T) {
	var log strings.Builder
	l, err := OpenLogins(LoginOptions{Anonymous: AnonymousAuto}, slog.New(slog.NewTextHandler(&log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	for range 3 {
		if _, err := l.Recall(&ClientIdentity{Remote: outside, ClientID: "lamp"}, nil); codeOf(err) != mqtt.NotAuthorized {
			t.Error(err)
		}
	}
	if text := log.String(); strings.Count(text, "\n") != 1 || !strings.Contains(text, "millrace user add") || !strings.Contains(text, "192.0.2.1") || !strings.Contains(text, "lamp") {
		t.Errorf("%s", text)
	}
}
