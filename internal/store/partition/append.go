package partition

import (
	"bytes"
)

// appendBatch stores the messages of a batch.
func (m *Machine) appendBatch(index uint64, command uint32, data []byte) CommandResult {
	info, ok := parseBatch(data)
	if !ok {
		return CommandResult{Err: ErrMalformed}
	}
	m.longestAddressee = max(m.longestAddressee, len(info.group))
	if info.flags&batchRelocated != 0 {
		return m.relocate(index, command, &info, data[info.begin:])
	}
	if info.group != nil {
		name, _, _ := bytes.Cut(info.group, []byte{0})
		if to := m.names[string(name)]; to == nil || to.stream || !to.hasAddress(info.group) {
			return CommandResult{Err: ErrNoGroup}
		}
	}
	m.tick(info.time)
	m.expire()
	if data[3]&batchDisplaces != 0 {
		defer m.displace(m.PendingBytes()+m.pending.unmatched.bytes, m.end)
	}
	s := &m.settings
	plain := (info.flags&batchDedup == 0 || s.DedupWindow == 0) && info.flags&(batchOrigins|batchSpare) == 0 && s.Sealed == 0
	bytes := uint64(len(data) - info.begin)
	if plain && (info.flags&batchExempt != 0 || m.fits(uint64(info.count), bytes)) {
		r := offsetRun{first: m.end, count: info.count, index: index, command: command, time: m.now, bytes: bytes}
		m.storeBySize(r, data[info.begin:])
		m.applyFilters(&r, data[info.begin:], &info)
		m.noteExpiry(data[info.begin:], r.count)
		m.indexBirths(&r, data[info.begin:], &info)
		m.trimAfterAppend(&info)
		return CommandResult{Value: r.first}
	}
	origins, ok := validateBatch(data[info.begin:], info)
	if !ok {
		return CommandResult{Err: ErrMalformed}
	}
	return m.appendEach(index, command, info, data[info.begin:], origins)
}

// validateBatch checks the framing of the messages in b, the body of a batch. It returns the
// DedupOrigin of each message that has one. ok is false if the batch is malformed.
func validateBatch(b []byte, info decodedBatchHeader) (origins []batchDedupOrigin, ok bool) {
	for range info.count {
		flags, body, n, ok := frame(b)
		if !ok {
			return nil, false
		}
		if flags&messageDedup != 0 {
			if _, ok := dedupOf(flags, body); !ok {
				return nil, false
			}
		}
		b = b[n:]
	}
	if info.flags&batchOrigins != 0 {
		origins, ok = decodeOrigins(b, info.count)
		// A batch of returned messages must not have origins. The outcome of such a message can
		// carry the offset of its claim (see Batch.AddReturned), which must not be recorded for an
		// origin.
		return origins, ok && info.flags&batchReturn == 0
	}
	return nil, true
}

// fits reports whether n more messages can be stored without rejecting any. bytes is their total
// size.
func (m *Machine) fits(n, bytes uint64) bool {
	s := &m.settings
	return s.Retention == RetainLog || s.Overflow == DropOldest || m.withinLimits(m.depth()+n, bytes)
}

// withinLimits reports whether MaxDepth allows the given depth and MaxBytes allows the given number
// of additional bytes.
func (m *Machine) withinLimits(depth, bytes uint64) bool {
	s := &m.settings
	return (s.MaxDepth == 0 || depth <= uint64(s.MaxDepth)) && int64(bytes) <= m.freeBytes()
}

// HalfFull reports whether the pending messages use at least about half of MaxDepth or MaxBytes. In
// other words, a backlog of twice the size would cause messages to be rejected or dropped. The
// result is always false under RetainLog.
func (m *Machine) HalfFull() bool {
	return m.settings.Retention == RetainWork && !m.withinLimits(2*m.depth()+1, m.PendingBytes())
}

// RejectsAll reports whether every message of the batch would be rejected as Full in the current
// state, in which case the batch need not be written to the log. If it returns false, the caller
// proposes the batch and takes the outcome from Apply.
func (m *Machine) RejectsAll(batch []byte) bool {
	if m.fits(1, 0) && m.settings.MaxBytes == 0 && (len(batch) < batchHeader || batch[2]&batchSpare == 0) {
		return false
	}
	info, ok := parseBatch(batch)
	if !ok || m.settings.MaxAge > 0 && m.start < m.end && m.head.run.time < info.time-m.settings.MaxAge {
		return false // applying the batch would first drop expired messages
	}
	spare := m.findSpareRoom(info.flags)
	return m.isAllNew(batch, &info, func(size int) bool { return !spare.take(size) || !m.fits(1, uint64(size)) })
}

