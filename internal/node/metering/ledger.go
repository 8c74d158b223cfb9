// Package metering keeps the traffic counters of tenants across restarts and node failures.
//
// Each node counts the traffic that it serves, and stores a copy of the counters of the other
// nodes. Copies are merged by their maximum, which makes the sum a grow-only counter (Shapiro et
// al., "Conflict-free replicated data types"). It needs no quorum.
package metering

import (
	"encoding/json"
	"maps"
	"sync"

	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/datadir"
)

// Counters holds messages in, messages out, payload bytes in and payload bytes out.
type Counters [4]int64

// The indexes of Counters.
const MessagesIn, MessagesOut, BytesIn, BytesOut = 0, 1, 2, 3

// Account holds the counters of one tenant. Its map is never modified.
type Account struct {
	// Deletion is the number of the last deletion of a tenant with this name, or 0. Counters from
	// before a deletion are discarded.
	Deletion uint64              `json:"deletion,omitempty"`
	Nodes    map[uint64]Counters `json:"nodes,omitempty"` // by node number
}

// Total returns the sum of all nodes.
func (e Account) Total() (total Counters) {
	for _, counters := range e.Nodes {
		for i, n := range counters {
			total[i] += n
		}
	}
	return total
}

// merge returns the maximum of two accounts, and reports whether it differs from e.
func (e Account) merge(other Account) (merged Account, changed bool) {
	if other.Deletion > e.Deletion {
		return other, true
	} else if other.Deletion < e.Deletion {
		return e, false
	}
	nodes := map[uint64]Counters{}
	maps.Copy(nodes, e.Nodes)
	for node, counters := range other.Nodes {
		for i, n := range nodes[node] {
			counters[i] = max(counters[i], n)
		}
		changed = changed || counters != nodes[node]
		nodes[node] = counters
	}
	return Account{e.Deletion, nodes}, changed
}

// Traffic holds the accounts of tenants.
type Traffic map[tenant.ID]Account

// Merge raises the counters of t to those of other, and reports whether that changed t.
func (t Traffic) Merge(other Traffic) (changed bool) {
	for id, e := range other {
		if merged, differs := t[id].merge(e); differs {
			t[id], changed = merged, true
		}
	}
	return changed
}

// Ledger is one node's copy of the Traffic. It is safe for concurrent use.
type Ledger struct {
	dir    *datadir.Dir
	node   uint64
	count  func() map[tenant.ID]Counters
	saving chan struct{} // a lock that is held while the file is written, and acquired before mu

	mu      sync.Mutex
	table   Traffic
	counted map[tenant.ID]Counters // the last result of count, which table includes
	isDirty bool                   // the file lacks changes
}

// Open reads the ledger of the node with the given number. count returns the node's traffic since
// it started, and must be safe for concurrent use.
func Open(dir *datadir.Dir, node uint64, count func() map[tenant.ID]Counters) (*Ledger, error) {
	l := &Ledger{dir: dir, node: node, count: count, saving: make(chan struct{}, 1)}
	err := dir.ReadJSON(datadir.UsageFile, &l.table)
	if l.table == nil {
		l.table = Traffic{}
	}
	return l, err
}

// collect adds the node's new traffic to the table. The caller must hold mu.
func (l *Ledger) collect() {
	previous := l.counted
	l.counted = l.count()
	for id, now := range l.counted {
		if now == previous[id] {
			continue
		}
		e := l.table[id]
		own := e.Nodes[l.node]
		for i := range own {
			own[i] += now[i] - previous[id][i]
		}
		l.table[id], _ = e.merge(Account{e.Deletion, map[uint64]Counters{l.node: own}})
		l.isDirty = true
	}
}

// Save adds the node's new traffic and the counters in learned, which may be nil, and writes the
// file if it has changed. It returns a copy of the table, also after an error. Report only such
// copies, so that a crash cannot make a reported counter fall.
func (l *Ledger) Save(learned Traffic) (Traffic, error) {
	l.saving <- struct{}{}
	defer func() { <-l.saving }()
	l.mu.Lock()
	isDirty := l.table.Merge(learned)
	l.collect()
	isDirty = isDirty || l.isDirty
	table := maps.Clone(l.table)
	l.isDirty = false
	l.mu.Unlock()
	if !isDirty {
		return table, nil
	}
	text, err := json.Marshal(table)
	if err == nil {
		err = l.dir.Write(datadir.UsageFile, string(text))
	}
	if err != nil {
		l.mu.Lock()
		l.isDirty = true
		l.mu.Unlock()
	}
	return table, err
}

// Reset discards the counters of a deleted tenant, unless it has already applied that deletion.
func (l *Ledger) Reset(t tenant.ID, deletion uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if deletion > l.table[t].Deletion {
		l.collect()
		l.table[t], l.isDirty = Account{Deletion: deletion}, true
	}
}
