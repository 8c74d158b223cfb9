package access

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"

	"github.com/xdg-go/scram"

	"github.com/millrace-mq/millrace/internal/fairshare"
	"github.com/millrace-mq/millrace/internal/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// The one method of enhanced authentication that there is, and what it costs: the client pays for
// the rounds.
const (
	scramMethod = "SCRAM-SHA-256"
	scramRounds = 15_000 // what RFC 7677 has for an example; it asks for 4096 at least
)

// HashSCRAM hashes a password so that the client can prove that it has it without showing it
// (SCRAM-SHA-256, RFC 7677). Clients that show it are let in as well. The error says that the
// password has characters that SCRAM does not take.
func HashSCRAM(password []byte) (PasswordHash, error) {
	salt := newSalt(saltSize)
	c, err := scramKeys(password, salt, scramRounds)
	if err != nil {
		return "", err
	}
	std := base64.StdEncoding.EncodeToString
	return PasswordHash(fmt.Sprintf("$scram-sha-256$%d$%s$%s$%s", scramRounds, std(salt), std(c.ServerKey), std(c.StoredKey))), nil
}

func scramKeys(password, salt []byte, rounds int) (scram.StoredCredentials, error) {
	c, err := scram.SHA256.NewClient("user", string(password), "")
	if err != nil {
		return scram.StoredCredentials{}, err
	}
	return c.GetStoredCredentialsWithError(scram.KeyFactors{Salt: string(salt), Iters: rounds})
}

// Begin starts a run of a method of enhanced authentication, which completes p if it succeeds.
func (l *Authenticator) Begin(p *ClientIdentity, method string) (session.Mechanism, error) {
	w := l.now.Load()
	switch {
	case method != scramMethod || !l.hasUsers():
		return nil, &mqtt.Error{Code: mqtt.BadAuthenticationMethod, Reason: "there is no such authentication method here"}
	case w.revoked.has(p.Certificates):
		return nil, errRevoked
	}
	s, err := scram.SHA256.NewServer(l.passwords.scram)
	if err != nil {
		return nil, err
	}
	return &scramExchange{s.NewConversation(), l, p}, nil
}

// scram gives what is stored of a user. Of one that there is not, or whose password has another
// hash, it is something that fails at the end, as a wrong password does, and is the same each time.
func (m *passwordAuth) scram(user string) (scram.StoredCredentials, error) {
	if u := (*m.users.Load())[user]; u != nil {
		if h, err := u.Hash.parse(); err == nil && h.serverKey != nil {
			return scram.StoredCredentials{KeyFactors: scram.KeyFactors{Salt: string(h.salt), Iters: h.rounds}, StoredKey: h.sum, ServerKey: h.serverKey}, nil
		}
	}
	mac := hmac.New(sha256.New, m.known.key[:])
	mac.Write([]byte("salt of " + user))
	return scram.StoredCredentials{
		KeyFactors: scram.KeyFactors{Salt: string(mac.Sum(nil)[:saltSize]), Iters: scramRounds}, StoredKey: newSalt(32), ServerKey: newSalt(32),
	}, nil
}

// scramExchange is the server's side of one SCRAM authentication.
type scramExchange struct {
	*scram.ServerConversation
	l *Authenticator
	p *ClientIdentity
}

// Step implements session.Mechanism.
func (r *scramExchange) Step(data []byte) (answer []byte, done bool, err error) {
	// the proof differs each time, so each one that fails counts
	try := r.l.guesses.Attempt(fairshare.Origin(r.p.Remote), r.Username(), data)
	if r.l.guesses.left(try) > 0 {
		return nil, false, errGuessing
	}
	text, err := r.ServerConversation.Step(string(data))
	if err != nil {
		r.l.guesses.Wrong(try)
		return nil, false, errWrong
	}
	if !r.Done() {
		return []byte(text), false, nil
	}
	users := r.l.passwords
	u := (*users.users.Load())[r.Username()]
	if u == nil || users.decide(u, r.p, r.Valid()) != allow {
		return nil, false, errWrong
	}
	r.p.User, r.p.by = u.Name, users
	return []byte(text), true, nil
}
