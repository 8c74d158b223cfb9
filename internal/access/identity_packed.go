package access

import (
	"encoding/binary"
	"net"
	"net/netip"

	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
)

// PackedIdentity is a ClientIdentity in a few dozen bytes. The identity, the rights, the will and
// the messages of a connected client share one such string. The zero value is no identity.
//
// It begins with the packed author, which is stored with messages and sessions:
//
//	u8      authorIsPacked, authorHasPassword and authorIsSuperuser
//	fields  username, client ID, listener, tenant, and an IP address of 0, 4 or 16 bytes
//	uvarint number of names in the certificate, and a field for each
//	fields  groups, up to the end
//
// A field is a uvarint length and its bytes. The author of a client with attributes or its own
// rules is a JSON object instead; see retainedAuthor. A message omits the groups of a user from the
// password file, because its check looks them up.
//
// The author is followed by loginSize bytes that are never stored.
type PackedIdentity string

// Bits in the first byte of a packed author. That byte never equals the first byte of a JSON object
// or of a message.PurgeMark, so it identifies the format.
const (
	authorIsPacked = 1 << iota
	authorHasPassword
	authorIsSuperuser
	authorBitsEnd
)

// Offsets of the values that follow the author. The port and the password's generation take two
// bytes each, and the size of the groups that a message omits takes four.
const (
	loginMethodAt = iota
	loginVersionAt
	loginFlagsAt
	loginPortAt
	loginGenerationAt = loginPortAt + 2
	loginOmittedAt    = loginGenerationAt + 2
	loginSize         = loginOmittedAt + 4
)

// Bits at loginFlagsAt.
const (
	loginIsSuperuser = 1 << iota
	loginIsForwarded
	loginHasAllTenants
)

// packedSize is the buffer size, in bytes, in which most identities are packed without allocating.
const packedSize = 192

func bitIf(holds bool, bit byte) byte {
	if holds {
		return bit
	}
	return 0
}

// hasPackedAuthor reports whether a packed author can hold all that ACL rules depend on.
func (i *ClientIdentity) hasPackedAuthor() bool { return len(i.Attributes) == 0 && i.Rules == nil }

func (i *ClientIdentity) appendPacked(dst []byte) []byte {
	field := func(text string) { dst = append(binary.AppendUvarint(dst, uint64(len(text))), text...) }
	hasPassword := i.Method.usesPasswordFile()
	dst = append(dst, authorIsPacked|bitIf(hasPassword, authorHasPassword)|bitIf(i.Superuser && !hasPassword, authorIsSuperuser))
	field(i.User)
	field(i.ClientID)
	field(i.Listener)
	field(string(i.Tenant))
	address := fairshare.AddressOf(i.Remote)
	dst, _ = address.AppendBinary(append(dst, byte(address.BitLen()/8))) // it never fails
	names := i.certificateNames()
	dst = binary.AppendUvarint(dst, uint64(len(names)))
	for _, name := range names {
		field(name)
	}
	omitted, groupsAt := 0, len(dst)
	for _, group := range i.Groups {
		field(group)
	}
	if hasPassword {
		omitted = len(dst) - groupsAt
	}
	flags := bitIf(i.Superuser, loginIsSuperuser) | bitIf(i.Forwarded, loginIsForwarded) | bitIf(i.HasAllTenants, loginHasAllTenants)
	var port uint16
	if tcp, ok := i.Remote.(*net.TCPAddr); ok {
		port = uint16(tcp.Port)
	}
	dst = binary.BigEndian.AppendUint16(append(dst, byte(i.Method), byte(i.Version), flags), port)
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint16(dst, i.Generation), uint32(omitted))
}

// Pack returns the packed form of an identity, or "" if Unpack could not restore all of it. That is
// the case for any method other than the password file, and for a client with a certificate. If
// rights is the client's *Rights and holds the same packed identity, Pack returns that string
// instead of a copy.
func (i *ClientIdentity) Pack(rights any) PackedIdentity {
	tcp, _ := i.Remote.(*net.TCPAddr)
	hasPlainAddress := i.Remote == nil || tcp != nil && tcp.IP != nil && tcp.Zone == ""
	isPlain := i.Chains == nil && i.Expires.IsZero() && i.ExternalRights == nil && i.RequiredSources == 0 && i.grantedTenant == "" &&
		i.blankAttributes == nil && i.groupsError == nil && !i.hadPassword
	if !i.Method.usesPasswordFile() || !i.hasPackedAuthor() || !hasPlainAddress || !isPlain {
		return ""
	}
	packed := i.appendPacked(make([]byte, 0, packedSize))
	if r, ok := rights.(*Rights); ok && string(r.packed) == string(packed) {
		return r.packed
	}
	return PackedIdentity(packed)
}

