package replog

import (
	"fmt"
	"iter"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/internal/store/wal"
)

// CheckSnapshot verifies a group's stored snapshot. index is the index under which the WAL stores
// the snapshot. CheckSnapshot decodes data as a snapshotEnvelope and passes the state machine's
// part to restore, which is StateMachine.Restore or an equivalent.
func CheckSnapshot(index uint64, data []byte, restore func(index uint64, data []byte) error) error {
	e, err := decodeEnvelope(data)
	if err != nil {
		return err
	}
	if e.applied != index {
		return fmt.Errorf("%w: stored at index %d, but its header has index %d", errEnvelope, index, e.applied)
	}
	return restore(machineIndex(e.applied), e.data)
}

// CheckEntries decodes entries and passes each command to apply, as replay does at startup. The
// returned error identifies the first entry that is not a valid frame or that apply rejects.
func CheckEntries(entries iter.Seq2[wal.Entry, error], apply func(index uint64, n int, data []byte) error) error {
	var cs []Command
	for e, err := range entries {
		if err != nil {
			return err
		}
		if raftpb.EntryType(e.Tag) != raftpb.EntryNormal {
			continue
		}
		cs, err = appendCommands(cs[:0], e.Data)
		for n := 0; n < len(cs) && err == nil; n++ {
			err = apply(e.Index, n, cs[n].Data)
		}
		if err != nil {
			return fmt.Errorf("entry %d: %w", e.Index, err)
		}
	}
	return nil
}
