package adminauth

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
)

// FairShareList is a bounded list that untrusted callers can add to. Each entry has a role and an
// owner, and each role has its own capacity. When a role is at capacity, adding an entry evicts one
// from the owner that has the most entries in that role. Entries of other roles are never evicted,
// so a flood of failed logins cannot displace the entries of admins.
type FairShareList[T any] struct {
	Entries []FairShareEntry[T] // oldest first
	last    int                 // sequence number of the newest entry
}

// FairShareEntry is an item of a FairShareList.
type FairShareEntry[T any] struct {
	Number int // increases with each entry
	role   Role
	owner  string // the address or user that added the entry
	Value  T
}

// MaxEntriesPerRole is the capacity of a FairShareList for each role.
const MaxEntriesPerRole = 300

// Add appends an entry for the owner named from.
func (s *FairShareList[T]) Add(role Role, from string, what T) {
	var all []FairShareEntry[T]
	var at []int // indexes in s.Entries of the entries in all
	for i, e := range s.Entries {
		if e.role == role {
			all, at = append(all, e), append(at, i)
		}
	}
	if len(all) >= MaxEntriesPerRole {
		i := at[fairshare.EvictionOrder(all, func(e FairShareEntry[T]) string { return e.owner })[0]]
		s.Entries = slices.Delete(s.Entries, i, i+1)
	}
	s.last++
	s.Entries = append(s.Entries, FairShareEntry[T]{s.last, role, from, what})
}

// remove deletes the entries for which the function goes returns true, and reports whether there
// were any.
func (s *FairShareList[T]) remove(goes func(T) bool) bool {
	before := len(s.Entries)
	s.Entries = slices.DeleteFunc(s.Entries, func(e FairShareEntry[T]) bool { return goes(e.Value) })
	return len(s.Entries) < before
}
