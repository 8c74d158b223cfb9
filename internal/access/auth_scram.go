package access

import (
	"crypto/hmac"
	"crypto/sha256"

	"github.com/xdg-go/scram"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// SCRAM-SHA-256 is the only supported method of MQTT 5 enhanced authentication. At login, the
// client rather than the broker does the expensive hashing.
const scramMethod = "SCRAM-SHA-256"

// BeginEnhancedAuth starts an MQTT 5 enhanced authentication exchange. If the exchange succeeds, it
// fills in p.
func (aut *Authenticator) BeginEnhancedAuth(p *ClientIdentity, method string) (session.Mechanism, error) {
	w := aut.current.Load()
	switch {
	case method != scramMethod || !aut.HasUsers():
		return nil, &mqtt.Error{Code: mqtt.BadAuthenticationMethod, Reason: "unsupported authentication method"}
	case w.revoked.coversAll(p.Chains):
		return nil, errRevoked
	}
	s, err := scram.SHA256.NewServer(aut.passwords.scram)
	if err != nil {
		return nil, err
	}
	return &scramExchange{s.NewConversation(), aut, p}, nil
}

// scram returns the stored SCRAM credentials of a user. For an unknown user, or one without a SCRAM
// hash, it returns fake credentials with a stable salt. The exchange then fails at its last step,
// exactly as for a wrong password.
func (pa *passwordAuth) scram(user string) (scram.StoredCredentials, error) {
	if u := pa.users.Load().Find(user); u != nil {
		credentials, ok := u.Hash.SCRAMCredentials()
		if ok {
			return credentials, nil
		}
	}
	mac := hmac.New(sha256.New, pa.cache.key[:])
	mac.Write([]byte("salt of " + user))
	return users.DecoySCRAMCredentials(mac.Sum(nil)), nil
}

// scramExchange is the server side of one SCRAM authentication.
type scramExchange struct {
	*scram.ServerConversation
	l *Authenticator
	p *ClientIdentity
}

// Step implements session.Mechanism.
func (e *scramExchange) Step(data []byte) (answer []byte, done bool, err error) {
	// Use the client's message in place of a password. The proof in that message differs in every
	// exchange, so the guess limiter counts each failure as a new guess.
	try := e.l.guesses.Attempt(fairshare.Origin(e.p.Remote), e.Username(), data)
	if e.l.guesses.delay(try) > 0 {
		return nil, false, errTooManyGuesses
	}
	text, err := e.ServerConversation.Step(string(data))
	if err != nil {
		e.l.guesses.RecordFailure(try)
		return nil, false, errBadCredentials
	}
	if !e.Done() {
		return []byte(text), false, nil
	}
	passwords := e.l.passwords
	u := passwords.users.Load().Find(e.Username())
	if u == nil || passwords.decide(u, e.p, e.Valid()) != allow {
		return nil, false, errBadCredentials
	}
	e.p.User, e.p.Method = u.Name, BySCRAM
	e.p.limitToChains()
	return []byte(text), true, nil
}
