package adminauth

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/json"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

// ExternalLogin lets any node repeat a login by JWT, PostgreSQL or an HTTP service.
type ExternalLogin struct {
	// Sealed is the LoginRequest, encrypted with the login token. Nodes keep only a hash of the
	// token, so they can read the password only during a request.
	Sealed []byte

	mu         sync.Mutex // held while the login is repeated
	proof      []byte     // of the last success on this node, or nil
	generation uint32     // Authenticator.Generation before that login
	checkedAt  time.Time
	refused    bool
}

// LoginRequest holds what a login needs to be repeated.
type LoginRequest struct {
	adminapi.Credentials
	Remote string
}

// ExternalLoginInterval is how long a repeated login is valid for requests that change nothing.
const ExternalLoginInterval = 30 * time.Second

// NewExternalLogin returns the state of a login that has just yielded proof. Its generation stays
// 0, so the login is repeated at once if there was any invalidation.
func NewExternalLogin(token string, request LoginRequest, proof []byte) *ExternalLogin {
	text, _ := json.Marshal(request) // cannot fail for strings
	return &ExternalLogin{Sealed: tokenCipher(token).Seal(nil, nil, text, nil), proof: proof}
}

func tokenCipher(token string) cipher.AEAD {
	key := sha256.Sum256([]byte("credentials of " + token))
	block, _ := aes.NewCipher(key[:])              // cannot fail for this key size
	aead, _ := cipher.NewGCMWithRandomNonce(block) // cannot fail for AES
	return aead
}

// SealedCredentials returns nil if l is nil.
func (l *ExternalLogin) SealedCredentials() []byte {
	if l == nil {
		return nil
	}
	return l.Sealed
}

// CurrentProof returns the proof by which to authorize a request, or nil. It calls logIn before
// each change, when the user's generation has changed, and every ExternalLoginInterval. During an
// outage of the source, the last result applies unless it has been invalidated. logIn returns a nil
// proof without an error if the login is refused.
func (l *ExternalLogin) CurrentProof(token string, generation uint32, isChange bool, logIn func(*LoginRequest) ([]byte, error)) []byte {
	l.mu.Lock()
	defer l.mu.Unlock()
	if generation != l.generation {
		l.proof = nil
	}
	if l.refused || l.proof != nil && !isChange && time.Since(l.checkedAt) < ExternalLoginInterval {
		return l.proof
	}
	var request LoginRequest
	text, err := tokenCipher(token).Open(nil, nil, l.Sealed, nil)
	if err != nil || json.Unmarshal(text, &request) != nil {
		return nil
	}
	proof, err := logIn(&request)
	if l.checkedAt = time.Now(); err == nil {
		l.proof, l.generation, l.refused = proof, generation, proof == nil
	}
	return l.proof
}
