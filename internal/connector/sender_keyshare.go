package connector

import (
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// A webhook sends the messages of each partition key independently, so one key can be slow or
// stuck. Such a key must not use up the sender's buffer. It gets only a share of the buffer, and
// its other messages wait in the queue. Finished messages of other keys leave the buffer at once,
// even if a stuck message precedes them.

// maxKeyBytes limits the buffered bytes of one key.
const maxKeyBytes = 1 << 20

// keyShare returns driver.Kind.KeyShare for any kind.
func keyShare(o *config.Connector) int {
	if share := driver.KindOf(o).KeyShare; share != nil {
		return share(o)
	}
	return 0
}

// keyShares counts the unfinished messages of each key in a sender's buffer. The sender's mu guards
// it. The zero value limits nothing.
type keyShares struct {
	limit int // see keyShare
	used  map[uint64]keyUsage
}

type keyUsage struct {
	messages, bytes int
	isWaiting       bool // the queue holds back a message of the key
}

// admit counts m and returns true, unless m's key has used up its share. stored is the key under
// which the queue has stored m. It differs from m.key if partition_key has changed since. The queue
// then cannot hold back the right messages, so m is admitted without being counted.
func (s *keyShares) admit(m *outgoingMessage, stored partition.KeyHash) bool {
	if m.isInKeyShare = s.limit > 0 && stored != 0 && uint64(stored) == m.Key; !m.isInKeyShare {
		return true
	}
	if s.used == nil {
		s.used = map[uint64]keyUsage{}
	}
	u := s.used[m.Key]
	if u.messages >= s.limit || u.bytes >= maxKeyBytes {
		u.isWaiting = true
		s.used[m.Key] = u
		return false
	}
	m.keyBytes = m.size()
	u.messages++
	u.bytes += m.keyBytes
	s.used[m.Key] = u
	return true
}

// remove stops counting m. It reports whether the queue should now deliver more messages of its
// key.
func (s *keyShares) remove(m *outgoingMessage) (wantsMore bool) {
	if !m.isInKeyShare {
		return false
	}
	u := s.used[m.Key]
	u.messages--
	u.bytes -= m.keyBytes
	if u.isWaiting && u.messages <= s.limit/2 && u.bytes <= maxKeyBytes/2 {
		u.isWaiting, wantsMore = false, true
	}
	if s.used[m.Key] = u; u.messages == 0 {
		delete(s.used, m.Key)
	}
	return wantsMore
}

// closeGaps moves the finished messages to the front of the buffer, where they are released. The
// others keep their order. The caller must hold mu.
func (ps *partitionSender) closeGaps() {
	to, sent := ps.next, ps.sent
	for i := ps.next; i > ps.first; i-- {
		switch m := ps.slot(i - 1); {
		case !m.done:
			to--
			ps.ring[(i-1)%ps.capacity()], ps.ring[to%ps.capacity()] = ps.slot(to), m
		case i > ps.sent:
			// m was sent ahead of ps.sent in a trial. Moving it to the front shifts the messages
			// before it by one slot.
			sent++
		}
	}
	ps.sent = sent
}
