package access

import (
	"crypto/x509"
	"crypto/x509/pkix"
	"net"
	"reflect"
	"testing"

	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/testcert"
)

// An identity survives a round trip in both the JSON and the binary form, and truncated input is
// rejected.
func TestIdentityEncodingRoundTrip(t *testing.T) {
	l := &Authenticator{passwords: new(passwordAuth)}
	ca := testcert.NewCA("devices")
	at := &net.TCPAddr{IP: net.IPv4(10, 0, 0, 7).To4(), Port: 4711}
	for _, p := range []*ClientIdentity{
		{Listener: "mqtt", Remote: at, Version: mqtt.V5, ClientID: "meter-1"},
		{Listener: "mqtt", Remote: at, Version: mqtt.V311, ClientID: "meter-1", User: "anna", Method: ByPassword},
		{Listener: "mqtt", Remote: at, Version: mqtt.V5, ClientID: "meter-1", User: "anna", Method: ByJWT},
		{Listener: "tls", Remote: at, Version: mqtt.V5, ClientID: "m", User: "m", Method: ByCertificate, Chains: [][]*x509.Certificate{{testcert.Issue(ca, pkix.Name{CommonName: "m"}).Leaf, ca.Leaf}}},
		{Listener: "unix", Remote: &net.UnixAddr{Name: "@", Net: "unix"}, Version: mqtt.V5, ClientID: "m", Groups: []string{"meters"}, Attributes: map[string]string{"site": "7"}},
	} {
		b, err := p.Encode()
		if err != nil {
			t.Fatal(err)
		}
		p.Forwarded = true
		if got, err := l.DecodeIdentity(b); err != nil || !reflect.DeepEqual(got, p) {
			t.Errorf("%+v was heard as %+v, %v", p, got, err)
		}
		for n := range b {
			if _, err := l.DecodeIdentity(b[:n]); err == nil {
				t.Errorf("%q is taken for a client", b[:n])
			}
		}
	}
}
