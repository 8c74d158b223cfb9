package main

import (
	"crypto/rand"
	"crypto/rsa"
	"encoding/pem"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ProtonMail/go-crypto/openpgp/armor"

	"github.com/millrace-mq/millrace/test/support/need"
)

// The signed APT index is deterministic and passes gpgv, and a modified index fails.
func TestClearsign(t *testing.T) {
	need.Program(t, "gpgv")
	private, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	key, now, text := &signer{private}, time.Now(), "Origin: Millrace\nSHA256:\n 00 1 Packages\n"
	signed, err := key.clearsign(text, now)
	if err != nil {
		t.Fatal(err)
	}
	if again, err := key.clearsign(text, now); err != nil || again != signed {
		t.Errorf("%v: the same text is signed in two ways:\n%s%s", err, signed, again)
	}
	public, err := key.openPGP()
	if err != nil {
		t.Fatal(err)
	}
	block, err := armor.Decode(strings.NewReader(public))
	if err != nil {
		t.Fatal(err)
	}
	keys, err := io.ReadAll(block.Body)
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	ring, file := filepath.Join(dir, "ring"), filepath.Join(dir, "InRelease")
	check := func(text string) error {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		output, err := exec.Command("gpgv", "--keyring", ring, file).CombinedOutput()
		if t.Logf("%s", output); err == nil && strings.Contains(string(output), "invalid") {
			t.Error("gpgv reported invalid input")
		}
		return err
	}
	if err := os.WriteFile(ring, keys, 0o600); err != nil {
		t.Fatal(err)
	}
	if err := check(signed); err != nil {
		t.Error(err)
	}
	if err := check(strings.Replace(signed, " 00 1 ", " 01 1 ", 1)); err == nil {
		t.Error("a modified text passed verification")
	}
}

// An invalid signing key is rejected with an error that names RELEASE_KEY.
func TestInvalidSigningKeyIsRejected(t *testing.T) {
	for _, text := range []string{"key.pem", string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: []byte("?")}))} {
		if _, err := newSigner(text); err == nil || !strings.Contains(err.Error(), "RELEASE_KEY") {
			t.Errorf("%q: %v", text, err)
		}
	}
}
