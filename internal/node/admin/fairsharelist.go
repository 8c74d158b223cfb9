package admin

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
)

// fairShareList is a bounded list that untrusted callers can add to. Each entry has a role and an
// owner, and each role has its own capacity. When a role is at capacity, adding an entry evicts one
// from the owner that has the most entries in that role. Entries of other roles are never evicted,
// so a flood of failed logins cannot displace the entries of admins.
type fairShareList[T any] struct {
	list []fairShareEntry[T] // oldest first
	last int                 // sequence number of the newest entry
}

type fairShareEntry[T any] struct {
	number int
	role   Role
	owner  string // the address or user that added the entry
	value  T
}

// maxEntriesPerRole is the capacity of a fairShareList for each role.
const maxEntriesPerRole = 300

func (s *fairShareList[T]) add(role Role, from string, what T) {
	var all []fairShareEntry[T]
	var at []int // indexes in s.list of the entries in all
	for i, e := range s.list {
		if e.role == role {
			all, at = append(all, e), append(at, i)
		}
	}
	if len(all) >= maxEntriesPerRole {
		i := at[fairshare.EvictionOrder(all, func(e fairShareEntry[T]) string { return e.owner })[0]]
		s.list = slices.Delete(s.list, i, i+1)
	}
	s.last++
	s.list = append(s.list, fairShareEntry[T]{s.last, role, from, what})
}

// remove deletes the entries for which the function goes returns true, and reports whether there
// were any.
func (s *fairShareList[T]) remove(goes func(T) bool) bool {
	before := len(s.list)
	s.list = slices.DeleteFunc(s.list, func(e fairShareEntry[T]) bool { return goes(e.value) })
	return len(s.list) < before
}
