package access

import (
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"time"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/mqtt"
)

// In a cluster, a client may be served by a different node than the one that authenticated it. The
// authenticating node sends the client's identity along, so that the serving node does not need the
// password.

// encodedIdentity is the wire form of a ClientIdentity. It is encoded in a compact binary form if
// none of the fields from Certificates to Expires is set, and as JSON otherwise.
type encodedIdentity struct {
	Listener, Remote string
	Version          mqtt.Version
	ClientID         string
	User             string            `json:",omitzero"`
	Certificates     [][]byte          `json:",omitzero"`
	Groups           []string          `json:",omitzero"`
	Superuser        bool              `json:",omitzero"`
	Attributes       map[string]string `json:",omitzero"`
	Rules            []*rules.Rule     `json:",omitzero"`
	Expires          time.Time         `json:",omitzero"`
	// Password is set if the client was authenticated against the password file.
	Password bool `json:",omitzero"`
}

// Encode encodes the identity of an authenticated client for another node.
func (i *ClientIdentity) Encode() ([]byte, error) {
	t := encodedIdentity{
		Listener: i.Listener, Version: i.Version, ClientID: i.ClientID, User: i.User,
		Groups: i.Groups, Superuser: i.Superuser, Attributes: i.Attributes, Rules: i.Rules, Expires: i.Expires,
	}
	if i.Remote != nil {
		t.Remote = i.Remote.String()
	}
	for _, c := range i.Certificates {
		t.Certificates = append(t.Certificates, c.Raw)
	}
	_, t.Password = i.method.(*passwordAuth)
	if t.Certificates == nil && t.Groups == nil && !t.Superuser && t.Attributes == nil && t.Rules == nil && t.Expires.IsZero() {
		return t.appendPlain(nil), nil
	}
	return json.Marshal(&t)
}

// names returns the string fields of the binary form, in wire order. The binary form starts with
// one byte for the Password flag (0 or 1) and one byte for the MQTT version. Each string follows,
// prefixed with its length as a uvarint.
func (i *encodedIdentity) names() [4]*string {
	return [...]*string{&i.Listener, &i.Remote, &i.ClientID, &i.User}
}

func (i *encodedIdentity) appendPlain(b []byte) []byte {
	password := byte(0)
	if i.Password {
		password = 1
	}
	b = append(b, password, byte(i.Version))
	for _, s := range i.names() {
		b = wire.AppendBytes(b, *s)
	}
	return b
}

var errMalformedIdentity = errors.New("malformed client identity received from another node")

func (i *encodedIdentity) decode(b []byte) error {
	switch {
	case len(b) < 2:
		return errMalformedIdentity
	case b[0] == '{':
		return json.Unmarshal(b, i)
	}
	i.Password, i.Version = b[0] == 1, mqtt.Version(b[1])
	r := wire.Decoder{Rest: b[2:]}
	for _, s := range i.names() {
		*s = r.Text()
	}
	if r.Bad {
		return errMalformedIdentity
	}
	return nil
}

// DecodeIdentity decodes the identity of a client that another node has authenticated. It reverses
// ClientIdentity.Encode.
func (aut *Authenticator) DecodeIdentity(b []byte) (*ClientIdentity, error) {
	var t encodedIdentity
	if err := t.decode(b); err != nil {
		return nil, err
	}
	p := &ClientIdentity{
		Listener: t.Listener, Version: t.Version, ClientID: t.ClientID, User: t.User,
		Groups: t.Groups, Superuser: t.Superuser, Attributes: t.Attributes, Rules: t.Rules, Expires: t.Expires,
	}
	if at, err := netip.ParseAddrPort(t.Remote); err == nil {
		p.Remote = net.TCPAddrFromAddrPort(at)
	} else {
		p.Remote = &net.UnixAddr{Name: t.Remote, Net: "unix"}
	}
	for _, raw := range t.Certificates {
		c, err := x509.ParseCertificate(raw)
		if err != nil {
			return nil, fmt.Errorf("invalid client certificate: %w", err)
		}
		p.Certificates = append(p.Certificates, c)
	}
	if t.Password {
		p.method = aut.passwords
	}
	return p, nil
}
