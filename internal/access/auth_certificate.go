package access

import (
	"context"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"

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
	"common_name": func(c *x509.Certificate) string { return commonName(c.Subject) },
	"dns":         func(c *x509.Certificate) string { return first(c.DNSNames) },
	"email":       func(c *x509.Certificate) string { return first(c.EmailAddresses) },
	"uri": func(c *x509.Certificate) string {
		if len(c.URIs) == 0 {
			return ""
		}
		return c.URIs[0].String()
	},
}

// commonName returns the first common name of a subject, as Mosquitto does. pkix.Name.CommonName
// is the last one, which a CA may not have checked.
func commonName(subject pkix.Name) string {
	for _, attribute := range subject.Names {
		if name, ok := attribute.Value.(string); ok && attribute.Type.Equal(asn1.ObjectIdentifier{2, 5, 4, 3}) {
			return name
		}
	}
	return subject.CommonName
}

func first(list []string) string {
	if len(list) == 0 {
		return ""
	}
	return list[0]
}

func (c *certificateAuth) method() Method { return ByCertificate }

// userOf returns the username in the client's certificate, or "" if there is none.
func (c *certificateAuth) userOf(p *ClientIdentity) string {
	if leaf := p.Certificate(); leaf != nil {
		return c.name(leaf)
	}
	return ""
}

func (c *certificateAuth) tryCached(p *ClientIdentity, _ []byte) (a loginVerdict, known bool) {
	user := c.userOf(p)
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
