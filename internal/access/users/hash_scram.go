package users

import (
	"encoding/base64"
	"fmt"

	"github.com/xdg-go/scram"
)

const scramRounds = 15_000 // RFC 7677 requires at least 4096

// HashSCRAM hashes a password for SCRAM-SHA-256 (RFC 7677), which lets a client authenticate
// without sending the password. The hash also works for ordinary password logins. It returns an
// error if the password contains characters that SCRAM prohibits.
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

// SCRAMCredentials returns the keys in a hash, and reports whether it is a valid SCRAM hash.
func (h PasswordHash) SCRAMCredentials() (scram.StoredCredentials, bool) {
	p, err := h.parse()
	if err != nil || p.serverKey == nil {
		return scram.StoredCredentials{}, false
	}
	return scram.StoredCredentials{KeyFactors: scram.KeyFactors{Salt: string(p.salt), Iters: p.rounds}, StoredKey: p.sum, ServerKey: p.serverKey}, true
}

// DecoySCRAMCredentials returns credentials that look like those of HashSCRAM, and that no password
// matches. The salt is the first 16 bytes of seed.
func DecoySCRAMCredentials(seed []byte) scram.StoredCredentials {
	return scram.StoredCredentials{
		KeyFactors: scram.KeyFactors{Salt: string(seed[:saltSize]), Iters: scramRounds}, StoredKey: newSalt(32), ServerKey: newSalt(32),
	}
}
