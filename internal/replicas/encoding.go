package replicas

import (
	"encoding/binary"
	"errors"

	"github.com/millrace-mq/millrace/internal/catalog"
	"github.com/millrace-mq/millrace/internal/partition"
	"github.com/millrace-mq/millrace/internal/replog"
	"github.com/millrace-mq/millrace/internal/wire"
)

// known are the errors that mean something to whoever proposed. Between nodes they go by their
// places, which therefore stay: new ones come last.
var known = [...]error{
	nil, // another one, of which the text is left
	replog.ErrUnknown, replog.ErrNotLeader, replog.ErrBusy, replog.ErrFull, replog.ErrTooFewInSync, replog.ErrTooLarge, replog.ErrStopped,
	partition.ErrFull, partition.ErrFilter, partition.ErrNoGroup, partition.ErrTooManyGroups, partition.ErrMalformed, partition.ErrUnknown, partition.ErrTooLarge,
	catalog.ErrExists, catalog.ErrNotFound, catalog.ErrPartitions, catalog.ErrTooMany, catalog.ErrName, catalog.ErrReplicas, catalog.ErrCommand, partition.ErrGroupInUse, catalog.ErrNoNode, catalog.ErrLastNode, catalog.ErrTooManyMade,
	catalog.ErrOutdated,
}

// remoteError is an error from another node.
type remoteError struct {
	is   error // nil: none that is known
	text string
}

func (e *remoteError) Error() string { return e.text }
func (e *remoteError) Unwrap() error { return e.is }

func appendError(b []byte, err error) []byte {
	place := 0
	for i, k := range known {
		if k != nil && errors.Is(err, k) {
			place = i
			break
		}
	}
	b = append(b, byte(place))
	text := ""
	if place == 0 || err != known[place] {
		text = err.Error()
	}
	return wire.AppendBytes(b, text)
}

func (r *peerMessageDecoder) error() error {
	place, text := int(r.Byte()), r.Text()
	switch {
	case r.Bad || place >= len(known): // a newer version has it
		return &remoteError{text: text}
	case text == "":
		return known[place]
	}
	return &remoteError{is: known[place], text: text}
}

// What an outcome has beside its position.
const (
	outcomeFailed  = 1 << iota // an error, and nothing else
	outcomeEarly               // there is no result
	outcomeRefused             // the machine gave an error
	outcomeEach                // and one outcome for each message
)

// appendOutcome encodes what became of a proposal:
//
//	flags u8 | error, or: index uvarint | term uvarint | command uvarint | value uvarint
//	| error if refused | if each: n uvarint, n times: status u8, offset uvarint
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
		flags |= outcomeRefused
	}
	if r.Outcomes != nil {
		flags |= outcomeEach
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

// outcome decodes one. What is malformed says that nobody knows.
func (r *peerMessageDecoder) outcome() (o replog.Outcome) {
	flags := r.Byte()
	if flags&outcomeFailed != 0 {
		o.Err = r.error()
	} else {
		o.Early = flags&outcomeEarly != 0
		o.Index, o.Term, o.Command = r.Uvarint(), r.Uvarint(), int(r.Uvarint())
		o.Result.Value = r.Uvarint()
		d := partition.CommandResult{Value: o.Result.Value}
		if flags&outcomeRefused != 0 {
			d.Err = r.error()
		}
		if flags&outcomeEach != 0 {
			d.Outcomes = make([]partition.AppendOutcome, min(r.Uvarint(), uint64(len(r.Rest))))
			for i := range d.Outcomes {
				d.Outcomes[i] = partition.AppendOutcome{Status: partition.AppendStatus(r.Byte()), Offset: r.Uvarint()}
			}
		}
		if d.Err != nil || d.Outcomes != nil {
			o.Result.Detail = new(d)
		}
	}
	if r.Bad {
		return replog.Outcome{Err: replog.ErrUnknown}
	}
	return o
}

// peerMessageDecoder takes a message apart.
type peerMessageDecoder struct{ wire.Decoder }
