package mesh

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

// PeerName is the DNS name in the certificate of every node. It does not depend on the node's
// address, so a node that moves can keep its certificate.
const PeerName = "node.millrace"

// TLSFiles are the PEM files with which the nodes of a cluster authenticate each other.
type TLSFiles struct{ Cert, Key, CA string }

// TLS loads the files and returns a configuration for mutual TLS. The certificate and key are
// reloaded for each connection, so they can be replaced without a restart.
func (f *TLSFiles) TLS() (*tls.Config, error) {
	cert := func() (*tls.Certificate, error) {
		c, err := textfile.ReadKeyPair(f.Cert, f.Key)
		if err != nil {
			return nil, fmt.Errorf("certificate %s: %w", f.Cert, err)
		}
		return &c, nil
	}
	own, err := cert()
	if err != nil {
		return nil, err
	}
	pem, err := textfile.Read(f.CA)
	if err != nil {
		return nil, fmt.Errorf("failed to read the CA certificate: %w", err)
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("CA file %s contains no certificate", f.CA)
	}
	if err := verify(own.Leaf, pool); err != nil {
		return nil, fmt.Errorf("certificate %s would be rejected by other nodes: %w", f.Cert, err)
	}
	return &tls.Config{
		MinVersion: tls.VersionTLS13, ServerName: PeerName, RootCAs: pool, ClientCAs: pool, ClientAuth: tls.RequireAndVerifyClientCert,
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return cert() },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return cert() },
		// By default, crypto/tls starts a connection with small records. That helps browsers, but
		// each record costs a system call.
		DynamicRecordSizingDisabled: true,
		// crypto/tls does not verify the name in a client certificate, so check it here.
		VerifyConnection: func(s tls.ConnectionState) error {
			if len(s.PeerCertificates) == 0 {
				return errors.New("the peer presented no certificate")
			}
			return s.PeerCertificates[0].VerifyHostname(PeerName)
		},
	}, nil
}

// verify returns an error if other nodes would reject the certificate, as a server or as a client.
func verify(leaf *x509.Certificate, pool *x509.CertPool) error {
	for _, use := range []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth} {
		if _, err := leaf.Verify(x509.VerifyOptions{DNSName: PeerName, Roots: pool, KeyUsages: []x509.ExtKeyUsage{use}}); err != nil {
			return err
		}
	}
	return nil
}
