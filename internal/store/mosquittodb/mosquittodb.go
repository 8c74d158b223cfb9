// Package mosquittodb reads mosquitto.db, the persistence file of Mosquitto 2 (format version 6).
//
// The file has a header and a sequence of chunks, each with a 32-bit type and length. The chunks
// hold, in this order: the configuration, all stored messages, each session followed by references
// to its messages, the subscriptions, and references to the retained messages. A chunk begins with
// a C struct, including its padding. Its 16-bit and 32-bit fields are big-endian, and its 64-bit
// fields have the byte order of the host. Only little-endian hosts that align 64-bit fields to 8
// bytes are supported, such as amd64 and ARM.
//
// The file has no checksum and no end mark. Parse therefore checks every length, value and
// reference, but cannot detect a changed payload. A file that is cut between two chunks is well
// formed; see Database.Orphans and Database.Truncation.
package mosquittodb

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
)

// Database is the content of a file.
type Database struct {
	// AtShutdown is true if Mosquitto wrote the file while it stopped, and false for an autosave.
	AtShutdown bool
	Sessions   []*StoredSession
	Retained   []*StoredMessage
	// Orphans holds the messages that were published as retained, but that nothing refers to and
	// that no other message in the file has replaced or deleted. A file that is cut before the end
	// of its retained messages has these. An intact file has one if a session that Mosquitto does
	// not save held the message, and the file lacks the deletion.
	Orphans []*StoredMessage
	// Truncation describes a sign that the file is cut before the end of its subscriptions, or is
	// empty. It is not proof, because Mosquitto omits some sessions and subscriptions.
	Truncation string
}

// StoredMessage is a message that sessions or a retained topic refer to. Its topic and properties
// are not validated.
type StoredMessage struct {
	Topic, Payload []byte
	Properties     []byte // MQTT 5.0 encoding, without the length
	Expires        int64  // Unix seconds; 0 means never
	QoS            byte
	Retain         bool
	ClientID, User string // of the publisher

	id     uint64 // higher for later messages
	isUsed bool
}

// StoredSession is a persistent session. The file has neither its protocol version nor its will.
type StoredSession struct {
	ClientID string
	User     string // the name in the last CONNECT
	// MayBeAnonymous is true if User may have been copied from an earlier session; see readUser.
	MayBeAnonymous bool
	Expiry         uint32 // interval in seconds; all bits are set for never
	Expires        int64  // Unix seconds; 0 if the interval had not started
	Port           uint16 // of the listener that the client used last, or 0
	// Filters lacks shared subscriptions, which Mosquitto does not save.
	Filters []Filter
	// Outbound holds the messages for the client, in order.
	Outbound []SessionMessage
	// Inbound holds the client's QoS 2 messages that await PUBREL. Mosquitto has not routed them.
	Inbound []SessionMessage
}

// Filter is a subscription.
type Filter struct {
	Filter                     string
	ID                         uint32 // Subscription Identifier, or 0
	QoS                        byte
	NoLocal, RetainAsPublished bool
}

// SessionMessage is a message in a session.
type SessionMessage struct {
	Message        *StoredMessage
	SubscriptionID uint32 // 0 for none
	PacketID       uint16
	QoS            byte
	Retain         bool
	Stage          Stage
}

// Stage is the progress of an outbound SessionMessage.
type Stage uint8

// The stages of a delivery.
const (
	Queued   Stage = iota
	Sent           // PUBLISH may have been sent
	Released       // QoS 2: PUBREC was received
)

const (
	magic      = "\x00\xb5\x00mosquitto db"
	headerSize = len(magic) + 8 // the magic, an unused checksum and the version
	version    = 6
)

// The chunk types.
const (
	chunkConfig = 1 + iota
	chunkMessage
	chunkDelivery
	chunkRetained
	chunkFilter
	chunkSession
)

// fixedSizes holds the size in bytes of the struct that begins each type of chunk.
var fixedSizes = map[uint32]int{chunkConfig: 16, chunkMessage: 32, chunkDelivery: 16, chunkRetained: 8, chunkFilter: 12, chunkSession: 24}

// maxTime is the latest plausible deadline in Unix seconds: the largest interval, begun in 2106.
const maxTime = 1 << 33

var (
	be, host = binary.BigEndian, binary.LittleEndian

	errLength = errors.New("the lengths of its fields do not match its size")
	errValue  = errors.New("it has an invalid value")
	errTime   = errors.New("it has an invalid time, or was written on a big-endian machine")
)

