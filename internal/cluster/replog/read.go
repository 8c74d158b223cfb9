package replog

import (
	"go.etcd.io/raft/v3/raftpb"

	"github.com/millrace-mq/millrace/internal/store/wal"
)

// Reader holds reusable buffers for Group.Read. It is not safe for concurrent use.
type Reader struct {
	log      wal.Reader
	entries  []Entry
	commands []Command
}

// Read returns applied entries in the range [lo, hi). It reads about maxBytes, and at least one
// entry. Raft's internal entries are omitted, so the result can be empty even if more entries
// follow. next is the index at which to continue, and equals hi at the end of the range. The
// commands alias r and are valid until its next use.
//
// Read may be called from any goroutine, on any replica. It returns wal.ErrCompacted for entries
// discarded below StateMachine.Floor, and a wal.CorruptError for damaged data.
func (g *Group) Read(r *Reader, lo, hi uint64, maxBytes int) (es []Entry, next uint64, err error) {
	hi = min(hi, g.applied.Load()+1)
	if lo >= hi {
		return nil, hi, nil
	}
	raw, err := g.host.opt.Log.Read(&r.log, g.id, lo, hi, maxBytes)
	if err != nil {
		return nil, lo, err
	}
	r.entries, r.commands = r.entries[:0], r.commands[:0]
	for i := range raw {
		e := &raw[i]
		if raftpb.EntryType(e.Tag) != raftpb.EntryNormal || !hasCommands(e.Data) {
			continue
		}
		from := len(r.commands)
		if r.commands, err = appendCommands(r.commands, e.Data); err != nil {
			return nil, lo, err
		}
		r.entries = append(r.entries, Entry{Index: e.Index, Term: e.Term, Commands: r.commands[from:]})
	}
	cutCommands(r.entries, r.commands)
	return r.entries, raw[len(raw)-1].Index + 1, nil
}

// cutCommands sets the Commands field of each entry to that entry's subslice of cs, which holds the
// commands of all entries. The fields must be set again because cs may have been reallocated while
// the commands were appended.
func cutCommands(es []Entry, cs []Command) {
	at := 0
	for i := range es {
		n := len(es[i].Commands)
		es[i].Commands = cs[at : at+n : at+n]
		at += n
	}
}
