package access

import (
	"crypto/x509"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/mqtt"
)

// In a cluster, a client may be served by a different node than the one that authenticated it. The
// authenticating node sends the client's identity along, so that the serving node does not need the
// password.

// encodedIdentity is the wire form of a ClientIdentity. It is encoded in a compact binary form if
// none of the fields from Chains to Expires is set, and as JSON otherwise.
type encodedIdentity struct {
	Listener, Remote string
	Version          mqtt.Version
	ClientID         string
	User             string            `json:",omitzero"`
	Tenant           string            `json:",omitzero"`
	Method           Method            `json:",omitzero"`
	Generation       uint16            `json:",omitzero"`
	RequiredSources  SourceSet         `json:",omitzero"`
	Chains           [][][]byte        `json:",omitzero"` // DER
	Groups           []string          `json:",omitzero"`
	Superuser        bool              `json:",omitzero"`
	Attributes       map[string]string `json:",omitzero"`
	Rules            []*rules.Rule     `json:",omitzero"`
	Expires          time.Time         `json:",omitzero"`
}

// EncodeIdentity is like ClientIdentity.Encode, but the other node refuses the client unless it has
// the authorization sources of this one.
func (aut *Authenticator) EncodeIdentity(p *ClientIdentity) ([]byte, error) {
	forwarded := *p
	if !p.IsExempt() {
		forwarded.RequiredSources |= aut.current.Load().sourceSet()
	}
	return forwarded.Encode()
}

// Encode encodes the identity of an authenticated client for another node.
func (i *ClientIdentity) Encode() ([]byte, error) {
	t := encodedIdentity{
		Listener: i.Listener, Version: i.Version, ClientID: i.ClientID, User: i.User, Tenant: string(i.Tenant), Method: i.Method, Generation: i.Generation,
		Groups: i.Groups, Superuser: i.Superuser, Attributes: i.Attributes, Rules: i.Rules, Expires: i.Expires, RequiredSources: i.RequiredSources,
	}
	if i.HasAllTenants {
		t.Tenant = users.AllTenants
	}
	if i.Remote != nil {
		t.Remote = i.Remote.String()
	}
	for _, chain := range i.Chains {
		var raw [][]byte
		for _, c := range chain {
			raw = append(raw, c.Raw)
		}
		t.Chains = append(t.Chains, raw)
	}
	if t.Chains == nil && t.Groups == nil && !t.Superuser && t.Attributes == nil && t.Rules == nil && t.Expires.IsZero() {
		return t.appendPlain(nil), nil
	}
	return json.Marshal(&t)
}

// names returns the string fields of the binary form, in wire order. The binary form starts with
// one byte each for the Method, the MQTT version and RequiredSources. Each string follows,
// prefixed with its length as a uvarint. Generation is a last uvarint, unless it is 0.
func (i *encodedIdentity) names() [5]*string {
	return [...]*string{&i.Listener, &i.Remote, &i.ClientID, &i.User, &i.Tenant}
}

func (i *encodedIdentity) appendPlain(b []byte) []byte {
	b = append(b, byte(i.Method), byte(i.Version), byte(i.RequiredSources))
	for _, s := range i.names() {
		b = wire.AppendBytes(b, *s)
	}
	if i.Generation != 0 {
		b = binary.AppendUvarint(b, uint64(i.Generation))
	}
	return b
}

var errMalformedIdentity = errors.New("malformed client identity received from another node")

func (i *encodedIdentity) decode(b []byte) error {
	switch {
	case len(b) < 3:
		return errMalformedIdentity
	case b[0] == '{':
		return json.Unmarshal(b, i)
	}
	i.Method, i.Version, i.RequiredSources = Method(b[0]), mqtt.Version(b[1]), SourceSet(b[2])
	r := wire.Decoder{Rest: b[3:]}
	for _, s := range i.names() {
		*s = r.Text()
	}
	if len(r.Rest) > 0 {
		i.Generation = uint16(r.Uvarint())
	}
	if r.Bad {
		return errMalformedIdentity
	}
	return nil
}

// DecodeIdentity decodes the identity of a client that another node has authenticated. It reverses
// ClientIdentity.Encode, and sets Forwarded. Pass the result to Review before using it.
func (aut *Authenticator) DecodeIdentity(b []byte) (*ClientIdentity, error) {
	var t encodedIdentity
	if err := t.decode(b); err != nil {
		return nil, err
	}
	p := &ClientIdentity{
		Listener: t.Listener, Version: t.Version, ClientID: t.ClientID, User: t.User, Tenant: tenantID(t.Tenant), Method: t.Method, Forwarded: true,
		Groups: t.Groups, Superuser: t.Superuser, Attributes: t.Attributes, Rules: t.Rules, Expires: t.Expires,
		HasAllTenants: t.Tenant == users.AllTenants, RequiredSources: t.RequiredSources, Generation: t.Generation,
	}
	if at, err := netip.ParseAddrPort(t.Remote); err == nil {
		p.Remote = net.TCPAddrFromAddrPort(at)
	} else {
		p.Remote = &net.UnixAddr{Name: t.Remote, Net: "unix"}
	}
	for _, raw := range t.Chains {
		chain, err := aut.issuers.parseChain(raw)
		if err != nil {
			return nil, fmt.Errorf("invalid client certificate: %w", err)
		}
		p.Chains = append(p.Chains, chain)
	}
	return p, nil
}

// issuerCache lets the chains of forwarded clients share their CA certificates, which take several
// KiB each once parsed. It is safe for concurrent use.
type issuerCache struct {
	mu    sync.Mutex
	byDER map[string]*x509.Certificate // guarded by mu; emptied when it reaches maxIssuers
}

const maxIssuers = 256

// parseChain parses a chain of DER certificates, leaf first.
func (c *issuerCache) parseChain(raw [][]byte) (chain []*x509.Certificate, err error) {
	if len(raw) == 0 {
		return nil, errMalformedIdentity
	}
	chain = make([]*x509.Certificate, len(raw))
	chain[0], err = x509.ParseCertificate(raw[0])
	for i := 1; i < len(raw) && err == nil; i++ {
		chain[i], err = c.parse(raw[i])
	}
	return chain, err
}

func (c *issuerCache) parse(der []byte) (*x509.Certificate, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if known := c.byDER[string(der)]; known != nil {
		return known, nil
	}
	if c.byDER == nil || len(c.byDER) == maxIssuers {
		c.byDER = map[string]*x509.Certificate{}
	}
	parsed, err := x509.ParseCertificate(der)
	c.byDER[string(der)] = parsed
	return parsed, err
}
