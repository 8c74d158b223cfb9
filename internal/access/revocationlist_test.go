package access_test

import (
	"context"
	"crypto"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"encoding/pem"
	"fmt"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/test/support/nodetest"
	"github.com/millrace-mq/millrace/test/support/testcert"
)

// encodeVersion1List returns a version 1 revocation list, as `openssl ca -gencrl` writes it by
// default. It names the issuer ca and is signed with the key of signer.
func encodeVersion1List(t *testing.T, ca, signer tls.Certificate, revoked ...tls.Certificate) []byte {
	t.Helper()
	parse := func(c tls.Certificate) *x509.Certificate {
		parsed, err := x509.ParseCertificate(c.Certificate[0])
		if err != nil {
			t.Fatal(err)
		}
		return parsed
	}
	now := time.Now().UTC()
	ecdsaWithSHA256 := pkix.AlgorithmIdentifier{Algorithm: asn1.ObjectIdentifier{1, 2, 840, 10045, 4, 3, 2}}
	list := struct {
		Algorithm  pkix.AlgorithmIdentifier
		Issuer     asn1.RawValue
		This, Next time.Time
		Revoked    []pkix.RevokedCertificate `asn1:"optional"`
	}{ecdsaWithSHA256, asn1.RawValue{FullBytes: parse(ca).RawSubject}, now, now.Add(time.Hour), nil}
	for _, c := range revoked {
		list.Revoked = append(list.Revoked, pkix.RevokedCertificate{SerialNumber: parse(c).SerialNumber, RevocationTime: now})
	}
	signed, err := asn1.Marshal(list)
	if err != nil {
		t.Fatal(err)
	}
	digest := sha256.Sum256(signed)
	signature, err := signer.PrivateKey.(crypto.Signer).Sign(rand.Reader, digest[:], crypto.SHA256)
	if err != nil {
		t.Fatal(err)
	}
	der, err := asn1.Marshal([]any{asn1.RawValue{FullBytes: signed}, ecdsaWithSHA256, asn1.BitString{Bytes: signature, BitLength: 8 * len(signature)}})
	if err != nil {
		t.Fatal(err)
	}
	return pem.EncodeToMemory(&pem.Block{Type: "X509 CRL", Bytes: der})
}

// A version 1 list is accepted if its signature is valid. A failed reload raises an alarm until a
// reload succeeds.
func TestVersion1RevocationList(t *testing.T) {
	a, cfg := nodetest.NewAuthority(t), nodetest.NewAdminConfig(t)
	cert, key := filepath.Join(a.Dir, "cert.pem"), filepath.Join(a.Dir, "key.pem")
	if err := testcert.WriteFiles(a.Issue("localhost"), cert, key); err != nil {
		t.Fatal(err)
	}
	cfg.Access.CertificateUser, cfg.Access.CRL = "common_name", a.WriteFile("crl.pem", encodeVersion1List(t, a.Cert, a.Cert))
	cfg.Listeners["tls"] = millrace.Listener{Type: millrace.MQTTS, Address: "127.0.0.1:0", TLS: millrace.TLS{
		Cert: cert, Key: key, ClientCA: filepath.Join(a.Dir, "ca.pem"), ClientAuth: "require",
	}}
	n, err := millrace.Start(t.Context(), cfg, nodetest.Discard(), millrace.InMemory())
	if err != nil {
		t.Fatal(err)
	}
	defer n.Stop(context.Background())
	defer http.DefaultClient.CloseIdleConnections()
	admin, device := &nodetest.Admin{T: t, Base: "http://" + n.AdminAddr().String(), Token: string(cfg.Admin.Token)}, a.Issue("device")
	check := func(step string, wantAccepted, wantAlarm bool) {
		t.Helper()
		c, err := client.Dial(t.Context(), client.Options{
			URL: "mqtts://" + n.Addr("tls").String(),
			TLS: &tls.Config{RootCAs: testcert.Pool(a.Cert), ServerName: "localhost", Certificates: []tls.Certificate{device}},
		})
		if err == nil {
			c.Disconnect(nil)
		}
		if (err == nil) != wantAccepted {
			t.Errorf("%s: connect error %v, want accepted %v", step, err, wantAccepted)
		}
		for end := time.Now().Add(time.Minute); strings.Contains(fmt.Sprint(admin.Alarms()), "crl_stale") != wantAlarm; time.Sleep(20 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("%s: alarms %v, want crl_stale %v", step, admin.Alarms(), wantAlarm)
			}
		}
	}
	check("empty list", true, false)

	a.WriteFile("crl.pem", encodeVersion1List(t, a.Cert, testcert.NewCA("authority"), device))
	if err := n.ReloadFiles(); err == nil || !strings.Contains(err.Error(), "not signed by that CA") {
		t.Errorf("reloading a list with another key's signature returned %v", err)
	}
	check("wrong signature", true, true)

	a.WriteFile("crl.pem", encodeVersion1List(t, a.Cert, a.Cert, device))
	if err := n.ReloadFiles(); err != nil {
		t.Fatal(err)
	}
	check("revoked", false, false)

	// No part of a file is ignored, which would accept the revoked certificates of that part.
	empty, revoking := encodeVersion1List(t, a.Cert, a.Cert), encodeVersion1List(t, a.Cert, a.Cert, device)
	toDER := func(text []byte) []byte { block, _ := pem.Decode(text); return block.Bytes }
	for name, text := range map[string][]byte{
		"truncated PEM":   slices.Concat(empty, revoking[:len(revoking)/2]),
		"truncated DER":   slices.Concat(toDER(empty), toDER(revoking)[:50]),
		"DER follows PEM": slices.Concat(empty, toDER(revoking)),
	} {
		if a.WriteFile("crl.pem", text); n.ReloadFiles() == nil {
			t.Fatalf("%s: the reload succeeded", name)
		}
		check(name, false, true)
	}
	a.WriteFile("crl.pem", slices.Concat(toDER(empty), toDER(revoking)))
	if err := n.ReloadFiles(); err != nil {
		t.Fatal(err)
	}
	check("two DER lists", false, false)
}
