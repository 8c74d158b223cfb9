// Package bans stores the list of banned clients, users and networks in the cluster catalog, and
// applies it to the broker.
package bans

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/access/ban"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// The kinds of ban. A ban of a tenant is its suspension.
const Client, User, Address, Tenant = "client", "user", "address", "tenant"

// Record is one ban. Times are node times in milliseconds.
type Record struct {
	Kind     string `json:"kind"`
	Value    string `json:"value"` // client ID, user name, tenant, or canonical CIDR network
	Reason   string `json:"reason,omitempty"`
	By       string `json:"by,omitempty"`
	Created  int64  `json:"created"`
	Until    int64  `json:"until,omitempty"`    // 0 means that the ban never ends
	Purge    bool   `json:"purge,omitempty"`    // see ban.Ban
	Flapping bool   `json:"flapping,omitempty"` // see ban.Ban
	// PurgeNumber is the version of the document that added the latest purge for this key, or 0.
	// List sets it, and keeps it when the ban ends or is replaced.
	PurgeNumber uint64 `json:"purge_number,omitempty"`
	// Deleting means that the tenant is being deleted. That ends with a purge, and also ends the
	// ban unless StaysSuspended is set.
	Deleting       bool `json:"deleting,omitempty"`
	StaysSuspended bool `json:"stays_suspended,omitempty"`
}

// Key returns the string by which entries are identified and sorted.
func (e *Record) Key() string { return e.Kind + "/" + e.Value }

const (
	document = catalog.Bans // holds a JSON array of Record
	// maxBytes limits the size of the catalog document that holds the bans, because the whole
	// document is rewritten on each change. Automatic bans for flapping may use only half of this
	// size, so that they cannot crowd out the bans that operators create.
	maxBytes = 1 << 20
	// maxEndedBytes limits the part of the document that holds the purges of ended bans, which is
	// about 2,500 of them. Beyond it, the oldest are discarded.
	maxEndedBytes = maxBytes / 4
	// endedRecordBytes is the approximate size of such a record, without its value.
	endedRecordBytes = 80
)

// ErrFull means that the list has no room for another ban.
var ErrFull = errors.New("the ban list is full; remove bans, or ban an address range instead of single addresses")

// List is a node's view of the bans. It is safe for concurrent use.
type List struct {
	replicas *replicas.Controller
	broker   *broker.Broker
	clock    *clock.Clock
	log      *slog.Logger
	// onDeleted is called with lock held for each deleted tenant and the number of its purge, once
	// for each process.
	onDeleted func(t tenant.ID, number uint64)
	flapping  chan Record // bans that RecordFlapping has not stored yet

	suspended atomic.Pointer[map[tenant.ID]Record] // readable while bans are being applied

	// lock is a semaphore, because applying a change waits for the event loops.
	lock    chan struct{}
	version uint64   // of the applied document; guarded by lock, like entries
	entries []Record // sorted by key
}

// Open applies the stored bans to b. onDeleted receives each tenant whose deletion has finished,
// with a number that increases from one deletion to the next. It must not call the List.
func Open(all *replicas.Controller, b *broker.Broker, c *clock.Clock, log *slog.Logger, onDeleted func(tenant.ID, uint64)) *List {
	l := &List{replicas: all, broker: b, clock: c, log: log, onDeleted: onDeleted, flapping: make(chan Record, 1000), lock: make(chan struct{}, 1)}
	l.indexTenants()
	l.Refresh()
	return l
}

// Refresh applies the changes that other nodes have made.
func (l *List) Refresh() { l.apply(l.replicas.Document(document)) }

