package partition

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// A message can be offered to a second member after a failure. If it must reach only one, each
// member claims it before its client receives it, and the log decides between them.

// maxClaimIDs limits the deduplication IDs that record claims. Each claim has two.
const maxClaimIDs = 1 << 17

// AppendClaim appends a command that settles the message at offset for the partition's first group.
// Its result is 0 if a different claimant has come first, and otherwise 1. Claims are remembered
// for Settings.DedupWindow, so the command can be repeated. claimant must not be 0.
func AppendClaim(dst []byte, now int64, offset, claimant uint64) []byte {
	dst = binary.AppendUvarint(append(dst, commandVersion, kindClaim), uint64(now))
	return binary.AppendUvarint(binary.AppendUvarint(dst, offset), claimant)
}

func claimID(offset, claimant uint64) (id DedupID) {
	binary.LittleEndian.PutUint64(id[:], ^offset)
	binary.LittleEndian.PutUint64(id[8:], claimant)
	return id
}

// ReturnID returns the Message.Dedup with which a claimant appends a message again that it has won
// but not sent. Its claim is lost from then on.
func ReturnID(offset, claimant uint64) DedupID { return claimID(offset, ^claimant) }

func (m *Machine) claim(d wire.Decoder) CommandResult {
	now, offset, claimant := d.Number(), d.Uvarint(), d.Uvarint()
	if !d.Done() || claimant == 0 || now >= maxTime {
		return CommandResult{Err: ErrMalformed}
	}
	if _, isReturned := m.dedup.find(ReturnID(offset, claimant)); isReturned {
		return CommandResult{}
	} else if _, isOwn := m.dedup.find(claimID(offset, claimant)); isOwn {
		return CommandResult{Value: 1}
	} else if _, isClaimed := m.dedup.find(claimID(offset, 0)); isClaimed {
		return CommandResult{}
	}
	if offset >= m.end || len(m.groups) == 0 || m.groups[0].contains(offset) {
		return CommandResult{Value: 1} // it was dropped meanwhile, or the claim is forgotten
	}
	m.tick(now)
	for m.dedup.len() >= maxClaimIDs {
		m.dedup.expire(m.dedup.at(0).time)
	}
	m.dedup.add(claimID(offset, 0), offset, m.now)
	m.dedup.add(claimID(offset, claimant), offset, m.now)
	g, span := m.groups[0], offsetRange{offset, offset + 1}
	m.accountFor(g, causeSettled, span)
	g.failures.forget(span)
	g.done[causeSettled] += g.set(span, &m.pool)
	g.active = m.now
	m.expire()
	m.collect()
	m.markSettled(span.lo, span.hi)
	return CommandResult{Value: 1}
}
