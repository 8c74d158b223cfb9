package broker

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/millrace-mq/millrace/mqtt"
)

// Ban keeps clients from connecting. Exactly one of Client, User and Network is set.
type Ban struct {
	Client  string
	User    string // an authenticated user name
	Network netip.Prefix
	Until   int64 // node time at which the ban ends, in milliseconds; 0 means never
	// Purge deletes the retained messages and the messages queued in sessions that the matching
	// clients have published.
	Purge bool
	// PurgeNumber identifies the latest purge of the matching clients, or is 0. Later purges have
	// higher numbers. It applies even if the ban has ended; see purgeList.
	PurgeNumber uint64
	// Flapping marks an automatic ban of a client ID. Unlike other bans, it does not withhold
	// wills.
	Flapping bool
}

// banList indexes bans. The values of its maps are Ban.Until. It is immutable.
type banList struct {
	clients, users map[string]int64
	flapping       map[string]bool // the keys of clients whose bans have Flapping set
	networks       map[netip.Prefix]int64
	lengths        []int      // distinct prefix lengths in networks
	purges         *purgeList // nil if there are none
}

// newBanList indexes the bans. It returns nil if there are none.
func newBanList(all []Ban) *banList {
	if len(all) == 0 {
		return nil
	}
	l := &banList{clients: map[string]int64{}, users: map[string]int64{}, networks: map[netip.Prefix]int64{}, flapping: map[string]bool{}}
	for _, ban := range all {
		switch {
		case ban.Client != "":
			l.clients[ban.Client] = ban.Until
			l.flapping[ban.Client] = ban.Flapping
		case ban.User != "":
			l.users[ban.User] = ban.Until
		default:
			if l.networks[ban.Network] = ban.Until; !slices.Contains(l.lengths, ban.Network.Bits()) {
				l.lengths = append(l.lengths, ban.Network.Bits())
			}
		}
	}
	return l
}

// SetBans replaces all bans. It disconnects the clients that match new bans, and carries out new
// purges on this node. It must not be called from an event loop, and calls must not overlap.
func (b *Broker) SetBans(all []Ban) {
	l := newBanList(all)
	if l == nil {
		b.bans.Store(nil)
		return
	}
	l.purges = newPurgeList(all)
	old := cmp.Or(b.bans.Swap(l), new(banList))
	purges := l.purges != nil && (old.purges == nil || l.purges.latest != old.purges.latest)
	if purges || hasNewEntry(l.users, old.users) || hasNewEntry(l.networks, old.networks) {
		b.RecheckRights()
	} else if hasNewEntry(l.clients, old.clients) {
		b.recheck(func(visit func(*Client)) {
			for id := range l.clients {
				if c := b.clients.find(id); c != nil {
					visit(c)
				}
			}
		}, func(id string) bool { _, banned := l.clients[id]; return banned })
	}
	if purges {
		b.purgeRetained()
		b.purgeSessions()
		b.awaitPurge()
	}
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

// check returns an error if a ban of the client ID, user or address is in force at the given node
// time. The node's own clients are never banned. l may be nil, and the address may be invalid.
func (l *banList) check(b *Broker, now int64, id, user string, address netip.Addr) error {
	switch {
	case l == nil || b.isOwnClient(id):
		return nil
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
		return errFlapping
	}
	return nil
}
