package main

import (
	"context"
	"crypto"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/x509"
	_ "embed"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"text/template"
	"time"

	"github.com/ProtonMail/go-crypto/openpgp"
	"github.com/ProtonMail/go-crypto/openpgp/armor"
	"github.com/ProtonMail/go-crypto/openpgp/packet"
)

// signer signs releases. It uses RSA because every OpenSSL version can verify it and its signatures
// are deterministic.
type signer struct{ key *rsa.PrivateKey }

// newSigner parses a PEM-encoded RSA private key. It returns a nil signer if text is empty.
func newSigner(text string) (*signer, error) {
	if text == "" {
		return nil, nil
	}
	block, _ := pem.Decode([]byte(text))
	if block == nil {
		return nil, errors.New("RELEASE_KEY must contain a PEM private key, not a file name; generate one with: openssl genrsa 4096")
	}
	key, err := x509.ParsePKCS8PrivateKey(block.Bytes)
	if err != nil {
		key, err = x509.ParsePKCS1PrivateKey(block.Bytes)
	}
	if err != nil {
		return nil, fmt.Errorf("RELEASE_KEY: %w", err)
	}
	if key, ok := key.(*rsa.PrivateKey); ok {
		return &signer{key}, nil
	}
	return nil, errors.New("RELEASE_KEY must be an RSA key; generate one with: openssl genrsa 4096")
}

// public returns the PEM-encoded public key, or "" for a nil signer.
func (s *signer) public() (string, error) {
	if s == nil {
		return "", nil
	}
	der, err := x509.MarshalPKIXPublicKey(&s.key.PublicKey)
	return strings.TrimSpace(string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}))), err
}

// keyCreationTime is the creation time recorded in the OpenPGP key. It must not change, because the
// key's fingerprint depends on it.
var keyCreationTime = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

// pgpConfig returns an OpenPGP configuration that produces deterministic signatures.
func pgpConfig(now time.Time) *packet.Config {
	random := false
	return &packet.Config{Time: func() time.Time { return now }, DefaultHash: crypto.SHA256, NonDeterministicSignaturesViaNotation: &random}
}

// entity returns the key as an OpenPGP entity.
func (s *signer) entity() (*openpgp.Entity, error) {
	key := packet.NewRSAPrivateKey(keyCreationTime, s.key)
	e := &openpgp.Entity{PrimaryKey: &key.PublicKey, PrivateKey: key, Identities: map[string]*openpgp.Identity{}}
	return e, e.AddUserId("Millrace releases", "", "", pgpConfig(keyCreationTime))
}

// clearsign returns text as an OpenPGP cleartext signed message for APT. No line of text may begin
// with a dash or end with a space. The library's clearsign package is not used because it omits the
// armor checksum, and older gpgv versions reject signatures without it.
func (s *signer) clearsign(text string, now time.Time) (string, error) {
	text = strings.TrimSuffix(text, "\n")
	signature, err := s.armored("PGP SIGNATURE", func(w io.Writer, e *openpgp.Entity) error {
		return openpgp.DetachSignText(w, e, strings.NewReader(text), pgpConfig(now))
	})
	return "-----BEGIN PGP SIGNED MESSAGE-----\nHash: SHA256\n\n" + text + "\n" + signature, err
}

// openPGP returns the ASCII-armored OpenPGP public key for APT.
func (s *signer) openPGP() (string, error) {
	return s.armored(openpgp.PublicKeyType, func(w io.Writer, e *openpgp.Entity) error { return e.Serialize(w) })
}

func (s *signer) armored(kind string, write func(io.Writer, *openpgp.Entity) error) (string, error) {
	e, err := s.entity()
	if err != nil {
		return "", err
	}
	var b strings.Builder
	w, err := armor.Encode(&b, kind, nil)
	if err != nil {
		return "", err
	}
	err = errors.Join(write(w, e), w.Close())
	return b.String() + "\n", err
}

const checksums = "SHA256SUMS"

// checksums writes SHA256SUMS for all files in the release directory, and signs it if a key is set.
func (r *release) checksums(context.Context) error {
	files, err := os.ReadDir(r.out)
	if err != nil {
		return err
	}
	var text strings.Builder
	for _, f := range files {
		content, err := os.ReadFile(filepath.Join(r.out, f.Name()))
		if err != nil {
			return err
		}
		fmt.Fprintf(&text, "%x  %s\n", sha256.Sum256(content), f.Name())
	}
	if err := r.write(checksums, text.String()); err != nil || r.key == nil {
		return err
	}
	sum := sha256.Sum256([]byte(text.String()))
	signature, err := rsa.SignPKCS1v15(nil, r.key.key, crypto.SHA256, sum[:])
	if err != nil {
		return err
	}
	return r.write(checksums+".sig", string(signature))
}

//go:embed install.sh
var installer string

// installer writes install.sh. It fills in the public signing key and this release's version,
// download URL and checksum.
func (r *release) installer(context.Context) error {
	sums, err := os.ReadFile(filepath.Join(r.out, checksums))
	if err != nil {
		return err
	}
	key, err := r.key.public()
	if err != nil {
		return err
	}
	t, err := template.New("install.sh").Parse(installer)
	if err != nil {
		return err
	}
	var text strings.Builder
	err = t.Execute(&text, struct{ Version, URL, Sums, Key string }{r.version, r.url, fmt.Sprintf("%x", sha256.Sum256(sums)), key})
	return errors.Join(err, r.write("install.sh", text.String()))
}
