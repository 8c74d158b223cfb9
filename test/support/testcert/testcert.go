// Package testcert generates TLS certificates for tests and benchmarks. Each certificate has a new
// P-256 key and a distinct serial number, and is valid for one day. Generation does not depend on
// the environment, so the functions panic on invalid arguments instead of returning errors.
package testcert

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"math/big"
	"net"
	"os"
	"sync/atomic"
	"time"
)

const lifetime = 24 * time.Hour

var lastSerial atomic.Int64

// SelfSigned returns a self-signed certificate for a DNS name or an IP address.
func SelfSigned(host string) tls.Certificate {
	return generate(&x509.Certificate{Subject: pkix.Name{CommonName: host}}, nil, []string{host})
}

// SelfSignedRSA is like SelfSigned, but uses an RSA-2048 key, which makes handshakes expensive.
func SelfSignedRSA(host string) tls.Certificate {
	return signTemplate(must(rsa.GenerateKey(rand.Reader, 2048)), &x509.Certificate{Subject: pkix.Name{CommonName: host}}, nil, []string{host})
}

// NewCA returns the certificate of a new certificate authority with the given common name.
func NewCA(name string) tls.Certificate { return generate(caTemplate(name), nil, nil) }

func caTemplate(name string) *x509.Certificate {
	return &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true,
		KeyUsage: x509.KeyUsageCertSign | x509.KeyUsageCRLSign | x509.KeyUsageDigitalSignature,
	}
}

// Issue returns a certificate that is signed by ca. Each host is a DNS name or an IP address.
func Issue(ca tls.Certificate, subject pkix.Name, hosts ...string) tls.Certificate {
	return generate(&x509.Certificate{Subject: subject}, &ca, hosts)
}

// IssueUntil is like Issue for a client certificate that expires at the given time, rounded down to
// a second.
func IssueUntil(ca tls.Certificate, subject pkix.Name, until time.Time) tls.Certificate {
	return generate(&x509.Certificate{Subject: subject, NotAfter: until}, &ca, nil)
}

// IssueCA returns the certificate of an intermediate certificate authority that is signed by ca.
func IssueCA(ca tls.Certificate, name string) tls.Certificate {
	return generate(caTemplate(name), &ca, nil)
}

// generate completes and signs template. If issuer is nil, the certificate is self-signed.
func generate(template *x509.Certificate, issuer *tls.Certificate, hosts []string) tls.Certificate {
	return signTemplate(must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader)), template, issuer, hosts)
}

func signTemplate(key crypto.Signer, template *x509.Certificate, issuer *tls.Certificate, hosts []string) tls.Certificate {
	template.SerialNumber = big.NewInt(lastSerial.Add(1))
	template.NotBefore = time.Now().Add(-time.Hour)
	if template.NotAfter.IsZero() {
		template.NotAfter = time.Now().Add(lifetime)
	}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, host)
		}
	}
	if issuer == nil {
		issuer = &tls.Certificate{Leaf: template, PrivateKey: key}
	}
	der := must(x509.CreateCertificate(rand.Reader, template, issuer.Leaf, key.Public(), issuer.PrivateKey))
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: must(x509.ParseCertificate(der))}
}

// RevocationList returns a PEM certificate revocation list that is signed by ca.
func RevocationList(ca tls.Certificate, revoked ...tls.Certificate) []byte {
	list := &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: time.Now().Add(-time.Hour), NextUpdate: time.Now().Add(lifetime)}
	for _, c := range revoked {
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries,
			x509.RevocationListEntry{SerialNumber: c.Leaf.SerialNumber, RevocationTime: list.ThisUpdate})
	}
	der := must(x509.CreateRevocationList(rand.Reader, list, ca.Leaf, ca.PrivateKey.(crypto.Signer)))
	return pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der})
}

// Pool returns a pool that trusts only c.
func Pool(c tls.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	pool.AddCert(c.Leaf)
	return pool
}

// PEM returns the certificate, without its key, in PEM format.
func PEM(c tls.Certificate) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Leaf.Raw})
}

// WriteFiles writes the certificate and its key in PEM format.
func WriteFiles(c tls.Certificate, certFile, keyFile string) error {
	if err := os.WriteFile(certFile, PEM(c), 0o644); err != nil {
		return err
	}
	key := must(x509.MarshalPKCS8PrivateKey(c.PrivateKey))
	return os.WriteFile(keyFile, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), 0o600)
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}
