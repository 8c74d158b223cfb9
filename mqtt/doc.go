// Package mqtt encodes and decodes MQTT 3.1, 3.1.1 and 5.0 packets, for both servers and clients.
// It starts no goroutines, reads no clock and performs no I/O, except in [ReadPacket] and
// [ReadPacketInto], which are conveniences for blocking clients.
//
// Each packet type is a struct with two methods:
//
//	func (p *X) Decode(v Version, flags byte, body []byte) error
//	func (p *X) Append(dst []byte, v Version) []byte
//
// # Decoding
//
// Call [ParseHeader] to parse the fixed header and [Header.Check] to validate it for the
// connection's protocol version. Then call Decode on the struct for [Header.Type], passing
// [Header.Flags] and the [Header.Remaining] bytes after the fixed header. [Connect.Decode] takes
// only the body, because CONNECT itself determines the version.
//
// Decoding is strict. A packet that the specification classifies as a Malformed Packet or Protocol
// Error results in an [*Error], which carries the reason code to send in DISCONNECT or CONNACK; for
// exceptions, see "Checks left to the caller". After an error, all fields of the packet except
// [Connect.Version] are undefined.
//
// # Ownership of byte slices
//
// Decoded strings, payloads and user properties alias the body. They remain valid until the caller
// modifies the body or decodes into the same struct again; copy them to keep them longer. A struct
// can be reused for any number of packets. Decode resets it but keeps the capacity of its slices,
// so decoding PUBLISH, PUBACK, PUBREC, PUBREL and PUBCOMP does not allocate.
//
// # Encoding
//
// Append appends a complete packet, including the fixed header, to dst. It omits features that the
// version lacks, such as properties and reason codes before MQTT 5.0. It writes only the properties
// allowed in the packet type, in ascending order of identifier.
//
// Append does not validate field values. It panics if a string is longer than 65,535 bytes or the
// remaining length exceeds [MaxRemaining], so the caller must limit the size of the data it sends.
//
// # Concurrency
//
// The package has no mutable global state. A packet struct must not be used concurrently while it
// is being decoded into or modified. Append does not modify its receiver.
//
// # Checks left to the caller
//
// The codec handles one packet at a time and has no connection state. The caller must check:
//   - negotiated limits (Receive Maximum, Topic Alias Maximum, Maximum Packet Size)
//   - packet types that only the client or only the server may send
//   - the syntax of topic filters (see package topic)
//   - No Local on shared subscriptions
//   - subscription identifiers in a PUBLISH from a client
//
// # Specification references
//
// Numbers in parentheses, such as (3.3), are sections of the specification, and [MQTT-x.y.z-n] are
// its normative statements. Both refer to MQTT 5.0 unless marked 3.1.1.
package mqtt
