package proxy

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// Proxy frames are control messages between a proxying node and a session's owner. They are used
// only for a tracked connection, one whose state the proxy records so that it can reattach the
// connection to a new owner (see Tracker). The frames are sent on the connection's
// stream, in between the MQTT packets.
//
// The first byte is the kind of frame. It cannot be mistaken for the start of an MQTT packet,
// because it would have the reserved packet type 0. Numbers are little-endian.
const (
	// FrameAttached is sent by the owner after the CONNACK, or to accept a reattachment. The body
	// holds an encoded attachment (see attachmentSize), the number of the last restored
	// message and the connection number as u64, and Attached.NeedsOwner as a u8.
	FrameAttached = 1
	// FrameDescription describes the QoS 1 PUBLISH that follows it. The body holds the message's
	// number as a u64 and its checksum as a u32.
	FrameDescription = 2
	// FramePause tells the proxy to stop forwarding input. The proxy sends the same frame back once
	// it has stopped.
	FramePause   = 3
	FrameMoved   = 4 // the owner no longer serves the session
	FrameRefused = 5 // the connection cannot be reattached
	// FrameBuffering tells the proxy that the owner is about to acknowledge a message that it may
	// still have to send to another node. FrameFlushed reports that the owner has no such messages
	// left.
	FrameBuffering = 6
	FrameFlushed   = 7
	// FrameAccessVersion precedes the denial of an operation. The body holds the version of the
	// users and ACL rules as a u64.
	FrameAccessVersion = 8
	// FrameClosing precedes a close by the owner. The body holds the
	// session.DisconnectCause as a u8.
	FrameClosing = 9
)

// FrameSizes holds the total size in bytes of each kind of proxy frame.
var FrameSizes = [...]int{
	FrameAttached: 1 + attachmentSize + 17, FrameDescription: 13, FramePause: 1, FrameMoved: 1, FrameRefused: 1, FrameBuffering: 1, FrameFlushed: 1,
	FrameAccessVersion: 9, FrameClosing: 2,
}

// attachmentSize is the size of an encoded attachment: token u64 | term u64 | limits u32.
const attachmentSize = 20

func appendAttachment(b []byte, a Attachment) []byte {
	b = binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(b, a.Token), a.Term)
	return binary.LittleEndian.AppendUint32(b, a.Limits)
}

func decodeAttachment(b []byte) Attachment {
	return Attachment{binary.LittleEndian.Uint64(b), binary.LittleEndian.Uint64(b[8:]), binary.LittleEndian.Uint32(b[16:])}
}

// Attached is the content of a FrameAttached.
type Attached struct {
	Attachment
	Restored         uint64 // see Tracker.ForgetNumbersAbove
	ConnectionNumber uint64
	NeedsOwner       bool // see Tracker.ViaOwner
}

// AppendAttached appends a FrameAttached.
func AppendAttached(b []byte, a Attached) []byte {
	b = binary.LittleEndian.AppendUint64(appendAttachment(append(b, FrameAttached), a.Attachment), a.Restored)
	return appendFlag(binary.LittleEndian.AppendUint64(b, a.ConnectionNumber), a.NeedsOwner)
}

// DecodeAttached decodes a complete FrameAttached.
func DecodeAttached(frame []byte) Attached {
	rest := frame[1+attachmentSize:]
	return Attached{decodeAttachment(frame[1:]), binary.LittleEndian.Uint64(rest), binary.LittleEndian.Uint64(rest[8:]), rest[16] != 0}
}

func appendFlag(b []byte, isSet bool) []byte {
	if isSet {
		return append(b, 1)
	}
	return append(b, 0)
}

// AppendDescription appends a FrameDescription.
func AppendDescription(b []byte, d session.ObservedDelivery) []byte {
	return binary.LittleEndian.AppendUint32(binary.LittleEndian.AppendUint64(append(b, FrameDescription), d.Number), d.Checksum)
}

// DecodeDescription decodes a complete FrameDescription.
func DecodeDescription(frame []byte) session.ObservedDelivery {
	return session.ObservedDelivery{Number: binary.LittleEndian.Uint64(frame[1:]), Checksum: binary.LittleEndian.Uint32(frame[9:])}
}
