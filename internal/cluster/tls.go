package cluster

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
)

// PeerName is the DNS name that the certificate of every node has. Where a node is does not matter,
// so that one that moves keeps it.
const PeerName = "node.millrace"

// TLSFiles are the PEM files with which the nodes of a cluster authenticate each other.
type TLSFiles struct{ Cert, Key, CA string }

// TLS reads the files. The certificate is read again for each connection, so that a new one can be
// put in its place at any time.
func (f *TLSFiles) TLS() (*tls.Config, error) {
	cert := func() (*tls.Certificate, error) {
		c, err := tls.LoadX509KeyPair(f.Cert, f.Key)
		if err != nil {
			return nil, fmt.Errorf("certificate %s: %w", f.Cert, err)
		}
		return &c, nil
	}
	own, err := cert()
	if err != nil {
		return nil, err
	}
	pem, err := os.ReadFile(f.CA)
	if err != nil {
		return nil, fmt.Errorf("authority: %w", err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("authority: %s has no certificate", f.CA)
	}
	if err := verify(own.Leaf, pool); err != nil {
		return nil, fmt.Errorf("certificate %s: other nodes would refuse it: %w", f.Cert, err)
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13, ServerName: PeerName, RootCAs: pool, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert,
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return cert() },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return cert() },
		// of a client the library checks no name
		VerifyConnection: func(s tls.ConnectionState) error {
			if len(s.PeerCertificates) == 0 {
				return errors.New("no certificate")
			}
			return s.PeerCertificates[0].VerifyHostname(PeerName)
		},
	}, nil
}

// verify tells whether other nodes accept a certificate.
func verify(leaf *x509.Certificate, pool *x509.CertPool) error {
	for _, use := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		if _, err := leaf.Verify(x509.VerifyOptions{DNSName: PeerName, Roots: pool, KeyUsages: []x509.ExtKeyUsage{use}}); err != nil {
			return err
		}
	}
	return nil
}
