package adminauth

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

// AuditLog keeps the most recent audit entries in memory. Every entry is also written to the node's
// log, which is the permanent record.
type AuditLog struct {
	mu      sync.Mutex
	entries FairShareList[adminapi.Deed] // guarded by mu
	// repeats counts the requests that have followed an entry; see SkipRepeat. It is guarded by mu.
	repeats map[string]int
}

const auditRepeatInterval = time.Minute

// SkipRepeat reports whether a request needs no entry, because one of the same kind got an entry
// within the last minute. Otherwise, it calls summarize a minute later if it has skipped any by
// then.
func (l *AuditLog) SkipRepeat(kind string, summarize func(skipped int)) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if n, isRepeat := l.repeats[kind]; isRepeat {
		l.repeats[kind] = n + 1
		return true
	}
	if l.repeats == nil {
		l.repeats = map[string]int{}
	}
	l.repeats[kind] = 0
	time.AfterFunc(auditRepeatInterval, func() { // fires once
		l.mu.Lock()
		n := l.repeats[kind]
		delete(l.repeats, kind)
		l.mu.Unlock()
		if n > 0 {
			summarize(n)
		}
	})
	return false
}

// Add appends an entry. Entries of the same role and owner displace each other first.
func (l *AuditLog) Add(role Role, owner string, entry adminapi.Deed) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries.Add(role, owner, entry)
}

// SortedDeed is an audit log entry with the key that orders it among the entries of all nodes.
type SortedDeed struct {
	Key string
	adminapi.Deed
}

// AuditQuery requests the newest audit log entries. If Before is set, it selects only entries whose
// keys sort before that value.
type AuditQuery struct {
	Before string
	Limit  int
}

// List returns the entries that q selects, newest first.
func (l *AuditLog) List(_ context.Context, q *AuditQuery) (*[]SortedDeed, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	var all []SortedDeed
	for _, e := range l.entries.Entries {
		if key := fmt.Sprintf("%s_%010d_%s", e.Value.Time, e.Number, e.Value.Node); q.Before == "" || key < q.Before {
			all = append(all, SortedDeed{key, e.Value})
		}
	}
	SortNewestFirst(all)
	return new(all[:min(len(all), q.Limit)]), nil
}

// SortNewestFirst sorts the entries of any nodes.
func SortNewestFirst(all []SortedDeed) {
	slices.SortFunc(all, func(a, b SortedDeed) int { return strings.Compare(b.Key, a.Key) })
}