func (l *List) apply(d catalog.ConfigDocument) {
	l.lock <- struct{}{}
	defer func() { <-l.lock }()
	if d.Version <= l.version {
		return
	}
	entries, err := decode(d)
	if err != nil {
		l.log.Error("failed to read the ban list, keeping the previous one", "error", err)
		return
	}
	all := make([]ban.Ban, 0, len(entries))
	for _, e := range entries {
		switch network, err := netip.ParsePrefix(e.Value); {
		case e.Kind == Client:
			all = append(all, ban.Ban{Client: e.Value, Until: e.Until, Purge: e.Purge, PurgeNumber: e.PurgeNumber, Flapping: e.Flapping})
		case e.Kind == User:
			all = append(all, ban.Ban{User: e.Value, Until: e.Until, Purge: e.Purge, PurgeNumber: e.PurgeNumber})
		case e.Kind == Tenant:
			all = append(all, ban.Ban{Tenant: tenant.ID(e.Value), Deleting: e.Deleting, Until: e.Until, PurgeNumber: e.PurgeNumber})
			if e.PurgeNumber > l.version {
				l.onDeleted(tenant.ID(e.Value), e.PurgeNumber)
			}
		case e.Kind == Address && err == nil:
			all = append(all, ban.Ban{Network: network, Until: e.Until, Purge: e.Purge, PurgeNumber: e.PurgeNumber})
		}
	}
	l.version, l.entries = d.Version, entries
	l.broker.Access.SetBans(all)
	l.indexTenants()
}

func decode(d catalog.ConfigDocument) (entries []Record, err error) {
	err = json.Unmarshal([]byte(cmp.Or(d.Text, "[]")), &entries)
	return entries, err
}

func (l *List) hasEnded(e Record) bool { return e.Until != 0 && e.Until <= l.clock.Now() }

// Entries returns the bans that are in force, sorted by key.
func (l *List) Entries() []Record {
	l.lock <- struct{}{}
	defer func() { <-l.lock }()
	return slices.DeleteFunc(slices.Clone(l.entries), l.hasEnded)
}

// update calls edit to change the list of bans, replicates the result and applies it on this node.
// It also removes expired bans.
func (l *List) update(ctx context.Context, limit int, edit func([]Record) []Record) error {
	d, err := l.replicas.UpdateDocument(ctx, document, func(now catalog.ConfigDocument) (catalog.ConfigDocument, error) {
		entries, err := decode(now)
		if err != nil {
			return now, fmt.Errorf("the stored ban list is invalid: %w", err)
		}
		entries = keepPurges(entries, edit(slices.DeleteFunc(slices.Clone(entries), l.hasEnded)), now.Version+1)
		slices.SortFunc(entries, func(a, b Record) int { return cmp.Or(cmp.Compare(a.Kind, b.Kind), cmp.Compare(a.Value, b.Value)) })
		text, err := json.Marshal(entries)
		if len(text) > max(limit, len(now.Text)) {
			return now, ErrFull
		}
		return catalog.ConfigDocument{Text: string(text)}, err
	})
	if err == nil {
		l.apply(d)
	}
	return err
}

// keepPurges returns the edited bans together with the purges in the previous list, so that a node
// that skips versions of the list misses no purge. New purges get the given number.
func keepPurges(previous, edited []Record, number uint64) []Record {
	ended := map[string]Record{}
	for _, e := range previous {
		if e.PurgeNumber != 0 {
			// This end time has passed on the clock of every node.
			ended[e.Key()] = Record{Kind: e.Kind, Value: e.Value, Until: 1, PurgeNumber: e.PurgeNumber}
		}
	}
	for i := range edited {
		e := &edited[i]
		if e.Purge {
			e.PurgeNumber = cmp.Or(e.PurgeNumber, number)
		} else {
			e.PurgeNumber = ended[e.Key()].PurgeNumber
		}
		e.Purge = e.Purge && e.Kind != Tenant // a tenant is purged once, at the end of its deletion
		delete(ended, e.Key())
	}
	size := 0
	for _, e := range slices.SortedFunc(maps.Values(ended), func(a, b Record) int { return cmp.Compare(b.PurgeNumber, a.PurgeNumber) }) {
		size += endedRecordBytes + len(e.Value)
		if size > maxEndedBytes {
			break
		}
		edited = append(edited, e)
	}
	return edited
}

