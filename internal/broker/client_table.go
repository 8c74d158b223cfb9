package broker

// clientTable is a hash table of clients, keyed by client identifier. It uses open addressing with
// linear probing. The key is stored in the Client, so a slot takes 8 bytes instead of the 24 of a
// map[string]*Client. That saves 30 MB with a million clients. The zero value is an empty table.
type clientTable struct {
	slots []*Client // length is a power of two; at most 75% full
	count int
}

// find returns the client with the given identifier, or nil.
func (t *clientTable) find(id string, hash uint64) *Client {
	if t.count == 0 {
		return nil
	}
	for i := hash; ; i++ {
		switch c := t.slots[i&uint64(len(t.slots)-1)]; {
		case c == nil:
			return nil
		case c.id() == id:
			return c
		}
	}
}

// appendAll appends the table's clients to list.
func (t *clientTable) appendAll(list []*Client) []*Client {
	for _, c := range t.slots {
		if c != nil {
			list = append(list, c)
		}
	}
	return list
}

// add inserts c, which must not be in the table. hashOf rehashes the existing clients if the table
// grows.
func (t *clientTable) add(c *Client, hash uint64, hashOf func(*Client) uint64) {
	if (t.count+1)*4 > len(t.slots)*3 {
		t.resize(max(8, 2*len(t.slots)), hashOf)
	}
	t.place(c, hash)
	t.count++
}

func (t *clientTable) place(c *Client, hash uint64) {
	for i := hash; ; i++ {
		if slot := &t.slots[i&uint64(len(t.slots)-1)]; *slot == nil {
			*slot = c
			return
		}
	}
}

func (t *clientTable) resize(n int, hashOf func(*Client) uint64) {
	old := t.slots
	t.slots = make([]*Client, n)
	for _, c := range old {
		if c != nil {
			t.place(c, hashOf(c))
		}
	}
}

// remove deletes c, which must be in the table. Later entries of the probe sequence are shifted
// back, so that lookups do not stop at the empty slot.
func (t *clientTable) remove(c *Client, hash uint64, hashOf func(*Client) uint64) {
	mask := uint64(len(t.slots) - 1)
	gap := hash & mask
	for t.slots[gap] != c {
		gap = (gap + 1) & mask
	}
	for i := (gap + 1) & mask; t.slots[i] != nil; i = (i + 1) & mask {
		// A lookup for the client in slot i starts at its home slot, which its hash selects. Move
		// the client into the gap unless the home slot lies between the gap and i, because a lookup
		// would then start past the gap and miss the client.
		if home := hashOf(t.slots[i]) & mask; (i-home)&mask >= (i-gap)&mask {
			t.slots[gap], gap = t.slots[i], i
		}
	}
	t.slots[gap] = nil
	t.count--
	if len(t.slots) > 64 && t.count*8 < len(t.slots) {
		t.resize(len(t.slots)/4, hashOf)
	}
}
