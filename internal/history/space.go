package history

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// Usage describes how full the history log is.
type Usage struct {
	Used     int64 // total size of the blocks, in bytes
	Capacity int64 // size in bytes up to which no block is deleted for lack of space
	// Shared is true if the log may contain messages from other nodes, or from before this node
	// started.
	Shared bool
}

const (
	// largeMessage is the minimum size in bytes of a large message. Large messages are the first to
	// be omitted when the log is nearly full.
	largeMessage = 16 << 10
	// accountSlots is the number of accounts of each kind. An account counts the bytes recorded for
	// a user, a client or a topic. A hash selects the account, so several users, clients or topics
	// can share one.
	accountSlots = 2048
	// reviewInterval is how often a recorder that omits messages checks whether space is free.
	reviewInterval = 10 * time.Second
)

// The kinds of accounts. Each small message is charged to one account of each kind.
const (
	byUser = iota
	byClient
	byTopic
	accountKinds
)

// accounts holds the uncompressed sizes of recorded messages.
type accounts struct {
	small [accountKinds][accountSlots]int64
	large int64 // total of all large messages
}

func (a *accounts) add(other *accounts) {
	for kind := range a.small {
		for i, bytes := range &other.small[kind] {
			a.small[kind][i] += bytes
		}
	}
	a.large += other.large
}

// omissions describes the messages to omit while the log is nearly full. It is immutable.
type omissions struct {
	large      bool
	heavy      [accountKinds][accountSlots]bool
	busyTopics [accountSlots]bool // topics that cannot use the allowance
	allowance  int64              // bytes per window for the quiet topics of heavy publishers
}

// spaceGuard keeps a few heavy publishers from evicting the history of all other publishers. The
// log can delete only its oldest blocks, regardless of their publishers, so the guard omits new
// messages of the heavy publishers instead. It omits messages only if the log is nearly full and a
// publisher with less traffic would benefit.
type spaceGuard struct {
	window    int64 // period in milliseconds for which messages should stay in the log
	omissions atomic.Pointer[omissions]
	room      atomic.Int64 // bytes that can be stored before the log is nearly full
	full      atomic.Bool  // the log is nearly full, counting the blocks that are queued for it

	mu        sync.Mutex
	allowance tokenBucket // guarded by mu

	// These fields are owned by the recorder's run goroutine. Bytes are counted in consecutive
	// periods whose length is the field window. The field current covers the current period, and
	// total covers the current and the previous period together.
	current, total accounts
	windowEnd      int64
}

// admit reports whether to record m. If so, it adds the size of m to charges, the accounts of the
// caller's event loop.
func (g *spaceGuard) admit(charges *accounts, now int64, client, user string, m *message.Message) bool {
	size := m.Size()
	if size >= largeMessage {
		if g.full.Load() && g.omissions.Load().large {
			return false
		}
		charges.large += int64(size)
		return true
	}
	hash := uint32(2166136261) // FNV-1a
	owner, _ := tenant.Split(client)
	for _, name := range [...]string{string(owner), user} {
		for i := range len(name) {
			hash = (hash ^ uint32(name[i])) * 16777619
		}
		hash *= 16777619 // a separator
	}
	userSlot, clientSlot, topicSlot := hash%accountSlots, m.Sender*0x9E3779B97F4A7C15>>32%accountSlots, bloomKey(m.Topic)%accountSlots
	if g.full.Load() {
		o := g.omissions.Load()
		heavy := o.heavy[byUser][userSlot] || o.heavy[byClient][clientSlot] || o.heavy[byTopic][topicSlot]
		if heavy && (o.busyTopics[topicSlot] || !g.spendAllowance(now, size, o.allowance)) {
			return false
		}
	}
	charges.small[byUser][userSlot] += int64(size)
	charges.small[byClient][clientSlot] += int64(size)
	charges.small[byTopic][topicSlot] += int64(size)
	return true
}

// spendAllowance reports whether a heavy publisher's message on a low-traffic topic can be
// recorded. Together, all such messages may use the given allowance, in bytes per g.window.
func (g *spaceGuard) spendAllowance(now int64, size int, allowance int64) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.allowance.allow(now, size, int(min(allowance*1000/g.window, 1<<30)), allowance)
}

// review updates the omissions from the log's usage and the accounts.
func (g *spaceGuard) review(now int64, u Usage) {
	if now >= g.windowEnd {
		g.total = g.current
		g.current = accounts{}
		g.windowEnd = now + g.window
	}
	o := &omissions{large: u.Shared, allowance: u.Capacity / 16}
	for kind := range g.total.small {
		list := g.total.small[kind][:]
		heaviest := slices.Max(list)
		// An account counts as heavy if it has at least limit bytes. The limit is at least half the
		// total size of all large messages, so that large messages are omitted first.
		limit := max(heaviest/2, g.total.large/2, u.Capacity/128)
		// Messages are omitted only if a light account (one below the limit) benefits. If u.Shared
		// is true, assume that the log contains light clients and topics that this node has not
		// counted. Do not assume this for users, because all clients may log in as the same user.
		hasLight := u.Shared && kind != byUser || slices.ContainsFunc(list, func(bytes int64) bool { return bytes > 0 && bytes < limit })
		for i, bytes := range list {
			o.heavy[kind][i] = hasLight && bytes >= limit
		}
		o.large = o.large || heaviest > 0
	}
	for i, bytes := range &g.total.small[byTopic] {
		o.busyTopics[i] = bytes >= u.Capacity/1024
	}
	g.omissions.Store(o)
	g.room.Store(u.Capacity/5*4 - u.Used) // the last fifth is for the messages that are not omitted
}

// reviewSpace collects the charges of all event loops and decides which messages to omit. It must
// be called on the run goroutine.
func (r *Recorder) reviewSpace() {
	g := r.space
	if g == nil {
		return
	}
	for i := range r.lanes {
		l := &r.lanes[i]
		l.mu.Lock()
		g.current.add(l.charges)
		g.total.add(l.charges)
		*l.charges = accounts{}
		l.mu.Unlock()
	}
	g.review(r.o.Now(), r.o.Usage())
	r.mu.Lock()
	defer r.mu.Unlock()
	r.checkRoom()
}

// checkRoom updates whether the log is nearly full. The caller must hold mu.
func (r *Recorder) checkRoom() {
	if g := r.space; g != nil {
		g.full.Store(g.omissions.Load() != nil && int64(r.mu.bytes) >= g.room.Load())
	}
}
