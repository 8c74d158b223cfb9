package sessionstore

// lookahead holds the writes of a batch that a later command of the same batch would undo.
type lookahead struct {
	// ending holds the sessions that the batch deletes. They get no new index entries, so
	// unindexDeleted finds all of theirs in the tables.
	ending map[uint64]bool
	// canceled has one entry for each opKeep and opDrop, in order. It is true for both commands of
	// a message that the client has already acknowledged, which therefore never reaches a table.
	canceled []bool
}

// lookAhead examines the proposals whose log index is above written.
func lookAhead(proposals []appliedProposal, written uint64) lookahead {
	type item struct{ session, number uint64 }
	l := lookahead{ending: map[uint64]bool{}}
	kept := map[item]int{} // index in l.canceled
	var c command
	var number uint64
	for _, p := range proposals {
		commands, err := parse(p.data) // applyProposal reports errors
		for ok := err == nil && p.index > written; ok; {
			_, ok, _ = commands.next(&c)
			switch {
			case !ok:
			case c.op == opEnd:
				l.ending[c.session] = true
			case c.op == opMessage:
				number = c.number
			case c.op == opKeep:
				kept[item{c.session, number}] = len(l.canceled)
				l.canceled = append(l.canceled, false)
			case c.op == opDrop:
				keep, found := kept[item{c.session, c.number}]
				l.canceled = append(l.canceled, found)
				if found {
					l.canceled[keep] = true
					delete(kept, item{c.session, c.number})
				}
			}
		}
	}
	return l
}

// takeCanceled must be called once for each opKeep and opDrop. It reports whether to skip it.
func (l *lookahead) takeCanceled() bool {
	canceled := l.canceled[0]
	l.canceled = l.canceled[1:]
	return canceled
}
