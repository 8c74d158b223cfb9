package proxy

import (
	"encoding/binary"
	"errors"
	"math"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/mqtt"
)

// Header is the first message on a proxy stream. It carries a CONNECT that the
// proxying node has authenticated.
type Header struct {
	Peer          []byte           // client identity, encoded by broker.IdentityCodec
	Assigned      string           // client identifier assigned by the proxying node, if any
	Step          session.AuthStep // last step of enhanced authentication, if any
	HasWill       bool             // false if there is no will or the proxying node discarded it
	Tracks        bool             // whether the proxying node expects proxy frames
	Discards      bool             // whether the owner should only discard the stored session
	IsNewSession  bool             // see Connect.MarkNewSession
	AccessVersion uint64           // version of users and ACL rules that the owner must have
	Refusal       *mqtt.Error      // why the proxy refuses a reattaching client, or nil
	Reattach      *ReattachRequest // nil for a new connection
	Connect       []byte           // the CONNECT packet without its fixed header
}

// Flags of an encoded Header.
const (
	helloHasWill = 1 << iota
	helloStepDone
	helloTracks
	helloReattach
	helloDiscards
	helloRefusal
	helloNewSession
)

var errHello = errors.New("malformed forwarded CONNECT header")

// Encode returns the header in the following format. The strings have a uvarint length prefix.
//
//	flags u8 | Peer | Assigned | Step.Method | Step.Data | AccessVersion uvarint |
//	optional Refusal | optional Reattach | Connect
func (h *Header) Encode() []byte {
	b := make([]byte, 1, 16+len(h.Peer)+len(h.Assigned)+len(h.Step.Method)+len(h.Step.Data)+len(h.Connect))
	if h.HasWill {
		b[0] |= helloHasWill
	}
	if h.Step.Done {
		b[0] |= helloStepDone
	}
	b = wire.AppendBytes(wire.AppendBytes(b, h.Peer), h.Assigned)
	b = wire.AppendBytes(wire.AppendBytes(b, h.Step.Method), h.Step.Data)
	b = binary.AppendUvarint(b, h.AccessVersion)
	if h.Refusal != nil {
		b[0] |= helloRefusal
		b = AppendRefusal(b, h.Refusal)
	}
	if h.Tracks {
		b[0] |= helloTracks
	}
	if h.IsNewSession {
		b[0] |= helloNewSession
	}
	if h.Discards {
		b[0] |= helloDiscards
	}
	if h.Reattach != nil {
		b[0] |= helloReattach
		b = appendReattachRequest(b, h.Reattach)
	}
	return append(b, h.Connect...)
}

// Decode parses the result of Encode. The Peer field aliases b.
func (h *Header) Decode(b []byte) error {
	if len(b) == 0 {
		return errHello
	}
	h.HasWill, h.Step.Done = b[0]&helloHasWill != 0, b[0]&helloStepDone != 0
	h.Tracks, h.Discards = b[0]&helloTracks != 0, b[0]&helloDiscards != 0
	h.IsNewSession = b[0]&helloNewSession != 0
	r := wire.Decoder{Rest: b[1:]}
	h.Peer, h.Assigned, h.Step.Method, h.Step.Data = r.Bytes(), r.Text(), r.Text(), append([]byte(nil), r.Bytes()...)
	h.AccessVersion = r.Uvarint()
	if b[0]&helloRefusal != 0 {
		h.Refusal = DecodeRefusal(&r)
	}
	if b[0]&helloReattach != 0 {
		h.Reattach = decodeReattachRequest(&r)
	}
	h.Connect = append([]byte(nil), r.Rest...)
	if r.Bad {
		return errHello
	}
	return nil
}

// AppendRefusal appends the one-byte reason code and the length-prefixed reason of an error.
func AppendRefusal(b []byte, refusal *mqtt.Error) []byte {
	return wire.AppendBytes(append(b, byte(refusal.Code)), refusal.Reason)
}

// DecodeRefusal reads the result of AppendRefusal.
func DecodeRefusal(r *wire.Decoder) *mqtt.Error {
	return &mqtt.Error{Code: mqtt.ReasonCode(r.Byte()), Reason: r.Text()}
}

// appendReattachRequest appends a request in the following format. The numbers are uvarints, except
// for the one-byte stage.
//
//	attachment | connection number
//	number of deliveries | for each: stage | message number | checksum
//	number of topic aliases | for each: length-prefixed topic
func appendReattachRequest(b []byte, r *ReattachRequest) []byte {
	b = binary.AppendUvarint(appendAttachment(b, r.Attachment), r.ConnectionNumber)
	b = binary.AppendUvarint(b, uint64(len(r.State.Deliveries)))
	for _, d := range r.State.Deliveries {
		b = binary.AppendUvarint(binary.AppendUvarint(append(b, byte(d.Stage)), d.Number), uint64(d.Checksum))
	}
	b = binary.AppendUvarint(b, uint64(len(r.State.Aliases)))
	for _, topic := range r.State.Aliases {
		b = wire.AppendBytes(b, topic)
	}
	return b
}

// decodeReattachRequest reads the result of appendReattachRequest. It sets r.Bad on an error.
func decodeReattachRequest(r *wire.Decoder) *ReattachRequest {
	head, number, state := r.Take(attachmentSize), r.Uvarint(), new(session.ConnectionState)
	for n := r.Limited(math.MaxUint16); n > 0 && !r.Bad; n-- {
		stage := session.DeliveryStage(r.Limited(uint64(session.Completed)))
		state.Deliveries = append(state.Deliveries, session.ObservedDelivery{Stage: stage, Number: r.Uvarint(), Checksum: uint32(r.Limited(math.MaxUint32))})
	}
	for n := r.Limited(math.MaxUint16); n > 0 && !r.Bad; n-- {
		state.Aliases = append(state.Aliases, append([]byte(nil), r.Bytes()...))
	}
	if r.Bad {
		return nil
	}
	a := decodeAttachment(head)
	r.Check(a.Token != 0)
	return &ReattachRequest{a, state, number}
}
