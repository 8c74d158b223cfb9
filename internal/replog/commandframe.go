package replog

import (
	"encoding/binary"
	"errors"

	"github.com/millrace-mq/millrace/internal/wire"
)

// A frame is the data of an entry: the commands of one batch.
//
//	+---------+---------------+------+---------------+------+-----
//	| version | length uvarint | data | length uvarint | data | ...
//	| u8 = 1  |               |      |               |      |
//	+---------+---------------+------+---------------+------+-----
//
// Empty data belongs to raft itself: the first entry of a leader. A frame without
// commands is the seal of a change of members; see memberchanges.go.
const frameVersion = 1

// isSeal tells whether an entry's data is the seal of a change.
func isSeal(data []byte) bool { return len(data) == 1 && data[0] == frameVersion }

// hasCommands tells whether an entry's data is for the machine.
func hasCommands(data []byte) bool { return len(data) > 0 && !isSeal(data) }

var errFrame = errors.New("replog: entry is no frame of commands")

// frameHeader is the most that a command adds to a frame, version included.
const frameHeader = 1 + binary.MaxVarintLen32

// appendCommand adds a command to a frame, which may be empty.
func appendCommand(frame, data []byte) []byte {
	if len(frame) == 0 {
		frame = append(frame, frameVersion)
	}
	return wire.AppendBytes(frame, data)
}

// appendCommands adds the commands of a frame to cs. Their data lies in frame.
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
