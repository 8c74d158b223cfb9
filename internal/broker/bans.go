package broker

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/netpoll"
	"github.com/millrace-mq/millrace/mqtt"
)

// Ban keeps clients from connecting. Exactly one of Client, User and Network is set.
type Ban struct {
	Client  string
	User    string // an authenticated user name
	Network netip.Prefix
	Until   int64 // node time at which the ban ends, in milliseconds; 0 means never
}

// banList indexes bans. The values of its maps are Ban.Until. It is immutable.
type banList struct {
	clients, users map[string]int64
	networks       map[netip.Prefix]int64
	lengths        []int // distinct prefix lengths in networks
}

// SetBans replaces all bans, and disconnects the clients that match the new bans. It does not wait
// for their connections to close, and must not be called from an event loop.
func (b *Broker) SetBans(all []Ban) {
	if len(all) == 0 {
		b.bans.Store(nil)
		return
	}
	l := &banList{clients: map[string]int64{}, users: map[string]int64{}, networks: map[netip.Prefix]int64{}}
	for _, ban := range all {
		switch {
		case ban.Client != "":
			l.clients[ban.Client] = ban.Until
		case ban.User != "":
			l.users[ban.User] = ban.Until
		default:
			if l.networks[ban.Network] = ban.Until; !slices.Contains(l.lengths, ban.Network.Bits()) {
				l.lengths = append(l.lengths, ban.Network.Bits())
			}
		}
	}
	old := cmp.Or(b.bans.Swap(l), new(banList))
	recheck := func(c *Client) {
		if conn := c.connection(); conn != nil {
			conn.conn.Loop().PostBulk((*banRecheck)(conn))
		}
	}
	if hasNewEntry(l.users, old.users) || hasNewEntry(l.networks, old.networks) {
		b.clients.each(recheck)
		return
	}
	for id := range l.clients {
		if c := b.clients.find(id); c != nil {
			recheck(c)
		}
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

// checkBans returns an error if the connection's client ID, user or address is banned. The username
// may be empty. The client ID is passed as a function so that it is computed only if there are
// bans.
func (c *Connection) checkBans(w *Worker, id func() string, user string) error {
	l, now := c.b.bans.Load(), w.turn.Now()
	if l == nil || c.b.isOwnClient(id()) {
		return nil
	}
	if isInForce(l.clients, id(), now) {
		return &mqtt.Error{Code: mqtt.Banned, Reason: "the client ID is banned"}
	}
	if isInForce(l.users, user, now) {
		return &mqtt.Error{Code: mqtt.Banned, Reason: "the user is banned"}
	}
	if len(l.lengths) == 0 {
		return nil
	}
	address := fairshare.AddressOf(c.conn.RemoteAddr())
	for _, bits := range l.lengths {
		if network, err := address.Prefix(bits); err == nil && address.IsValid() && isInForce(l.networks, network, now) {
			return &mqtt.Error{Code: mqtt.Banned, Reason: "the address is banned"}
		}
	}
	return nil
}

// banRecheck is a task that closes a connection if its client is banned.
type banRecheck Connection

func (r *banRecheck) RunTask(t *netpoll.Turn) {
	c := (*Connection)(r)
	if c.state != connLive {
		return
	}
	w, client := c.b.worker(t), c.client
	client.mu.Lock()
	user := client.user()
	client.mu.Unlock()
	if err := c.checkBans(w, client.id, user); err != nil {
		_, reason := codeAndReason(err)
		c.end = session.Kicked
		c.closeWithReason(w, mqtt.AdministrativeAction, reason, "") // DISCONNECT has no Banned code
		if c.conn.Backlog() > 0 {
			c.conn.Abort() // the client is not reading, so a graceful close would stall
		}
		c.detach(w)
	}
}
