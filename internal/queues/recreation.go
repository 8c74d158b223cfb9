package queues

import (
	"sync/atomic"
	"time"
)

// When a deleted queue is created again, each node creates the groups of its own waiting consumers.
// The first group could settle a message before the others exist. A cluster therefore keeps such a
// queue from publishers for a moment.

const (
	// rejoinTime is how long the nodes get to create their consumer groups.
	rejoinTime = time.Second
	// maxDeletedNames limits recreations.deleted. A full set is cleared.
	maxDeletedNames = 10_000
)

// recreations tracks the queues that replace a deleted one. Only reconcile may call withhold.
type recreations struct {
	deleted  map[string]deletedQueue // by name
	withheld atomic.Pointer[map[string]*Queue]
}

type deletedQueue struct {
	id       uint64
	usableAt time.Time // of its replacement; zero until that is open
}

// withhold removes the queues that are not usable yet from now, and returns them. old holds the
// queues that were usable before. wake is called when another reconcile is due.
func (r *recreations) withhold(old, now map[string]*Queue, wake func(), isClustered bool) map[string]*Queue {
	if !isClustered {
		return nil
	}
	if r.deleted == nil || len(r.deleted) >= maxDeletedNames {
		r.deleted = map[string]deletedQueue{}
	}
	for name, q := range old {
		if now[name] != q {
			r.deleted[name] = deletedQueue{id: q.ID}
		}
	}
	withheld := map[string]*Queue{}
	for name, d := range r.deleted {
		q := now[name]
		if q == nil {
			continue
		}
		if d.usableAt.IsZero() {
			d.usableAt = time.Now().Add(rejoinTime)
			r.deleted[name] = d
			time.AfterFunc(rejoinTime, wake) // fires once
		}
		if q.ID == d.id || !time.Now().Before(d.usableAt) {
			delete(r.deleted, name)
			continue
		}
		withheld[name] = q
		delete(now, name)
	}
	r.withheld.Store(&withheld)
	return withheld
}

// FindForRejoin is like Find, but also returns a queue that publishers cannot use yet.
func (qs *Set) FindForRejoin(name string) *Queue {
	if withheld := qs.recreations.withheld.Load(); withheld != nil && (*withheld)[name] != nil {
		return (*withheld)[name]
	}
	return qs.Find([]byte(name))
}
