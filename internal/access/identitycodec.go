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
	"github.com/millrace-mq/millrace/internal/wire"
	"github.com/millrace-mq/millrace/mqtt"
)

// Nodes of a cluster tell each other whom they have let in: the client's packets may be served by
// another one, which asks no password again.

// encodedIdentity is a ClientIdentity as it is sent to another node: as JSON, or in the plain form
// if it has no more than names.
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
	// a password of this node's users has let it in
	Password bool `json:",omitzero"`
}

// Encode encodes a peer that was let in. plain: the other node knows the plain form.
func (p *ClientIdentity) Encode(plain bool) ([]byte, error) {
	t := encodedIdentity{
		Listener: p.Listener, Version: p.Version, ClientID: p.ClientID, User: p.User,
		Groups: p.Groups, Superuser: p.Superuser, Attributes: p.Attributes, Rules: p.Rules, Expires: p.Expires,
	}
	if p.Remote != nil {
		t.Remote = p.Remote.String()
	}
	for _, c := range p.Certificates {
		t.Certificates = append(t.Certificates, c.Raw)
	}
	_, t.Password = p.by.(*passwordAuth)
	if plain && t.Certificates == nil && t.Groups == nil && !t.Superuser && t.Attributes == nil && t.Rules == nil && t.Expires.IsZero() {
		return t.appendPlain(nil), nil
	}
	return json.Marshal(&t)
}

// The plain form is: 1 if a password has let the peer in, else 0 | version u8 | names, the length
// of each before it as a uvarint.

func (t *encodedIdentity) names() [4]*string {
	return [...]*string{&t.Listener, &t.Remote, &t.ClientID, &t.User}
}

func (t *encodedIdentity) appendPlain(b []byte) []byte {
	password := byte(0)
	if t.Password {
		password = 1
	}
	b = append(b, password, byte(t.Version))
	for _, s := range t.names() {
		b = wire.AppendBytes(b, *s)
	}
	return b
}

var errTold = errors.New("a client of another node is told of in words that cannot be read")

func (t *encodedIdentity) decode(b []byte) error {
	switch {
	case len(b) < 2:
		return errTold
	case b[0] == '{':
		return json.Unmarshal(b, t)
	}
	t.Password, t.Version = b[0] == 1, mqtt.Version(b[1])
	r := wire.Decoder{Rest: b[2:]}
	for _, s := range t.names() {
		*s = r.Text()
	}
	if r.Bad {
		return errTold
	}
	return nil
}

// DecodePeer decodes a peer that another node has let in.
func (l *Authenticator) DecodePeer(b []byte) (*ClientIdentity, error) {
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
			return nil, fmt.Errorf("certificate of a client: %w", err)
		}
		p.Certificates = append(p.Certificates, c)
	}
	if t.Password {
		p.by = l.passwords
	}
	return p, nil
}
