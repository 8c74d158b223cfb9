package sessionstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// errMalformed is returned by every decoder for invalid input.
var errMalformed = errors.New("session store: malformed record")

// Flags of a message record.
const (
	recordQoS     = 0x03
	recordRetain  = 0x04
	recordExpires = 0x08
	recordProps   = 0x10
	recordSender  = 0x20
	recordBlob    = 0x40 // the record is a blob reference; the blob number follows
	recordAuthor  = 0x80 // an author follows; valid only with recordSender

	recordCopy = recordBlob | 1 // like recordBlob, for the shard's own copy of a blob
)

// appendRecord encodes a message. The parameter sender is stored for the No Local option, which is
// checked whenever the message is matched against subscriptions. Pass m.Sender if the message has
// yet to be routed or may be delivered to new subscriptions. Otherwise pass 0. If m.Author is set,
// the sender is always stored.
func appendRecord(dst []byte, m *message.Message, sender uint64) []byte {
	if sender == 0 && m.Author != "" {
		sender = m.Sender
	}
	flags := m.QoS & recordQoS
	if m.Retain {
		flags |= recordRetain
	}
	if m.Expires != 0 {
		flags |= recordExpires
	}
	if len(m.Props) > 0 {
		flags |= recordProps
	}
	if sender != 0 {
		flags |= recordSender
	}
	if sender != 0 && m.Author != "" {
		flags |= recordAuthor
	}
	dst = append(dst, flags)
	if m.Expires != 0 {
		dst = binary.AppendUvarint(dst, uint64(m.Expires))
	}
	if sender != 0 {
		dst = binary.AppendUvarint(dst, sender)
	}
	if flags&recordAuthor != 0 {
		dst = wire.AppendBytes(dst, m.Author)
	}
	dst = wire.AppendBytes(dst, m.Topic)
	if len(m.Props) > 0 {
		dst = wire.AppendBytes(dst, m.Props)
	}
	return append(dst, m.Payload...)
}

// decodeRecord decodes a message record into m. The slices of m point into b.
func decodeRecord(b []byte, m *message.Message) error {
	r := recordDecoder{wire.Decoder{Rest: b}}
	flags := r.Byte()
	m.Stamp = 0
	if flags == stamped {
		m.Stamp = message.NodeTimestamp(r.Uvarint())
		r.Check(m.Stamp != 0)
		flags = r.Byte()
	}
	m.QoS = flags & recordQoS
	m.Retain = flags&recordRetain != 0
	m.Expires = 0
	m.Props = nil
	m.Sender = 0
	m.Author = ""
	if flags&recordExpires != 0 {
		at := r.Uvarint()
		r.Check(at != 0 && at <= math.MaxInt64)
		m.Expires = int64(at)
	}
	if flags&recordSender != 0 {
		m.Sender = r.Limited(1<<message.SenderBits - 1)
		r.Check(m.Sender != 0)
	}
	if flags&recordAuthor != 0 {
		m.Author = r.Text()
		r.Check(m.Author != "" && m.Sender != 0)
	}
	m.Topic = r.Bytes()
	if flags&recordProps != 0 {
		m.Props = r.Bytes()
		r.Check(len(m.Props) > 0)
	}
	r.Check(len(m.Topic) > 0 && m.QoS < 3 && flags&recordBlob == 0)
	if r.Bad {
		return errMalformed
	}
	m.Payload = r.Rest
	return nil
}

// versioned is a marker byte that can start a stored value. The marker is followed by the version
// of a retained message, or by the publish time of an outbox message. A message record never starts
// with this byte, because in a record it would mean QoS 3, which is invalid.
const versioned = recordQoS

// stamped is a marker like versioned. It begins the record of a retained message, and is followed
// by its publish time. It is written from feature.Keep on.
const stamped = versioned | recordExpires