// Parse decodes a whole file. The result refers to data, and its other memory is proportional to
// the size of data. An error gives the offset of the damage.
func Parse(data []byte) (*Database, error) {
	if bytes.HasPrefix(data, []byte("SQLite format 3\x00")) {
		return nil, errors.New("the file of Mosquitto's SQLite plugin cannot be imported; copy the retained messages with an MQTT bridge (docs/get-started/migration.md)")
	}
	if len(data) < headerSize || !bytes.HasPrefix(data, []byte(magic)) {
		return nil, errors.New("the file is not a Mosquitto database; use the file that persistence_file names, by default mosquitto.db")
	}
	if v := be.Uint32(data[headerSize-4:]); v < version {
		return nil, fmt.Errorf("the file has format version %d, from Mosquitto 1; to convert it, start and stop Mosquitto 2 with a copy of the file", v)
	} else if v > version {
		return nil, fmt.Errorf("the file has the unknown format version %d; only version %d is supported", v, version)
	}
	p := parser{messages: map[uint64]*StoredMessage{}, sessions: map[string]*StoredSession{}, retained: map[string]bool{}}
	for at := headerSize; at < len(data) || at == headerSize; {
		size, err := p.readChunk(data[at:], at == headerSize)
		if err != nil {
			return nil, fmt.Errorf("the file is damaged or unsupported: the chunk at byte %d cannot be read: %w; stop Mosquitto, and copy the file again", at, err)
		}
		at += size
	}
	p.db.Orphans, p.db.Truncation = p.findOrphans(), p.describeTruncation()
	return &p.db, nil
}

func (p *parser) findOrphans() (orphans []*StoredMessage) {
	deletions := map[string]uint64{} // ID of the last one, by topic
	for _, m := range p.order {
		if m.Retain && len(m.Payload) == 0 {
			deletions[string(m.Topic)] = max(m.id, deletions[string(m.Topic)])
		}
	}
	for _, m := range p.order {
		isCurrent := m.Retain && len(m.Payload) > 0 && m.id > deletions[string(m.Topic)]
		if isCurrent && !m.isUsed && !p.retained[string(m.Topic)] {
			orphans = append(orphans, m)
		}
	}
	return orphans
}

// describeTruncation returns the value of Database.Truncation.
func (p *parser) describeTruncation() string {
	if len(p.db.Retained) > 0 { // these follow all sessions and subscriptions
		return ""
	}
	hasFilters := slices.ContainsFunc(p.db.Sessions, func(s *StoredSession) bool { return len(s.Filters) > 0 })
	if len(p.db.Sessions) > 0 && !hasFilters {
		return "it has sessions, but no subscriptions"
	}
	for _, s := range p.db.Sessions {
		if len(s.Outbound) > 0 && len(s.Filters) == 0 {
			return fmt.Sprintf("the session %.200q has queued messages, but no subscription", s.ClientID)
		}
	}
	isQueued := func(m *StoredMessage) bool { return !m.Retain && !bytes.HasPrefix(m.Topic, []byte("$SYS")) }
	if len(p.db.Sessions) == 0 && slices.ContainsFunc(p.order, isQueued) {
		return "it has queued messages, but no sessions"
	}
	return ""
}

type parser struct {
	db         Database
	messages   map[uint64]*StoredMessage
	order      []*StoredMessage
	sessions   map[string]*StoredSession
	retained   map[string]bool // by topic
	copiedUser string          // the name that the previous session has repeated, or ""
}

// readChunk reads the chunk at the start of b, and returns its size.
func (p *parser) readChunk(b []byte, isFirst bool) (size int, err error) {
	if len(b) < 8 || uint64(be.Uint32(b[4:])) > uint64(len(b)-8) {
		return 0, errors.New("the file is truncated")
	}
	kind, body := be.Uint32(b), b[8:8+int(be.Uint32(b[4:]))]
	fixed, known := fixedSizes[kind]
	switch {
	case !known || isFirst != (kind == chunkConfig):
		return 0, fmt.Errorf("its type %d is unexpected", kind)
	case len(body) < fixed:
		return 0, errLength
	}
	head, rest := body[:fixed], &fields{rest: body[fixed:]}
	switch kind {
	case chunkConfig:
		p.db.AtShutdown = head[8] != 0
		if head[9] != 8 { // the size of a message's ID
			err = errValue
		}
	case chunkMessage:
		err = p.readMessage(head, rest)
	case chunkDelivery:
		err = p.readDelivery(head, rest)
	case chunkRetained:
		err = p.readRetained(head)
	case chunkFilter:
		err = p.readFilter(head, rest)
	case chunkSession:
		err = p.readSession(head, rest)
	}
	if rest.bad || err == nil && len(rest.rest) > 0 {
		err = errLength
	}
	return 8 + len(body), err
}

// fields reads the variable part of a chunk.
type fields struct {
	rest []byte
	bad  bool // a field exceeds the chunk
}

func (f *fields) take(n uint64) (b []byte) {
	if n > uint64(len(f.rest)) {
		f.bad = true
		return nil
	}
	b, f.rest = f.rest[:n:n], f.rest[n:]
	return b
}

// text reads a field whose 16-bit length is at the start of the given bytes.
func (f *fields) text(length []byte) []byte { return f.take(uint64(be.Uint16(length))) }

