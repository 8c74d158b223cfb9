package admin

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/fairshare"
)

// fairShareList is a bounded list that anybody can add to. Each role has its own part of the room,
// and when that is full whoever has most entries in it loses one: a flood of wrong logins leaves
// alone what admins did.
type fairShareList[T any] struct {
	list []fairShareEntry[T] // the oldest first
	last int                 // number of the newest
}

type fairShareEntry[T any] struct {
	number int
	role   Role
	from   string // who takes room
	what   T
}

// shareOfRole is how many entries a role may have.
const shareOfRole = 300

func (s *fairShareList[T]) add(role Role, from string, what T) {
	var all []fairShareEntry[T]
	var at []int // where they are in the list
	for i, e := range s.list {
		if e.role == role {
			all, at = append(all, e), append(at, i)
		}
	}
	if len(all) >= shareOfRole {
		i := at[fairshare.MakeWay(all, func(e fairShareEntry[T]) string { return e.from })[0]]
		s.list = slices.Delete(s.list, i, i+1)
	}
	s.last++
	s.list = append(s.list, fairShareEntry[T]{s.last, role, from, what})
}

// remove takes out what is to go, and tells whether there was any.
func (s *fairShareList[T]) remove(goes func(T) bool) bool {
	before := len(s.list)
	s.list = slices.DeleteFunc(s.list, func(e fairShareEntry[T]) bool { return goes(e.what) })
	return len(s.list) < before
}
