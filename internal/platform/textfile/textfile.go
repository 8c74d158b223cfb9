// Package textfile turns the files that people write into text. Every reader of such a file uses
// it, so that they all accept the same encodings: UTF-8 with or without a byte order mark, and
// UTF-16 with one. Input without a mark is unchanged, even if it is not valid UTF-8.
package textfile

import (
	"bytes"
	"crypto/tls"
	"fmt"
	"io"
	"os"
	"strings"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"

	"github.com/millrace-mq/millrace/internal/platform/secrets"
)

func newDecoder() transform.Transformer { return unicode.BOMOverride(transform.Nop) }

// NewReader returns a reader of the text in r.
func NewReader(r io.Reader) io.Reader { return transform.NewReader(r, newDecoder()) }

// Decode returns the text in the content of a file.
func Decode(content string) string {
	text, _, _ := transform.String(newDecoder(), content) // invalid UTF-16 becomes U+FFFD
	return text
}

// Read returns the text in a file. Its errors are those of os.ReadFile.
func Read(path string) ([]byte, error) {
	content, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	return []byte(Decode(string(content))), nil
}

// ReadFirstLine returns the first line of a file, without its line break.
func ReadFirstLine(path string) (string, error) {
	text, err := Read(path)
	line, _, _ := strings.Cut(string(text), "\n")
	return strings.TrimSuffix(line, "\r"), err
}

// ReadSecret returns the first line of a file, and makes package secrets mask it. A blank line is
// an error.
func ReadSecret(path string) (string, error) {
	line, err := ReadFirstLine(path)
	if err == nil && strings.TrimSpace(line) == "" {
		return "", fmt.Errorf("%s: the first line is empty; it must contain the password or secret", path)
	}
	secrets.Register(path, line)
	return line, err
}

// ReadKeyPair reads a certificate chain and its private key from PEM files.
func ReadKeyPair(certFile, keyFile string) (tls.Certificate, error) {
	cert, err := Read(certFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := Read(keyFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(cert, key)
}

// CheckLineBreaks returns an error if a carriage return is followed by more text on its line, as in
// files from classic Mac OS. A reader that splits at line feeds would take them for one line.
func CheckLineBreaks(name string, text []byte) error {
	n := 0
	for line := range bytes.Lines(text) {
		if n++; bytes.ContainsRune(bytes.TrimSpace(line), '\r') {
			return fmt.Errorf("%s:%d: a line ends in a carriage return without a line feed; save the file with LF or CRLF line endings", name, n)
		}
	}
	return nil
}