// IsAllNew reports whether no message of the batch is the duplicate of a stored one. Only such a
// batch may be rejected without being applied.
func (m *Machine) IsAllNew(batch []byte) bool {
	info, ok := parseBatch(batch)
	return ok && m.isAllNew(batch, &info, func(int) bool { return true })
}

// isAllNew is like IsAllNew, and also requires that also returns true for the size of each message.
func (m *Machine) isAllNew(batch []byte, info *decodedBatchHeader, also func(size int) bool) bool {
	b := batch[info.begin:]
	origins, ok := validateBatch(b, *info)
	if !ok {
		return false
	}
	for i := range origins {
		if _, known := m.origins.find(&origins[i].DedupOrigin); known {
			return false
		}
	}
	for range info.count {
		flags, body, n, _ := frame(b)
		if !also(n) {
			return false
		}
		if flags&messageDedup != 0 && m.settings.DedupWindow > 0 {
			id, _ := dedupOf(flags, body)
			if _, known := m.dedup.find(id); known {
				return false
			}
		}
		b = b[n:]
	}
	return true
}

// Succeeds reports whether command is certain to succeed, which lets the caller know the outcome
// before the command is applied. It also returns the number and total size of the messages that the
// command stores.
//
// Other commands may precede this one in the log without having been applied yet. Succeeds assumes
// that they are all settle or append commands. The parameter before is the number of messages that
// those commands append, and size is the total size of those messages in bytes.
func (m *Machine) Succeeds(command []byte, before, size uint64) (messages, bytes uint64, ok bool) {
	if len(command) < 2 || command[0] != commandVersion {
		return 0, 0, false
	}
	if command[1] == kindSettle || command[1] == kindFailAndSettle {
		return 0, 0, true
	}
	info, ok := parseBatch(command)
	if !ok || m.settings.Sealed != 0 || info.group != nil || info.flags&(batchOrigins|batchSpare|batchRelocated) != 0 || info.flags&batchDedup != 0 && m.settings.DedupWindow > 0 {
		return 0, 0, false // the outcome depends on the consumer groups or the deduplication state
	}
	messages, bytes = uint64(info.count), uint64(len(command)-info.begin)
	return messages, bytes, info.flags&batchExempt != 0 || m.fits(before+messages, size+bytes)
}

// depth returns the number of messages that count against MaxDepth.
func (m *Machine) depth() uint64 {
	depth, any := uint64(0), false
	if m.settings.Retention == RetainWork {
		for _, g := range m.groups {
			if !g.stream {
				depth, any = max(depth, g.unsettled(m.end)), true
			}
		}
	}
	if !any {
		return m.Messages()
	}
	return depth
}

// Depth returns the number of messages that count against MaxDepth.
func (m *Machine) Depth() uint64 { return m.depth() }

