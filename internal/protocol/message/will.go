package message

// DisconnectWindow places the disconnect that caused a retained will among the versions of retained
// messages. The two ends are equal if a node has observed the disconnect, and differ if it was
// inferred from a failure. The zero value means that no disconnect is recorded.
type DisconnectWindow struct {
	Earliest, Latest uint64
}
