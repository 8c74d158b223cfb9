package partition

// ApplyKeeping is like Apply, but ignores the commands that take a message out of the partition
// once something else has it. A promoted standby applies the end of each log like this, because the
// log that has the message may end earlier.
//
// The size limits are lifted, because the kept messages would make them reject or drop others. The
// next leader sets them again.
func (m *Machine) ApplyKeeping(index uint64, n int, data []byte) CommandResult {
	if len(data) >= 2 && data[0] == commandVersion {
		switch data[1] {
		case kindSettle, kindFailAndSettle, kindClaim, kindFinalClaim, kindMove, kindRemove, kindConfigure:
			m.applied = index
			return CommandResult{}
		}
	}
	if s := m.settings; s.Retention == RetainWork && s.MaxBytes+s.MaxDepth > 0 {
		s.MaxBytes, s.MaxDepth = 0, 0
		m.Apply(index, n, AppendConfigure(nil, &s))
	}
	return m.Apply(index, n, data)
}
