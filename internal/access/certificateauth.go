package access

import (
	"context"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
)

// certificateAuth authenticates a client by a name in its certificate, which the listener has
// already verified.
type certificateAuth struct {
	name func(*x509.Certificate) string
}

// certificateFields maps each value of LoginOptions.CertificateUser to a function that extracts the
// username from a certificate.
var certificateFields = map[string]func(*x509.Certificate) string{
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

func (c *certificateAuth) tryCached(p *ClientIdentity, _ []byte) (a loginVerdict, known bool) {
	if len(p.Certificates) == 0 {
		return pass, true
	}
	user := c.name(p.Certificates[0])
	if user == "" {
		return pass, true
	}
	p.User = user
	return allow, true
}

func (c *certificateAuth) semaphore() *fairshare.Semaphore { return nil }

func (c *certificateAuth) authenticate(context.Context, *ClientIdentity, []byte) (loginVerdict, error) {
	return pass, nil // not reached: tryCached always returns a verdict
}

// revocationList is the set of revoked certificates, keyed by issuer and serial number.
type revocationList map[string]bool

func revokedKey(issuer []byte, serial interface{ Bytes() []byte }) string {
	return string(issuer) + "\x00" + string(serial.Bytes())
}

// containsAny reports whether any certificate in a client's chain is revoked.
func (r revocationList) containsAny(shown []*x509.Certificate) bool {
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

// readRevoked reads a file that holds PEM-encoded revocation lists or one DER-encoded list. An
// expired list is logged but still used, because it is better than none.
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
		if err != nil && strings.Contains(err.Error(), "unsupported crl version") {
			return fmt.Errorf("crl: %s: %w; version 2 is required: with `openssl ca -gencrl`, set crlnumber in the CA configuration", file, err)
		}
		if err != nil {
			return fmt.Errorf("crl: %s: %w", file, err)
		}
		for _, e := range list.RevokedCertificateEntries {
			all[revokedKey(list.RawIssuer, e.SerialNumber)] = true
		}
		if lists++; !list.NextUpdate.IsZero() && list.NextUpdate.Before(time.Now()) {
			log.Warn("certificate revocation list has expired; using it anyway", "file", file, "authority", list.Issuer.String(), "due", list.NextUpdate)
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
		return nil, errors.New("crl: " + file + " contains no certificate revocation list")
	}
	return all, nil
}