// Unpack returns a new identity that equals the packed one. p must not be empty.
func (p PackedIdentity) Unpack() *ClientIdentity {
	c, _ := unpackAuthor(p.withGroups(), nil)
	login := p[len(p)-loginSize:]
	flags := login[loginFlagsAt]
	i := &ClientIdentity{
		Listener: c.Listener, ClientID: c.ID, User: c.User, Tenant: tenant.ID(c.Tenant), Groups: c.Groups,
		Method: Method(login[loginMethodAt]), Version: mqtt.Version(login[loginVersionAt]),
		Generation: binary.BigEndian.Uint16([]byte(login[loginGenerationAt:loginOmittedAt])),
		Superuser:  flags&loginIsSuperuser != 0, Forwarded: flags&loginIsForwarded != 0, HasAllTenants: flags&loginHasAllTenants != 0,
	}
	if c.Address.IsValid() {
		i.Remote = net.TCPAddrFromAddrPort(netip.AddrPortFrom(c.Address, binary.BigEndian.Uint16([]byte(login[loginPortAt:loginGenerationAt]))))
	}
	return i
}

// Author returns the same as ClientIdentity.Author, without allocating. p must not be empty.
func (p PackedIdentity) Author() string {
	end := len(p) - loginSize
	return string(p[:end-int(binary.BigEndian.Uint32([]byte(p[end+loginOmittedAt:])))])
}

// withGroups returns the author with all groups.
func (p PackedIdentity) withGroups() string { return string(p[:len(p)-loginSize]) }

// User returns the username. p must not be empty.
func (p PackedIdentity) User() string {
	r := fieldReader{rest: string(p[1:])}
	return r.field()
}

// HasAllTenants returns ClientIdentity.HasAllTenants. p must not be empty.
func (p PackedIdentity) HasAllTenants() bool {
	return p[len(p)-loginSize+loginFlagsAt]&loginHasAllTenants != 0
}

func isPackedAuthor(author string) bool {
	return author != "" && author[0] < authorBitsEnd && author[0]&authorIsPacked != 0
}

// listSpace is the capacity of the slice that callers pass to unpackAuthor. An author with up to
// this many groups and certificate names is decoded without allocating.
const listSpace = 4

// unpackAuthor decodes a packed author. The strings of the result point into it, and the lists are
// appended to space. ok is false if the author is malformed.
func unpackAuthor(author string, space []string) (c rules.Client, ok bool) {
	if !isPackedAuthor(author) {
		return c, false
	}
	r := fieldReader{rest: author[1:]}
	c.User, c.ID, c.Listener, c.Tenant = r.field(), r.field(), r.field(), r.field()
	var address [16]byte
	c.Address, _ = netip.AddrFromSlice(address[:copy(address[:], r.field())]) // none for 0 bytes
	for n := r.number(); n > 0 && !r.failed; n-- {
		space = append(space, r.field())
	}
	names := len(space)
	for r.rest != "" {
		space = append(space, r.field())
	}
	if names > 0 {
		c.Names = space[:names:names]
	}
	if len(space) > names {
		c.Groups = space[names:]
	}
	return c, !r.failed
}

// fieldReader is like wire.Decoder for a string, so that its results need no copy.
type fieldReader struct {
	rest   string
	failed bool
}

// number reads a uvarint, which must not exceed the number of bytes that follow it.
func (r *fieldReader) number() (n int) {
	for i := range min(len(r.rest), 4) {
		n |= int(r.rest[i]&0x7f) << (7 * i)
		if r.rest[i] >= 0x80 {
			continue
		}
		if n >= len(r.rest)-i {
			break
		}
		r.rest = r.rest[i+1:]
		return n
	}
	r.rest, r.failed = "", true
	return 0
}

func (r *fieldReader) field() string {
	n := r.number()
	text := r.rest[:n]
	r.rest = r.rest[n:]
	return text
}