// appendRetainedRecord is like appendSizedRecord, and includes the publish time.
func appendRetainedRecord(dst []byte, m *message.Message) []byte {
	return appendSized(dst, func(b []byte) []byte {
		if m.Stamp != 0 {
			b = binary.AppendUvarint(append(b, stamped), uint64(m.Stamp))
		}
		return appendRecord(b, m, m.Sender)
	})
}

// retainedWill is a marker byte like versioned. It starts a retained will in the outbox, and is
// followed by the result of appendDisconnect.
const retainedWill = versioned | recordRetain

// rankedMessage is a marker byte like versioned. It starts a retained message in the outbox, and is
// followed by OutboxRank.Version.
const rankedMessage = versioned | recordExpires

func appendDisconnect(dst []byte, d message.DisconnectWindow) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(dst, d.Earliest), d.Latest)
}

func (r *recordDecoder) disconnect() message.DisconnectWindow {
	d := message.DisconnectWindow{Earliest: r.Uvarint(), Latest: r.Uvarint()}
	r.Check(d.Latest != 0)
	return d
}

// versionHead returns the version prefix for a retained message's record. A prefix without a record
// is a tombstone. On a standalone node, the version is 0 and the prefix is empty.
func versionHead(version uint64) []byte {
	if version == 0 {
		return nil
	}
	return binary.AppendUvarint([]byte{versioned}, version)
}

// decodeRetained decodes a retained message into m and returns its version. The slices of m point
// into topic and b. For a tombstone, m has no payload.
func decodeRetained(topic, b []byte, m *message.Message) (version uint64, err error) {
	if len(b) > 0 && b[0] == versioned {
		r := recordDecoder{wire.Decoder{Rest: b[1:]}}
		version = r.Uvarint()
		if r.Bad || version == 0 {
			return 0, errMalformed
		}
		b = r.Rest
		if len(b) == 0 {
			*m = message.Message{Topic: topic, Retain: true}
			return version, nil
		}
	}
	err = decodeRecord(b, m)
	if err == nil && string(m.Topic) != string(topic) {
		err = fmt.Errorf("retained message is stored under the wrong topic: %w", errMalformed)
	}
	return version, err
}

// Flags in the first byte of an item. An item is a session's entry for one in-flight or queued
// message.
const (
	itemQoS    = 0x03
	itemRetain = 0x04
	itemShared = 0x08 // the message is stored separately, under its message number
	itemID     = 0x10 // a packet identifier follows
	itemIDs    = 0x20 // subscription identifiers follow
	itemClaim  = 0x40 // the three numbers of a session.Claim follow
)

// appendItem encodes the delivery options of a message.
func appendItem(dst []byte, o *session.SnapshotMessage) []byte {
	at := len(dst)
	dst = append(dst, o.QoS&itemQoS)
	if o.Retain {
		dst[at] |= itemRetain
	}
	if o.PacketID != 0 {
		dst[at] |= itemID
		dst = binary.BigEndian.AppendUint16(dst, o.PacketID)
	}
	switch {
	case o.More != nil && len(o.More.IDs) > 0:
		dst[at] |= itemIDs
		dst = binary.AppendUvarint(dst, uint64(len(o.More.IDs)))
		for _, id := range o.More.IDs {
			dst = binary.AppendUvarint(dst, uint64(id))
		}
	case o.ID != 0:
		dst[at] |= itemIDs
		dst = binary.AppendUvarint(append(dst, 1), uint64(o.ID))
	}
	if o.More != nil && o.More.Claim != nil {
		c := o.More.Claim
		dst[at] |= itemClaim
		dst = binary.AppendUvarint(binary.AppendUvarint(binary.AppendUvarint(dst, c.Queue), c.Offset), c.Claimant)
	}
	return dst
}

