package insight

import (
	"cmp"
	"hash/maphash"
	"net"
	"net/netip"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
	"github.com/millrace-mq/millrace/internal/protocol/drop"
	"github.com/millrace-mq/millrace/mqtt"
)

// dropTable aggregates recent drops by destination and reason. Routine drops (see
// drop.Reason.Routine) are expected, such as the expiry of a message. They are kept in the second
// half of the shards, so that they do not evict entries for more serious reasons.
type dropTable [2 * dropShards]dropShard

const (
	dropShards = 8
	// maxDropStats is the maximum number of entries in a shard. When a shard is full, the least
	// recently updated half is evicted.
	maxDropStats = 500
	// dropRefreshInterval is how often the topic and the explanation of an entry are updated, in
	// milliseconds.
	dropRefreshInterval = 1000
)

type dropShard struct {
	mu    sync.Mutex
	stats map[dropStatKey]*dropStat // guarded by mu
	// Time of the last eviction, on the node's clock; guarded by mu.
	cleared int64
}

type dropStatKey struct {
	to     drop.Destination
	reason drop.Reason
}

type dropStat struct {
	count       uint64
	first, last int64 // times of the first and the last drop, on the node's clock
	refreshed   int64 // when the following fields were last set, on the node's clock
	from        netip.Addr
	topic, why  string
}

// RecordDrop counts a drop at the given node time in the entry for its destination and reason, if
// there is space. It calls describe at most once per second for each entry. That function returns
// the topic, the cause, and the client's address or nil.
func (r *Refusals) RecordDrop(e *drop.Event, now int64, describe func() (topic, why string, remote net.Addr)) {
	i := maphash.Comparable(r.seed, e.To) % dropShards
	if e.Reason.Routine() {
		i += dropShards
	}
	s := &r.drops[i]
	s.mu.Lock()
	defer s.mu.Unlock()
	key := dropStatKey{e.To, e.Reason}
	x := s.stats[key]
	if x == nil {
		if !s.makeRoom(now) {
			return
		}
		x = &dropStat{first: now, refreshed: now - dropRefreshInterval}
		s.stats[key] = x
	}
	x.count += uint64(e.Count)
	x.last = max(x.last, now)
	if now-x.refreshed < dropRefreshInterval {
		return
	}
	topic, why, remote := describe()
	x.refreshed, x.topic, x.why = now, Truncate(topic, MaxTopic), Truncate(why, 3*MaxTopic)
	if remote != nil {
		x.from = fairshare.Origin(remote)
	}
}

// makeRoom reports whether the shard has space for another entry, evicting old entries if it is
// full. It evicts at most once per dropRefreshInterval. The caller must hold the shard's mutex.
func (s *dropShard) makeRoom(now int64) bool {
	switch {
	case s.stats == nil:
		s.stats = make(map[dropStatKey]*dropStat)
	case len(s.stats) < maxDropStats:
	case now-s.cleared < dropRefreshInterval:
		return false
	default:
		var times []int64
		for _, x := range s.stats {
			times = append(times, x.last)
		}
		slices.Sort(times)
		for key, x := range s.stats {
			if x.last <= times[len(times)/2] {
				delete(s.stats, key)
			}
		}
		s.cleared = now
	}
	return true
}

// dropCodes maps each drop reason to the closest MQTT reason code, if there is one.
var dropCodes = [drop.Reasons]mqtt.ReasonCode{
	drop.SlowConsumer: mqtt.QuotaExceeded, drop.SessionQueueFull: mqtt.QuotaExceeded,
	drop.SlowNode: mqtt.QuotaExceeded, drop.RetainedFull: mqtt.QuotaExceeded, drop.QueueOverflow: mqtt.QuotaExceeded,
	drop.TooLarge: mqtt.PacketTooLarge, drop.NotAuthorized: mqtt.NotAuthorized,
}

// list returns the entries for the destination with the given name, or all entries for "".
func (t *dropTable) list(name string) (all []Refusal) {
	for i := range t {
		s := &t[i]
		s.mu.Lock()
		for key, x := range s.stats {
			if to := key.to.String(); name == "" || name == to {
				all = append(all, Refusal{
					Client: to, Address: x.from, What: MessagesDropped, Code: cmp.Or(dropCodes[key.reason], mqtt.UnspecifiedError),
					About: x.topic, Why: x.why, Times: x.count, First: x.first, Last: x.last, Drop: key.reason, To: key.to,
				})
			}
		}
		s.mu.Unlock()
	}
	return all
}
