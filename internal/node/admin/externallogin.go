package admin

import (
	"context"
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"sync"
	"time"
)

// externalLogin lets any node repeat a login by JWT, PostgreSQL or an HTTP service.
type externalLogin struct {
	// sealed is the loginRequest, encrypted with the login token. Nodes keep only a hash of the
	// token, so they can read the password only during a request.
	sealed []byte

	mu         sync.Mutex // held while the login is repeated
	proof      []byte     // of the last success on this node, or nil
	generation uint32     // Authenticator.Generation before that login
	checkedAt  time.Time
	refused    bool
}

type loginRequest struct {
	Credentials
	Remote string
}

// externalLoginInterval is how long a repeated login is valid for requests that change nothing.
const externalLoginInterval = 30 * time.Second

func newExternalLogin(token string, request loginRequest) *externalLogin {
	text, _ := json.Marshal(request) // cannot fail for strings
	return &externalLogin{sealed: tokenCipher(token).Seal(nil, nil, text, nil)}
}

func tokenCipher(token string) cipher.AEAD {
	key := sha256.Sum256([]byte("credentials of " + token))
	block, _ := aes.NewCipher(key[:])              // cannot fail for this key size
	aead, _ := cipher.NewGCMWithRandomNonce(block) // cannot fail for AES
	return aead
}

// sealedCredentials returns nil if l is nil.
func (l *externalLogin) sealedCredentials() []byte {
	if l == nil {
		return nil
	}
	return l.sealed
}

// externalUser returns the field ExternalUser of an encoded passwordLoginProof.
func externalUser(proof []byte) string {
	var decoded passwordLoginProof
	_ = json.Unmarshal(proof, &decoded) // roleOfUser rejects an invalid proof
	return decoded.ExternalUser
}

// currentProof returns the proof by which to authorize a request, or nil. It repeats an external
// login before each change, after an invalidation, and every externalLoginInterval. During an
// outage of the source, the last result applies unless it has been invalidated.
func (nc *NodeComponents) currentProof(ctx context.Context, in *loginSession, token string, isChange bool) []byte {
	l := in.external
	if l == nil || nc.Users == nil {
		return in.proof
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	generation := nc.Users.Generation(externalUser(in.proof))
	if generation != l.generation {
		l.proof = nil
	}
	if l.refused || l.proof != nil && !isChange && time.Since(l.checkedAt) < externalLoginInterval {
		return l.proof
	}
	var request loginRequest
	text, err := tokenCipher(token).Open(nil, nil, l.sealed, nil)
	if err != nil || json.Unmarshal(text, &request) != nil {
		return nil
	}
	from := caller{remote: request.Remote}
	// A caller must not be able to cause an outage by canceling its request.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), externalLoginInterval)
	defer cancel()
	proof, err := nc.verifyPassword(ctx, from.address(), request.User, []byte(request.Password))
	_, isForbidden := errors.AsType[*Failure](err)
	l.refused = isForbidden || errors.Is(err, errBadCredentials)
	l.checkedAt = time.Now()
	if err == nil || l.refused {
		l.proof, l.generation = proof, generation
	}
	return l.proof
}