// Add stores a ban, replacing one with the same key. It needs a majority of the nodes.
func (l *List) Add(ctx context.Context, e Record) error {
	return l.update(ctx, maxBytes, func(all []Record) []Record {
		return append(slices.DeleteFunc(all, e.hasKeyOf), e)
	})
}

// PurgeUsers purges what the named users have published so far, as a ban with Purge does, but bans
// nobody. An existing ban stays in force. It needs a majority of the nodes.
func (l *List) PurgeUsers(ctx context.Context, names []string) error {
	return l.update(ctx, maxBytes, func(all []Record) []Record {
		for _, name := range names {
			e := Record{Kind: User, Value: name, Until: 1, Purge: true}
			if i := slices.IndexFunc(all, e.hasKeyOf); i >= 0 {
				all[i].Purge, all[i].PurgeNumber = true, 0
			} else {
				all = append(all, e)
			}
		}
		return all
	})
}

func (e *Record) hasKeyOf(other Record) bool { return e.Kind == other.Kind && e.Value == other.Value }

// Remove deletes a ban and reports whether it existed. It needs a majority of the nodes.
func (l *List) Remove(ctx context.Context, kind, value string) (found bool, err error) {
	e := Record{Kind: kind, Value: value}
	err = l.update(ctx, maxBytes, func(all []Record) []Record {
		// Never reset found. This function can be retried, and an earlier attempt may already have
		// removed the ban.
		found = found || slices.ContainsFunc(all, e.hasKeyOf)
		return slices.DeleteFunc(all, e.hasKeyOf)
	})
	return found, err
}

// FlappingPolicy bans client IDs that reconnect too often. If a client ID connects Connects times
// within Window, it is banned for the duration in the Ban field. The policy is disabled if Connects
// is 0. ByUser and ByAddress are described at ban.FlappingLimit.
type FlappingPolicy struct {
	Connects          int
	Window, Ban       time.Duration
	ByUser, ByAddress bool
}

// SetFlappingPolicy replaces the node's policy.
func (l *List) SetFlappingPolicy(p FlappingPolicy) {
	reason := fmt.Sprintf("connected %d times within %v", p.Connects, p.Window)
	l.broker.Access.SetFlappingLimit(ban.FlappingLimit{Connects: p.Connects, Window: p.Window, ByUser: p.ByUser, ByAddress: p.ByAddress, Ban: p.Ban, Report: func(id string) {
		now := l.clock.Now()
		select {
		case l.flapping <- Record{Kind: Client, Value: id, Reason: reason, By: "limits.flapping_connects", Flapping: true, Created: now, Until: now + p.Ban.Milliseconds()}:
		default: // the client is reported again in the next window
		}
	}})
}

// RecordFlapping stores the bans of flapping clients, in at most one batch per second, until ctx is
// done. Such a ban never replaces an existing one.
func (l *List) RecordFlapping(ctx context.Context) {
	for {
		var batch []Record
		select {
		case <-ctx.Done():
			return
		case e := <-l.flapping:
			for batch = append(batch, e); len(l.flapping) > 0 && len(batch) < cap(l.flapping); {
				batch = append(batch, <-l.flapping)
			}
		}
		storing, cancel := context.WithTimeout(ctx, 10*time.Second)
		err := l.update(storing, maxBytes/2, func(all []Record) []Record {
			for _, e := range batch {
				if !slices.ContainsFunc(all, e.hasKeyOf) {
					all = append(all, e)
				}
			}
			return all
		})
		cancel()
		if err != nil {
			l.log.Warn("failed to ban flapping clients", "clients", len(batch), "error", err)
		} else {
			l.log.Warn("banned flapping clients", "clients", len(batch), "first", batch[0].Value, "reason", batch[0].Reason)
		}
		clock.Sleep(ctx, time.Second)
	}
}