// appendEach stores a batch one message at a time, checking each for duplicates and against the
// limits.
func (m *Machine) appendEach(index uint64, command uint32, info decodedBatchHeader, b []byte, origins []batchDedupOrigin) CommandResult {
	s := &m.settings
	result := CommandResult{Value: m.end}
	r := offsetRun{index: index, command: command, time: m.now}
	var from []byte     // encoded messages, starting at the first message of r
	stored := uint64(0) // messages of this batch accepted so far
	flush := func() {
		if r.count > 0 {
			r.first = m.end
			m.storeBySize(r, from)
			m.applyFilters(&r, from, &info)
			m.noteExpiry(from, r.count)
			m.indexBirths(&r, from, &info)
			r.count, r.bytes = 0, 0
		}
	}
	depth, spare := m.depth(), m.findSpareRoom(info.flags)
	for pos := range info.count {
		flags, body, n, _ := frame(b)
		at := b
		b = b[n:]
		var id DedupID
		if flags&messageDedup != 0 && s.DedupWindow > 0 {
			id, _ = dedupOf(flags, body)
		}
		origin := &DedupOrigin{}
		if len(origins) > 0 && origins[0].at == pos {
			origin, origins = &origins[0].DedupOrigin, origins[1:]
		}
		out := m.admit(id, origin, depth+stored, uint64(n)+r.bytes)
		if info.flags&batchReturn != 0 && out.Status != Duplicate {
			if offset, isKept := m.isKept(id); isKept {
				out = AppendOutcome{Duplicate, offset}
			}
		}
		if out.Status == Stored && !spare.take(n) {
			out.Status = Full
		}
		fenced := info.flags&batchFenced != 0 && origin.Seq != 0
		if fenced && origin.Seq < m.origins.floor(origin) {
			out = AppendOutcome{Status: Duplicate} // the first offset is no longer known
		} else if out.Status != Duplicate && s.Sealed != 0 && info.flags&batchReturn == 0 {
			out.Status = Moved
		} else if out.Status == Full && info.flags&batchExempt != 0 {
			out.Status = Stored
		}
		if out.Status == Stored {
			out.Offset = m.end + uint64(r.count)
			if r.count == 0 {
				r.pos, from = pos, at
			}
			r.count++
			r.bytes += uint64(n)
			stored++
			if id != (DedupID{}) {
				m.dedup.add(id, out.Offset, m.now)
			}
			if info.flags&batchReturn != 0 {
				m.recordReturn(id, out.Offset, at)
			}
		} else {
			flush()
		}
		if _, known := m.origins.find(origin); origin.Seq != 0 && out.Status != Full && out.Status != Moved && !known {
			m.origins.add(origin, out.Offset)
			if fenced {
				m.origins.raiseFloor(origin, out.Offset)
			}
		}
		if out.Status != Stored && result.Outcomes == nil {
			result.Outcomes = make([]AppendOutcome, pos, info.count)
			for i := range result.Outcomes {
				result.Outcomes[i] = AppendOutcome{Stored, result.Value + uint64(i)}
			}
		}
		if result.Outcomes != nil {
			result.Outcomes = append(result.Outcomes, out)
		}
	}
	flush()
	m.trimAfterAppend(&info)
	return result
}

// admit decides whether one message is stored, is a duplicate, or is rejected as Full. The
// parameter depth is the number of messages that count against MaxDepth, excluding this one. The
// parameter bytes is the size of this message plus that of the accepted messages that are not in
// the offset index yet.
func (m *Machine) admit(id DedupID, origin *DedupOrigin, depth, bytes uint64) AppendOutcome {
	s := &m.settings
	if origin.Seq != 0 {
		if first, ok := m.origins.find(origin); ok {
			return AppendOutcome{Duplicate, first}
		}
	}
	if id != (DedupID{}) {
		if first, ok := m.dedup.find(id); ok {
			return AppendOutcome{Duplicate, first}
		}
		if m.dedup.len() >= s.dedupLimit() {
			return AppendOutcome{Status: Full}
		}
	}
	if s.Retention == RetainWork && s.Overflow == Reject && !m.withinLimits(depth+1, bytes) {
		return AppendOutcome{Status: Full}
	}
	return AppendOutcome{}
}

// store adds a range of newly stored messages to the index and advances the end offset.
func (m *Machine) store(r *offsetRun) {
	m.index.add(r)
	if m.start == m.end {
		m.head = m.index.find(m.start)
	}
	m.end = r.end()
	m.bytes += r.bytes
}

// applyFilters marks each newly stored message in r as settled for the consumer groups that will
// never receive it. A group never receives a message that targets another group or does not match
// the group's filter. Settling such messages now keeps a slow or offline group from retaining them.
// b holds the encoded messages, starting with the first message of r.
func (m *Machine) applyFilters(r *offsetRun, b []byte, info *decodedBatchHeader) {
	if info.group == nil && m.filters == 0 {
		return
	}
	defer m.markSettled(r.first, r.end())
	if info.group != nil {
		for _, g := range m.groups {
			if !g.stream && !g.hasAddress(info.group) {
				g.done[causeSettled] += g.set(offsetRange{r.first, r.end()}, &m.pool)
			}
		}
	}
	if m.filters == 0 {
		return
	}
	var msg Message
	for offset := r.first; offset < r.end(); offset++ {
		n, ok := msg.decode(b, info.time)
		if !ok {
			return // the dispatcher reports the malformed message when it reads it
		}
		b = b[n:]
		for _, g := range m.groups {
			if !g.stream && !g.matches(msg.Topic) {
				g.done[causeSettled] += g.set(offsetRange{offset, offset + 1}, &m.pool)
			}
		}
		m.countExcluded(nil, offset)
	}
}
