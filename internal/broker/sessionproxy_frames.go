package broker

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
)

// Proxy frames are control messages between a proxying node and a session's owner. They are used
// only for a tracked connection, one whose state the proxy records so that it can reattach the
// connection to a new owner (see connectionTracker). The frames are sent on the connection's
// stream, in between the MQTT packets.
//
// The first byte is the kind of frame. It cannot be mistaken for the start of an MQTT packet,
// because it would have the reserved packet type 0. Numbers are little-endian.
const (
	// proxyAttached is sent by the owner after the CONNACK, or to accept a reattachment. The body
	// holds an encoded attachment (see attachmentSize), followed by the number of the last restored
	// message as a u64.
	proxyAttached = 1
	// proxyDescription describes the QoS 1 PUBLISH that follows it. The body holds the message's
	// number as a u64 and its checksum as a u32.
	proxyDescription = 2
	// proxyPause tells the proxy to stop forwarding input. The proxy sends the same frame back once
	// it has stopped.
	proxyPause   = 3
	proxyMoved   = 4 // the owner no longer serves the session
	proxyRefused = 5 // the connection cannot be reattached
	// proxyBuffering tells the proxy that the owner is about to acknowledge a message that it may
	// still have to send to another node. proxyFlushed reports that the owner has no such messages
	// left.
	proxyBuffering = 6
	proxyFlushed   = 7
	// proxyAccessVersion precedes the denial of an operation. The body holds the version of the
	// users and ACL rules as a u64; see accessVersions.
	proxyAccessVersion = 8
)

// proxyFrameSizes holds the total size in bytes of each kind of proxy frame.
var proxyFrameSizes = [...]int{
	proxyAttached: 1 + attachmentSize + 8, proxyDescription: 13, proxyPause: 1, proxyMoved: 1, proxyRefused: 1, proxyBuffering: 1, proxyFlushed: 1,
	proxyAccessVersion: 9,
}

// attachmentSize is the size of an encoded attachment: token u64 | term u64 | limits u32.
const attachmentSize = 20

func appendAttachment(b []byte, a attachment) []byte {
	b = binary.LittleEndian.AppendUint64(binary.LittleEndian.AppendUint64(b, a.token), a.term)
	return binary.LittleEndian.AppendUint32(b, a.limits)
}

func decodeAttachment(b []byte) attachment {
	return attachment{binary.LittleEndian.Uint64(b), binary.LittleEndian.Uint64(b[8:]), binary.LittleEndian.Uint32(b[16:])}
}

func sendAttached(t *netpoll.Turn, to *netpoll.Conn, a attachment, restored uint64) {
	b := appendAttachment(append(t.Begin(proxyFrameSizes[proxyAttached]), proxyAttached), a)
	to.Send(t, t.End(binary.LittleEndian.AppendUint64(b, restored)))
}

func decodeAttached(frame []byte) (a attachment, restored uint64) {
	return decodeAttachment(frame[1:]), binary.LittleEndian.Uint64(frame[1+attachmentSize:])
}

func sendDescription(t *netpoll.Turn, to *netpoll.Conn, d session.ObservedDelivery) {
	b := binary.LittleEndian.AppendUint64(append(t.Begin(proxyFrameSizes[proxyDescription]), proxyDescription), d.Number)
	to.Send(t, t.End(binary.LittleEndian.AppendUint32(b, d.Checksum)))
}

func decodeDescription(frame []byte) session.ObservedDelivery {
	return session.ObservedDelivery{Number: binary.LittleEndian.Uint64(frame[1:]), Checksum: binary.LittleEndian.Uint32(frame[9:])}
}

// sendBytes sends a copy of b.
func sendBytes(t *netpoll.Turn, to *netpoll.Conn, b []byte) {
	to.Send(t, t.End(append(t.Begin(len(b)), b...)))
}
