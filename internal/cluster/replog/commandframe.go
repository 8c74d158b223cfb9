package replog

import (
	"encoding/binary"
	"errors"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/internal/platform/wire"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

// A frame is the data of one entry. It holds a batch of commands:
//
//	+---------+---------------+------+---------------+------+-----
//	| version | length uvarint | data | length uvarint | data | ...
//	| u8 = 1  |               |      |               |      |
//	+---------+---------------+------+---------------+------+-----
//
// An entry with empty data is internal to Raft and starts a leader's term. A frame without commands
// is a seal, which completes a membership change; see memberchanges.go.
const frameVersion = 1

// isSeal reports whether an entry's data is the seal that completes a membership change.
func isSeal(data []byte) bool { return len(data) == 1 && data[0] == frameVersion }

// hasCommands reports whether an entry's data contains commands for the state machine.
func hasCommands(data []byte) bool { return len(data) > 0 && !isSeal(data) }

var errFrame = errors.New("replog: entry is not a valid command frame")

// frameHeader is the maximum overhead of one command in a frame, in bytes, including the version
// byte.
const frameHeader = 1 + binary.MaxVarintLen32

// appendCommand adds a command to a frame, which may be empty.
func appendCommand(frame, data []byte) []byte {
	if len(frame) == 0 {
		frame = append(frame, frameVersion)
	}
	return wire.AppendBytes(frame, data)
}

// RedactCommands returns a wal.Redactor that calls redact for each command of an entry. redact may
// overwrite the command, and reports whether it did.
func RedactCommands(redact func(command []byte) bool) wal.Redactor {
	return func(tag byte, data []byte) (changed bool) {
		if raftpb.EntryType(tag) != raftpb.EntryNormal {
			return false
		}
		commands, _ := appendCommands(nil, data) // an invalid frame stops the replica elsewhere
		for _, c := range commands {
			changed = redact(c.Data) || changed
		}
		return changed
	}
}

// appendCommands decodes the commands in frame and appends them to cs. Their Data aliases frame.
func appendCommands(cs []Command, frame []byte) ([]Command, error) {
	if len(frame) == 0 {
		return cs, nil
	}
	if frame[0] != frameVersion {
		return cs, errFrame
	}
	for rest := frame[1:]; len(rest) > 0; {
		size, n := binary.Uvarint(rest)
		if n <= 0 || size > uint64(len(rest)-n) {
			return cs, errFrame
		}
		end := n + int(size)
		cs = append(cs, Command{Data: rest[n:end:end]})
		rest = rest[end:]
	}
	return cs, nil
}