// decodeItem decodes the delivery options of an item into o and returns the remaining bytes. If
// shared is false, those bytes are the message record. If it is true, the message is stored under
// its own key.
func decodeItem(b []byte, o *session.SnapshotMessage) (rest []byte, shared bool, err error) {
	r := recordDecoder{wire.Decoder{Rest: b}}
	flags := r.Byte()
	*o = session.SnapshotMessage{QoS: flags & itemQoS, Retain: flags&itemRetain != 0}
	if flags&itemID != 0 {
		o.PacketID = r.uint16()
		r.Check(o.PacketID != 0)
	}
	var ids []uint32
	if flags&itemIDs != 0 {
		ids = r.identifiers()
	}
	var claim *session.Claim
	if flags&itemClaim != 0 {
		claim = &session.Claim{Queue: r.Uvarint(), Offset: r.Uvarint(), Claimant: r.Uvarint()}
		r.Check(claim.Claimant != 0 && o.QoS == 2)
	}
	r.Check(o.QoS == 1 || o.QoS == 2)
	r.Check(flags&^(itemQoS|itemRetain|itemShared|itemID|itemIDs|itemClaim) == 0)
	if r.Bad {
		return nil, false, errMalformed
	}
	if len(ids) == 1 {
		o.ID, ids = ids[0], nil
	}
	if ids != nil || claim != nil {
		o.More = &session.RareSubOptions{IDs: ids, Claim: claim}
	}
	return r.Rest, flags&itemShared != 0, nil
}

// identifiers reads a non-empty list of subscription identifiers.
func (r *recordDecoder) identifiers() []uint32 {
	n := r.Uvarint()
	r.Check(n > 0 && n <= uint64(len(r.Rest)))
	if r.Bad {
		return nil
	}
	ids := make([]uint32, 0, n)
	for range n {
		id := r.Uvarint()
		r.Check(id > 0 && id <= maxSubscriptionID)
		ids = append(ids, uint32(id))
	}
	return ids
}

// maxSubscriptionID is the largest subscription identifier that MQTT 5.0 allows (section
// 3.8.2.1.2).
const maxSubscriptionID = 268_435_455

// Bits of subscription options.
const (
	optQoS             = 0x03
	optNoLocal         = 0x04
	optAsPublished     = 0x08
	optHandling        = 0x30
	optHandlingShift   = 4
	optRetainedPending = 0x40 // some retained messages have not been sent to the subscription yet
)

// appendOptions encodes the options of a subscription. group is the consumer group of a queue
// subscription, or "". o.Retained is true if some retained messages have not been sent to the
// subscription yet.
func appendOptions(dst []byte, o *session.SubOptions, group string) []byte {
	b := o.QoS&optQoS | o.RetainHandling<<optHandlingShift&optHandling
	if o.NoLocal {
		b |= optNoLocal
	}
	if o.RetainAsPublished {
		b |= optAsPublished
	}
	if o.Retained {
		b |= optRetainedPending
	}
	return append(binary.AppendUvarint(append(dst, b), uint64(o.ID)), group...)
}

func decodeOptions(b []byte, o *session.SubOptions) (group string, err error) {
	r := recordDecoder{wire.Decoder{Rest: b}}
	bits := r.Byte()
	id := r.Uvarint()
	*o = session.SubOptions{
		QoS: bits & optQoS, RetainHandling: bits & optHandling >> optHandlingShift, NoLocal: bits&optNoLocal != 0,
		RetainAsPublished: bits&optAsPublished != 0, Retained: bits&optRetainedPending != 0, ID: uint32(id),
	}
	r.Check(o.QoS < 3 && o.RetainHandling < 3 && bits < 2*optRetainedPending && id <= maxSubscriptionID)
	if r.Bad {
		return "", errMalformed
	}
	return string(r.Rest), nil
}

// recordDecoder decodes stored keys and values.
type recordDecoder struct{ wire.Decoder }

// end returns errMalformed if decoding failed or unread bytes remain.
func (r *recordDecoder) end() error {
	if !r.Done() {
		return errMalformed
	}
	return nil
}

func (r *recordDecoder) uint16() uint16 {
	if b := r.Take(2); b != nil {
		return binary.BigEndian.Uint16(b)
	}
	return 0
}

func (r *recordDecoder) uint64() uint64 {
	if b := r.Take(8); b != nil {
		return binary.BigEndian.Uint64(b)
	}
	return 0
}
