package replicas

import (
	"encoding/binary"
	"errors"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replog"
	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// wireErrors lists the errors that keep their identity when an outcome is sent to another node. An
// error is encoded as its index in this array, so never reorder or remove entries; append new ones
// at the end.
var wireErrors = [...]error{
	nil, // any other error; only its text is sent
	replog.ErrUnknown, replog.ErrNotLeader, replog.ErrBusy, replog.ErrFull, replog.ErrTooFewInSync, replog.ErrTooLarge, replog.ErrStopped,
	partition.ErrFull, partition.ErrFilter, partition.ErrNoGroup, partition.ErrTooManyGroups, partition.ErrMalformed, partition.ErrUnknown, partition.ErrTooLarge,
	catalog.ErrExists, catalog.ErrNotFound, catalog.ErrPartitions, catalog.ErrTooMany, catalog.ErrName, catalog.ErrReplicas, catalog.ErrCommand, partition.ErrGroupInUse, catalog.ErrNoNode, catalog.ErrLastNode, catalog.ErrTooManyMade,
	catalog.ErrOutdated, catalog.ErrNodeTooOld, catalog.ErrDrained, catalog.ErrNoReplica, catalog.ErrNoPartition, catalog.ErrTooManyBacklogs, catalog.ErrDeclared, catalog.ErrStandbyName,
}

// baseWireErrors is the number of wireErrors that every supported version knows. An error with a
// higher index is sent together with its text, so that a node with an earlier version can still
// report it.
const baseWireErrors = 33

// remoteError is an error received from another node.
type remoteError struct {
	sentinel error // the matching element of wireErrors, or nil
	text     string
}

func (e *remoteError) Error() string { return e.text }
func (e *remoteError) Unwrap() error { return e.sentinel }

func appendError(b []byte, err error) []byte {
	place := 0
	for i, k := range wireErrors {
		if k != nil && errors.Is(err, k) {
			place = i
			break
		}
	}
	b = append(b, byte(place))
	text := ""
	if place == 0 || place >= baseWireErrors || err != wireErrors[place] {
		text = err.Error()
	}
	return wire.AppendBytes(b, text)
}

func (p *peerMessageDecoder) error() error {
	place, text := int(p.Byte()), p.Text()
	switch {
	case p.Bad || place >= len(wireErrors): // malformed, or an error added by a newer version
		return &remoteError{text: text}
	case text == "" || place > 0 && text == wireErrors[place].Error():
		return wireErrors[place]
	}
	return &remoteError{sentinel: wireErrors[place], text: text}
}

// Flags in the first byte of an encoded outcome.
const (
	outcomeFailed     = 1 << iota // the proposal failed; only an error follows
	outcomeEarly                  // replog.Outcome.Early is set, so there is no result
	outcomeRejected               // the state machine rejected the command; its error is included
	outcomePerMessage             // one status per message of the batch is included
)

// appendOutcome appends the encoded outcome of a proposal to b. The first byte holds flags, which
// determine the fields that follow:
//
//	flags u8
//	if outcomeFailed:     error
//	otherwise:            index uvarint, term uvarint, command uvarint, value uvarint
//	if outcomeRejected:   error
//	if outcomePerMessage: n uvarint, then n times: status u8, offset uvarint
func appendOutcome(b []byte, o *replog.Outcome) []byte {
	if o.Err != nil {
		return appendError(append(b, outcomeFailed), o.Err)
	}
	r := ResultOf(o)
	flags := byte(0)
	if o.Early {
		flags |= outcomeEarly
	}
	if r.Err != nil {
		flags |= outcomeRejected
	}
	if r.Outcomes != nil {
		flags |= outcomePerMessage
	}
	b = binary.AppendUvarint(append(b, flags), o.Index)
	b = binary.AppendUvarint(b, o.Term)
	b = binary.AppendUvarint(b, uint64(o.Command))
	b = binary.AppendUvarint(b, r.Value)
	if r.Err != nil {
		b = appendError(b, r.Err)
	}
	if r.Outcomes != nil {
		b = binary.AppendUvarint(b, uint64(len(r.Outcomes)))
		for _, one := range r.Outcomes {
			b = binary.AppendUvarint(append(b, byte(one.Status)), one.Offset)
		}
	}
	return b
}

// outcome decodes an outcome written by appendOutcome. Malformed input yields an outcome with
// replog.ErrUnknown.
func (p *peerMessageDecoder) outcome() (o replog.Outcome) {
	flags := p.Byte()
	if flags&outcomeFailed != 0 {
		o.Err = p.error()
	} else {
		o.Early = flags&outcomeEarly != 0
		o.Index, o.Term, o.Command = p.Uvarint(), p.Uvarint(), int(p.Uvarint())
		o.Result.Value = p.Uvarint()
		d := partition.CommandResult{Value: o.Result.Value}
		if flags&outcomeRejected != 0 {
			d.Err = p.error()
		}
		if flags&outcomePerMessage != 0 {
			d.Outcomes = make([]partition.AppendOutcome, min(p.Uvarint(), uint64(len(p.Rest))))
			for i := range d.Outcomes {
				d.Outcomes[i] = partition.AppendOutcome{Status: partition.AppendStatus(p.Byte()), Offset: p.Uvarint()}
			}
		}
		if d.Err != nil || d.Outcomes != nil {
			o.Result.Detail = new(d)
		}
	}
	if p.Bad {
		return replog.Outcome{Err: replog.ErrUnknown}
	}
	return o
}

// peerMessageDecoder decodes a message received from a peer.
type peerMessageDecoder struct{ wire.Decoder }
