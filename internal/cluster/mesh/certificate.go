package mesh

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

// Names of the files that MakeCertificates writes.
const (
	FileCA    = "ca.pem"
	FileCAKey = "ca-key.pem"
	FileCert  = "node.pem"
	FileKey   = "node-key.pem"
)

// certificateLifetime is the validity period of generated certificates. It is long so that a
// forgotten expiry date does not take down a cluster.
const certificateLifetime = 10 * 365 * 24 * time.Hour

// MakeCertificates writes two certificates to dir: a certificate authority (CA) for a new cluster,
// and one certificate that all of the cluster's nodes can use. It creates dir if necessary. If dir
// already contains a CA, that CA signs the new certificate. Validity periods are relative to the
// given time.
func MakeCertificates(dir string, now time.Time) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	ca, caKey, err := readCA(dir)
	if errors.Is(err, fs.ErrNotExist) {
		ca, caKey, err = createCA(dir, now)
	}
	if err != nil {
		return err
	}
	template := certificateTemplate("millrace node", now)
	template.DNSNames = []string{PeerName}
	template.KeyUsage = x509.KeyUsageDigitalSignature
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	_, _, err = issue(dir, FileCert, FileKey, template, ca, caKey)
	return err
}

func certificateTemplate(name string, now time.Time) *x509.Certificate {
	// x509.CreateCertificate generates a random serial number.
	return &x509.Certificate{
		Subject: pkix.Name{CommonName: name}, NotBefore: now.Add(-time.Hour), NotAfter: now.Add(certificateLifetime), BasicConstraintsValid: true,
	}
}

func createCA(dir string, now time.Time) (*x509.Certificate, crypto.Signer, error) {
	t := certificateTemplate("millrace cluster", now)
	t.IsCA, t.KeyUsage = true, x509.KeyUsageCertSign
	return issue(dir, FileCA, FileCAKey, t, nil, nil)
}

// issue generates a key and a certificate, and writes both to dir. If issuer is nil, the
// certificate is self-signed.
func issue(dir, certFile, keyFile string, t, issuer *x509.Certificate, by crypto.Signer) (*x509.Certificate, crypto.Signer, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	if issuer == nil {
		issuer, by = t, key
	}
	der, err := x509.CreateCertificate(rand.Reader, t, issuer, key.Public(), by)
	if err != nil {
		return nil, nil, err
	}
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, nil, err
	}
	if err := writePEM(filepath.Join(dir, keyFile), "PRIVATE KEY", secret, 0o600); err != nil {
		return nil, nil, err
	}
	if err := writePEM(filepath.Join(dir, certFile), "CERTIFICATE", der, 0o644); err != nil {
		return nil, nil, err
	}
	cert, err := x509.ParseCertificate(der)
	return cert, key, err
}

func writePEM(name, kind string, der []byte, mode os.FileMode) error {
	return os.WriteFile(name, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), mode)
}

func readCA(dir string) (*x509.Certificate, crypto.Signer, error) {
	der, err := readPEM(filepath.Join(dir, FileCA))
	if err != nil {
		return nil, nil, err
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, nil, fmt.Errorf("%s: %w", FileCA, err)
	}
	if der, err = readPEM(filepath.Join(dir, FileCAKey)); err != nil {
		// Do not wrap the error. If it matched ErrNotExist, the caller would conclude that there is
		// no CA and overwrite the existing one.
		return nil, nil, fmt.Errorf("failed to read the private key of the existing CA: %s", err)
	}
	key, err := x509.ParsePKCS8PrivateKey(der)
	if err != nil {
		return nil, nil, fmt.Errorf("%s: %w", FileCAKey, err)
	}
	signer, ok := key.(crypto.Signer)
	if !ok {
		return nil, nil, fmt.Errorf("%s: this type of key cannot sign certificates", FileCAKey)
	}
	return cert, signer, nil
}

func readPEM(name string) ([]byte, error) {
	text, err := textfile.Read(name)
	if err != nil {
		return nil, err
	}
	b, _ := pem.Decode(text)
	if b == nil {
		return nil, fmt.Errorf("%s is not a PEM file", name)
	}
	return b.Bytes, nil
}
