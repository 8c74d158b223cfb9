package partition

// appendBatch stores the messages of a batch.
func (m *Machine) appendBatch(index uint64, command uint32, data []byte) CommandResult {
	info, ok := parseBatch(data)
	if !ok {
		return CommandResult{Err: ErrMalformed}
	}
	if info.group != nil {
		if to := m.names[string(info.group)]; to == nil || to.stream {
			return CommandResult{Err: ErrNoGroup}
		}
	}
	m.tick(info.time)
	m.expire()
	s := &m.settings
	plain := (info.flags&batchDedup == 0 || s.DedupWindow == 0) && info.flags&batchOrigins == 0
	bytes := uint64(len(data) - info.begin)
	if plain && m.fits(uint64(info.count), bytes) {
		r := offsetRun{first: m.end, count: info.count, index: index, command: command, time: m.now, bytes: bytes}
		m.store(&r)
		m.sift(&r, data[info.begin:], &info)
		m.tidy(&info)
		return CommandResult{Value: r.first}
	}
	origins, ok := wellFormed(data[info.begin:], info)
	if !ok {
		return CommandResult{Err: ErrMalformed}
	}
	return m.appendEach(index, command, info, data[info.begin:], origins)
}

// wellFormed walks over the messages of a batch, and gives the origins of those that have one.
func wellFormed(b []byte, info decodedBatchHeader) (origins []batchDedupOrigin, ok bool) {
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
		return decodeOrigins(b, info.count)
	}
	return nil, true
}

// fits tells whether messages may be stored without anyone's being refused.
func (m *Machine) fits(n, bytes uint64) bool {
	s := &m.settings
	if s.Retention == RetainLog || s.Overflow == DropOldest {
		return true
	}
	return (s.MaxDepth == 0 || m.depth()+n <= uint64(s.MaxDepth)) && (s.MaxBytes == 0 || m.bytes+bytes <= uint64(s.MaxBytes))
}

// HalfFull tells whether messages would be refused if it held twice as much.
func (m *Machine) HalfFull() bool { return !m.fits(m.depth()+1, m.bytes) }

// Refuses tells whether a batch would be answered with Full for each of its messages, as things
// are: then it need not be written. One that would not is to be proposed, and what becomes of it
// then decides.
func (m *Machine) Refuses(batch []byte) bool {
	if m.fits(1, 0) && m.settings.MaxBytes == 0 {
		return false
	}
	info, ok := parseBatch(batch)
	if !ok || m.settings.MaxAge > 0 && m.start < m.end && m.head.run.time < info.time-m.settings.MaxAge {
		return false // what is too old goes first
	}
	b := batch[info.begin:]
	origins, ok := wellFormed(b, info)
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
		if m.fits(1, uint64(n)) {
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

// Succeeds tells whether a command will surely do what it asks for, whatever others settle
// meanwhile, if messages of the given number and size are stored before it and nothing else
// happens. It gives the number and size of what it stores itself.
func (m *Machine) Succeeds(command []byte, before, size uint64) (messages, bytes uint64, ok bool) {
	if len(command) < 2 || command[0] != commandVersion {
		return 0, 0, false
	}
	if command[1] == kindSettle {
		return 0, 0, true
	}
	info, ok := parseBatch(command)
	if !ok || info.group != nil || info.flags&batchOrigins != 0 || info.flags&batchDedup != 0 && m.settings.DedupWindow > 0 {
		return 0, 0, false // what is there already decides
	}
	messages, bytes = uint64(info.count), uint64(len(command)-info.begin)
	return messages, bytes, m.fits(before+messages, size+bytes)
}

// depth is what MaxDepth bounds.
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

// Depth is the number of messages that MaxDepth bounds.
func (m *Machine) Depth() uint64 { return m.depth() }

// appendEach stores a batch message by message.
func (m *Machine) appendEach(index uint64, command uint32, info decodedBatchHeader, b []byte, origins []batchDedupOrigin) CommandResult {
	s := &m.settings
	result := CommandResult{Value: m.end}
	r := offsetRun{index: index, command: command, time: m.now}
	var from []byte     // where the messages of r begin
	stored := uint64(0) // behind m.end, in r and in runs before it
	flush := func() {
		if r.count > 0 {
			r.first = m.end
			m.store(&r)
			m.sift(&r, from, &info)
			r.count, r.bytes = 0, 0
		}
	}
	depth := m.depth()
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
		} else {
			flush()
		}
		if _, known := m.origins.find(origin); origin.Seq != 0 && out.Status != Full && !known {
			m.origins.add(origin, out.Offset)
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
	m.tidy(&info)
	return result
}

// admit decides about one message. depth is how many there are, bytes the size
// of those not yet stored, this one included.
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
	if s.Retention == RetainWork && s.Overflow == Reject &&
		(s.MaxDepth > 0 && depth >= uint64(s.MaxDepth) || s.MaxBytes > 0 && m.bytes+bytes > uint64(s.MaxBytes)) {
		return AppendOutcome{Status: Full}
	}
	return AppendOutcome{}
}

// store adds a run at the end.
func (m *Machine) store(r *offsetRun) {
	m.index.add(r)
	if m.start == m.end {
		m.head = m.index.find(m.start)
	}
	m.end = r.end()
	m.bytes += r.bytes
}

// sift settles the messages of a run that was stored just now for the groups that they are not for,
// or whose filter leaves them out: a group that is slow, or away, holds back nothing that it never
// gets. b begins with them.
func (m *Machine) sift(r *offsetRun, b []byte, info *decodedBatchHeader) {
	if info.group != nil {
		for _, g := range m.groups {
			if !g.stream && g.name != string(info.group) {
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
			return // whoever reads it says so
		}
		b = b[n:]
		for _, g := range m.groups {
			if !g.stream && !g.matches(msg.Topic) {
				g.done[causeSettled] += g.set(offsetRange{offset, offset + 1}, &m.pool)
			}
		}
	}
}
