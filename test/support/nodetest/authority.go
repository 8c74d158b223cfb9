package nodetest

import (
	"context"
	"crypto/tls"
	"crypto/x509/pkix"
	"os"
	"path/filepath"
	"testing"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/test/support/testcert"
)

// Authority is a test certificate authority that issues and revokes certificates.
type Authority struct {
	t    *testing.T
	Dir  string
	Cert tls.Certificate
}

func NewAuthority(t *testing.T) *Authority {
	a := &Authority{t: t, Dir: t.TempDir(), Cert: testcert.NewCA("authority")}
	a.WriteFile("ca.pem", testcert.PEM(a.Cert))
	return a
}

func (a *Authority) WriteFile(name string, data []byte) string {
	a.t.Helper()
	path := filepath.Join(a.Dir, name)
	if err := os.WriteFile(path, data, 0o600); err != nil {
		a.t.Fatal(err)
	}
	return path
}

// Issue returns a certificate for the given name.
func (a *Authority) Issue(name string) tls.Certificate {
	return testcert.Issue(a.Cert, pkix.Name{CommonName: name}, name)
}

// Revoke writes a certificate revocation list and returns its path.
func (a *Authority) Revoke(all ...tls.Certificate) string {
	a.t.Helper()
	return a.WriteFile("crl.pem", testcert.RevocationList(a.Cert, all...))
}

type AcceptAllAccess struct{}

func (AcceptAllAccess) Connect(context.Context, *millrace.Peer, []byte) (millrace.Rights, error) {
	return nil, nil
}

// WriteServerKey writes a server certificate with a new key and returns a listener that uses it.
func (a *Authority) WriteServerKey() millrace.Listener {
	files := millrace.TLS{Cert: filepath.Join(a.Dir, "cert.pem"), Key: filepath.Join(a.Dir, "key.pem"), ClientCA: filepath.Join(a.Dir, "ca.pem"), ClientAuth: "require"}
	if err := testcert.WriteFiles(a.Issue("localhost"), files.Cert, files.Key); err != nil {
		a.t.Fatal(err)
	}
	return millrace.Listener{Type: millrace.MQTTS, Address: "127.0.0.1:0", TLS: files}
}
