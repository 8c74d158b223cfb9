package listener

import (
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"slices"
)

// ticketBinding holds the inputs from which a listener derives its session ticket keys, in addition
// to the secrets from TLS.TicketSecrets.
//
// A ticket asserts that the client's certificate was verified. The input clientAuth therefore makes
// a ticket valid only on listeners that verify certificates in the same way. The input privateKeys
// ensures that a copy of the secrets alone is not enough to forge a ticket.
type ticketBinding struct {
	// clientAuth is a digest of the listener's name, its client certificate mode and its CAs.
	clientAuth [32]byte
	// privateKeys holds the digest of the current private key. If the key was replaced while this
	// process was running, it also holds the digest of the previous key. Existing tickets thus stay
	// valid when a certificate is renewed, and their clients need no full handshake.
	privateKeys [][32]byte
}

// updateBinding binds future tickets to a newly loaded configuration.
func (b *ticketBinding) updateBinding(scope string, cfg *tls.Config, clientCAs []byte) error {
	der, err := x509.MarshalPKCS8PrivateKey(cfg.Certificates[0].PrivateKey)
	if err != nil {
		return fmt.Errorf("failed to derive session ticket keys from the private key: %w", err)
	}
	b.clientAuth = sha256.Sum256(fmt.Appendf(nil, "millrace session tickets %q %d %s", scope, cfg.ClientAuth, clientCAs))
	if key := sha256.Sum256(der); len(b.privateKeys) == 0 {
		b.privateKeys = [][32]byte{key}
	} else if key != b.privateKeys[0] {
		b.privateKeys = [][32]byte{key, b.privateKeys[0]}
	}
	return nil
}

// deriveKeys returns the session ticket keys for the given secrets. The first key is used to
// encrypt new tickets.
func (b *ticketBinding) deriveKeys(secrets [][32]byte) (keys [][32]byte) {
	for _, privateKey := range b.privateKeys {
		for _, secret := range secrets {
			mac := hmac.New(sha256.New, secret[:])
			mac.Write(privateKey[:])
			mac.Write(b.clientAuth[:])
			keys = append(keys, [32]byte(mac.Sum(nil)))
		}
	}
	return keys
}

// prepareConfig returns the configuration for a handshake, with up-to-date session ticket keys.
func (c *Certificates) prepareConfig(*tls.ClientHelloInfo) (*tls.Config, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	cfg := c.current.Load()
	if c.files.TicketSecrets == nil {
		return cfg, nil
	}
	if secrets := c.files.TicketSecrets(); !slices.Equal(secrets, c.secrets) {
		c.secrets = secrets
		cfg.SetSessionTicketKeys(c.binding.deriveKeys(secrets))
	}
	return cfg, nil
}
