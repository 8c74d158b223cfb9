package connector

import (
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
