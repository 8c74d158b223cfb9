package partition

// When a key moves on to a new partition, its messages there must wait for those in the old one.
// The keys of a hung member stay busy for long, so the other keys do not wait for them.

// OlderKeys describes the keys of the partitions that precede another.
type OlderKeys struct {
	// Busy has a bit for each hash slot whose keys have messages in flight or parked.
	Busy [keySlots / 64]uint64
	// Owners holds the GroupMember.Name for each hash slot. It is nil if no key is busy.
	Owners []string `json:",omitempty"`
}

func (o *OlderKeys) isBusy(key KeyHash) bool { return o.Busy[key%keySlots/64]>>(key%64)&1 != 0 }

// Merge adds the keys of another partition.
func (o *OlderKeys) Merge(other *OlderKeys) {
	for i, word := range other.Busy {
		o.Busy[i] |= word
	}
	if o.Owners == nil {
		o.Owners = other.Owners
	}
}

// DescribeKeys returns the keys of a partition with one consumer group.
func (d *Dispatcher) DescribeKeys() *OlderKeys {
	d.sync()
	o := new(OlderKeys)
	if len(d.groups) == 0 || d.groups[0].keys == nil || len(d.groups[0].keys.byKey) == 0 {
		return o
	}
	k := d.groups[0].keys
	for key := range k.byKey {
		o.Busy[key%keySlots/64] |= 1 << (key % 64)
	}
	o.Owners = make([]string, keySlots)
	for slot, m := range k.owner {
		if m != nil {
			o.Owners[slot] = m.Name
		}
	}
	return o
}

// HoldKeys suspends key-ordered deliveries for the busy keys, and resumes them for the others.
// older may be nil, and must not change afterwards.
func (d *Dispatcher) HoldKeys(older *OlderKeys) {
	if older == d.olderKeys {
		return
	}
	d.sync()
	d.olderKeys = older
	for _, c := range d.groups {
		k := c.keys
		if k == nil {
			continue
		}
		if k.older = older; older != nil && len(older.Owners) == keySlots {
			k.adoptOwners(older.Owners, c.keyOwners())
		}
		for i := range k.states {
			k.advance(uint32(i + 1))
		}
	}
}

// adoptOwners gives each hash slot to the named member, if that is among the members. The owners
// depend on the order of joining, so a hung member could otherwise get the keys that are not busy.
func (k *keyOrderedDispatch) adoptOwners(names []string, members []*GroupMember) {
	byName := map[string]*GroupMember{}
	for _, m := range members {
		byName[m.Name] = m
	}
	for slot, name := range names {
		if m := byName[name]; m != nil && name != "" {
			k.owner[slot].slots--
			k.owner[slot] = m
			m.slots++
		}
	}
	k.rebuildRunQueues(members)
}