// properties reads the optional MQTT properties that end a chunk.
func (f *fields) properties() []byte {
	if len(f.rest) == 0 {
		return nil
	}
	length, n := binary.Uvarint(f.rest)
	f.bad = f.bad || n <= 0
	f.take(uint64(max(n, 0)))
	return f.take(length)
}

func (p *parser) readMessage(head []byte, f *fields) error {
	id, expires := host.Uint64(head), host.Uint64(head[8:])
	m := &StoredMessage{id: id, Expires: int64(expires), QoS: head[30], Retain: head[31] != 0}
	m.ClientID, m.User, m.Topic = string(f.text(head[22:])), string(f.text(head[24:])), f.text(head[26:])
	m.Payload, m.Properties = f.take(uint64(be.Uint32(head[16:]))), f.properties()
	switch {
	case expires > maxTime:
		return errTime
	case m.QoS > 2 || head[31] > 1 || p.messages[id] != nil:
		return errValue
	}
	p.messages[id], p.order = m, append(p.order, m)
	return nil
}

// use returns the message whose ID is at the start of b.
func (p *parser) use(b []byte) (*StoredMessage, error) {
	m := p.messages[host.Uint64(b)]
	if m == nil {
		return nil, errors.New("it refers to a message that is not in the file")
	}
	m.isUsed = true
	return m, nil
}

func (p *parser) readRetained(head []byte) error {
	m, err := p.use(head)
	if err != nil {
		return err
	}
	if p.retained[string(m.Topic)] {
		return errors.New("its topic has another retained message")
	}
	p.retained[string(m.Topic)], p.db.Retained = true, append(p.db.Retained, m)
	return nil
}

func (p *parser) readSession(head []byte, f *fields) error {
	expires := host.Uint64(head)
	s := &StoredSession{Expires: int64(expires), Expiry: be.Uint32(head[8:]), ClientID: string(f.text(head[14:]))}
	s.Port = be.Uint16(head[16:])
	p.readUser(s, f.text(head[18:]))
	switch {
	case expires > maxTime:
		return errTime
	case s.ClientID == "" || p.sessions[s.ClientID] != nil:
		return errValue
	}
	p.sessions[s.ClientID], p.db.Sessions = s, append(p.db.Sessions, s)
	return nil
}

// readUser sets the username of a session. For a client without one, Mosquitto 2.0.11 repeats the
// last name that it has written. In a run of such clients, the first, third and so on have a wrong
// length, and so a null character after the name. The others look like sessions of that user.
func (p *parser) readUser(s *StoredSession, field []byte) {
	name, _, isCopied := bytes.Cut(field, []byte{0})
	if isCopied {
		p.copiedUser = string(name)
		return
	}
	s.User = string(name)
	s.MayBeAnonymous, p.copiedUser = s.User != "" && s.User == p.copiedUser, ""
}

func (p *parser) readFilter(head []byte, f *fields) error {
	s := p.sessions[string(f.text(head[4:]))]
	filter := Filter{Filter: string(f.text(head[6:])), ID: be.Uint32(head), QoS: head[8], NoLocal: head[9]&4 != 0, RetainAsPublished: head[9]&8 != 0}
	if filter.QoS > 2 || filter.ID > maxSubscriptionID {
		return errValue
	}
	if s != nil { // Mosquitto can save the subscriptions of a session that ends with its connection
		s.Filters = append(s.Filters, filter)
	}
	return nil
}

const (
	maxSubscriptionID      = 1<<28 - 1
	subscriptionIDProperty = 0x0B
)

// The values of a delivery's state that are not Sent, and its direction.
const (
	stateResendPubrel, stateAwaitPubcomp, stateQueued = 6, 9, 11
	directionIn, directionOut                         = 0, 1
)

func (p *parser) readDelivery(head []byte, f *fields) (err error) {
	s, state, direction := p.sessions[string(f.text(head[10:]))], head[13], head[15]
	d := SessionMessage{PacketID: be.Uint16(head[8:]), QoS: head[12], Retain: head[14]>>4 != 0, Stage: Sent}
	if props := f.properties(); len(props) > 0 {
		id, n := binary.Uvarint(props[1:])
		d.SubscriptionID = uint32(id)
		if props[0] != subscriptionIDProperty || n != len(props)-1 || id > maxSubscriptionID {
			return errValue
		}
	}
	switch state {
	case stateQueued:
		d.Stage = Queued
	case stateResendPubrel, stateAwaitPubcomp:
		d.Stage = Released
	}
	d.Message, err = p.use(head)
	switch {
	case err != nil:
		return err
	case s == nil:
		return errors.New("it refers to a session that is not in the file")
	case d.QoS > 2 || state > stateQueued || direction > directionOut || d.QoS != 2 && (d.Stage == Released || direction == directionIn) || d.QoS == 2 && d.PacketID == 0:
		return errValue
	case direction == directionIn:
		s.Inbound = append(s.Inbound, d)
	default:
		s.Outbound = append(s.Outbound, d)
	}
	return nil
}
