// Package ban decides whether a client is banned or is flapping. Times are in milliseconds on the
// node's clock.
package ban

import (
	"cmp"
	"iter"
	"maps"
	"net/netip"
	"slices"

	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/mqtt"
)

// Ban keeps clients from connecting. Exactly one of Client, User, Tenant and Network is set.
type Ban struct {
	Client  string
	User    string // an authenticated user name
	Tenant  tenant.ID
	Network netip.Prefix
	// Deleting means that the data of Tenant is being deleted, and must not grow.
	Deleting bool
	Until    int64 // node time at which the ban ends, in milliseconds; 0 means never
	// Purge deletes the retained messages and the messages queued in sessions that the matching
	// clients have published.
	Purge bool
	// PurgeNumber identifies the latest purge of the matching clients, or is 0. Later purges have
	// higher numbers. It applies even if the ban has ended.
	PurgeNumber uint64
	// Flapping marks an automatic ban of a client ID. Unlike other bans, it does not withhold
	// wills.
	Flapping bool
}

// Index finds the bans of a client. It is immutable. The values of its maps are Ban.Until.
type Index struct {
	clients, users map[string]int64
	flapping       map[string]bool // the keys of clients whose bans have Flapping set
	tenants        map[tenant.ID]int64
	deleting       map[tenant.ID]bool
	networks       map[netip.Prefix]int64
	lengths        []int // distinct prefix lengths in networks
}

// NewIndex indexes the bans. It returns nil if there are none.
func NewIndex(all []Ban) *Index {
	if len(all) == 0 {
		return nil
	}
	l := &Index{clients: map[string]int64{}, users: map[string]int64{}, networks: map[netip.Prefix]int64{}, flapping: map[string]bool{}}
	l.tenants, l.deleting = map[tenant.ID]int64{}, map[tenant.ID]bool{}
	for _, ban := range all {
		switch {
		case ban.Client != "":
			l.clients[ban.Client] = ban.Until
			l.flapping[ban.Client] = ban.Flapping
		case ban.User != "":
			l.users[ban.User] = ban.Until
		case ban.Tenant != "":
			l.tenants[ban.Tenant] = ban.Until
			l.deleting[ban.Tenant] = ban.Deleting
		default:
			l.networks[ban.Network] = ban.Until
			if !slices.Contains(l.lengths, ban.Network.Bits()) {
				l.lengths = append(l.lengths, ban.Network.Bits())
			}
		}
	}
	return l
}

// hasNewEntry reports whether next contains a ban that is missing from old or has a different end
// time in old.
func hasNewEntry[K comparable](next, old map[K]int64) bool {
	for key, until := range next {
		if before, ok := old[key]; !ok || before != until {
			return true
		}
	}
	return false
}

func isInForce[K comparable](bans map[K]int64, key K, now int64) bool {
	until, ok := bans[key]
	return ok && (until == 0 || now < until)
}

// Check returns an error if a ban of the global client ID, its tenant, the user or the address is
// in force at the given node time. l may be nil, and the address may be invalid.
func (l *Index) Check(now int64, id, user string, address netip.Addr) error {
	switch t, _ := tenant.Split(id); {
	case l == nil:
		return nil
	case isInForce(l.tenants, t, now):
		return &mqtt.Error{Code: mqtt.Banned, Reason: "the tenant is suspended"}
	case isInForce(l.clients, id, now) && !l.flapping[id]:
		return &mqtt.Error{Code: mqtt.Banned, Reason: "the client ID is banned"}
	case isInForce(l.users, user, now):
		return &mqtt.Error{Code: mqtt.Banned, Reason: "the user is banned"}
	}
	for _, bits := range l.lengths {
		if network, err := address.Prefix(bits); err == nil && address.IsValid() && isInForce(l.networks, network, now) {
			return &mqtt.Error{Code: mqtt.Banned, Reason: "the address is banned"}
		}
	}
	if isInForce(l.clients, id, now) {
		return ErrFlapping
	}
	return nil
}

// Compare reports which kinds of bans are new or changed since old, which may be nil.
func (l *Index) Compare(old *Index) (ofClientIDs, ofOthers bool) {
	old = cmp.Or(old, new(Index))
	return hasNewEntry(l.clients, old.clients), hasNewEntry(l.users, old.users) || hasNewEntry(l.networks, old.networks)
}

// IsDeleting reports whether a tenant has a ban with Deleting set.
func (l *Index) IsDeleting(t tenant.ID) bool { return l.deleting[t] }

// NewTenants returns the tenants whose bans are new or changed since old, which may be nil.
func (l *Index) NewTenants(old *Index) map[tenant.ID]bool {
	changed := map[tenant.ID]bool{}
	for t, until := range l.tenants {
		if before, ok := cmp.Or(old, new(Index)).tenants[t]; !ok || before != until {
			changed[t] = true
		}
	}
	return changed
}

// ClientIDs returns the client IDs that have a ban, even one that has ended.
func (l *Index) ClientIDs() iter.Seq[string] { return maps.Keys(l.clients) }

// HasClientID reports whether id is among the ClientIDs.
func (l *Index) HasClientID(id string) bool {
	_, found := l.clients[id]
	return found
}
