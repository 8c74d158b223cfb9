package access

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"
)

// certificateAuth authenticates clients by a name in a certificate that the listener trusts.
type certificateAuth struct {
	name func(*x509.Certificate) string
}

// names are the ways to find a user in a certificate, by their word in the settings.
var names = map[string]func(*x509.Certificate) string{
	"common_name": func(c *x509.Certificate) string { return c.Subject.CommonName },
	"dns":         func(c *x509.Certificate) string { return first(c.DNSNames) },
	"email":       func(c *x509.Certificate) string { return first(c.EmailAddresses) },
	"uri": func(c *x509.Certificate) string {
		if len(c.URIs) == 0 {
			return ""
		}
		return c.URIs[0].String()
	},
}

func first(list []string) string {
	if len(list) == 0 {
		return ""
	}
	return list[0]
}

func (m *certificateAuth) recall(p *ClientIdentity, _ []byte) (a loginVerdict, known bool) {
	if len(p.Certificates) == 0 {
		return pass, true
	}
	user := m.name(p.Certificates[0])
	if user == "" {
		return pass, true
	}
	p.User = user
	return allow, true
}

func (m *certificateAuth) places() *loginSemaphore { return nil }

func (m *certificateAuth) ask(context.Context, *ClientIdentity, []byte) (loginVerdict, error) {
	return pass, nil // recall knows it all
}

// revocationList holds the revoked certificates, by authority and serial number.
type revocationList map[string]bool

func revokedKey(issuer []byte, serial interface{ Bytes() []byte }) string {
	return string(issuer) + "\x00" + string(serial.Bytes())
}

// has tells whether one of the certificates that a client showed was called back.
func (r revocationList) has(shown []*x509.Certificate) bool {
	if len(r) == 0 {
		return false
	}
	for _, c := range shown {
		if r[revokedKey(c.RawIssuer, c.SerialNumber)] {
			return true
		}
	}
	return false
}

// readRevoked reads the revocation lists in a file, PEM or one in DER. An old one is better than
// none.
func readRevoked(file string, log *slog.Logger) (revocationList, error) {
	if file == "" {
		return nil, nil
	}
	text, err := os.ReadFile(file)
	if err != nil {
		return nil, fmt.Errorf("crl: %w", err)
	}
	all := make(revocationList)
	lists := 0
	add := func(der []byte) error {
		list, err := x509.ParseRevocationList(der)
		if err != nil {
			return fmt.Errorf("crl: %s: %w", file, err)
		}
		for _, e := range list.RevokedCertificateEntries {
			all[revokedKey(list.RawIssuer, e.SerialNumber)] = true
		}
		if lists++; !list.NextUpdate.IsZero() && list.NextUpdate.Before(time.Now()) {
			log.Warn("a list of revoked certificates is out of date; it is used as it is", "file", file, "authority", list.Issuer.String(), "due", list.NextUpdate)
		}
		return nil
	}
	block, rest := pem.Decode(text)
	if block == nil {
		return all, add(text)
	}
	for ; block != nil; block, rest = pem.Decode(rest) {
		if block.Type == "X509 CRL" {
			if err := add(block.Bytes); err != nil {
				return nil, err
			}
		}
	}
	if lists == 0 {
		return nil, errors.New("crl: " + file + " has no revocation list")
	}
	return all, nil
}
