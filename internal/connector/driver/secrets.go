package driver

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"os"
	"path/filepath"
	"regexp"

	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

// hashedCertificateName matches the names that `openssl rehash` gives to certificates.
var hashedCertificateName = regexp.MustCompile(`^[0-9a-f]{8}\.[0-9]+$`)

// readCACertificates returns the PEM contents of a file, or of the certificates in a directory. As
// in OpenSSL, only the files with hashed names in a directory are trusted, and dangling links are
// skipped.
func readCACertificates(path string) ([]byte, error) {
	if info, err := os.Stat(path); err != nil || !info.IsDir() {
		return textfile.Read(path)
	}
	entries, err := os.ReadDir(path)
	if err != nil {
		return nil, err
	}
	var all []byte
	for _, e := range entries {
		if !hashedCertificateName.MatchString(e.Name()) {
			continue
		}
		pem, err := textfile.Read(filepath.Join(path, e.Name()))
		if err != nil && !os.IsNotExist(err) {
			return nil, err
		}
		all = append(append(all, pem...), '\n')
	}
	return all, nil
}

// ReadPassword returns the connector's password, or "" if it has no password file.
func (c *Instance) ReadPassword() (string, error) {
	if c.Settings.PasswordFile == "" {
		return "", nil
	}
	return textfile.ReadSecret(c.Settings.PasswordFile)
}

// TLSConfig returns the TLS configuration for a new connection. It reads the files on every call,
// so that certificates can be renewed without a restart.
func (c *Instance) TLSConfig() (*tls.Config, error) {
	t := &tls.Config{MinVersion: tls.VersionTLS12}
	if c.Settings.TLS.CA != "" {
		pem, err := readCACertificates(c.Settings.TLS.CA)
		if err != nil {
			return nil, err
		}
		t.RootCAs = x509.NewCertPool()
		if !t.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("no PEM certificates found in %s", c.Settings.TLS.CA)
		}
	}
	if c.Settings.TLS.Cert != "" {
		own, err := textfile.ReadKeyPair(c.Settings.TLS.Cert, c.Settings.TLS.Key)
		if err != nil {
			return nil, err
		}
		t.Certificates = []tls.Certificate{own}
	}
	return t, nil
}
