package partition

import (
	"encoding/binary"

	"github.com/millrace-mq/millrace/internal/platform/wire"
)

// A message can be offered to a second member after a failure. If it must reach only one member,
// each member proposes a claim before its client receives the message. The first claim in the log
// wins. Claims are stored as IDs in the deduplication window.

// maxClaimIDs limits the deduplication IDs that record claims. Each claim has two or three.
const maxClaimIDs = 1 << 17

// AppendClaim appends a command that settles the message at offset for the partition's first group.
// Its result is 0 if a different claimant has come first, and otherwise 1. Claims are remembered
// for Settings.DedupWindow, so the command can be repeated. claimant must not be 0.
//
// Once a final claim has won, the message cannot be given back; see Batch.AddReturned.
func AppendClaim(dst []byte, now int64, offset, claimant uint64, isFinal bool) []byte {
	kind := byte(kindClaim)
	if isFinal {
		kind = kindFinalClaim
	}
	dst = binary.AppendUvarint(append(dst, commandVersion, kind), uint64(now))
	return binary.AppendUvarint(binary.AppendUvarint(dst, offset), claimant)
}

func claimID(offset, claimant uint64) (id DedupID) {
	binary.LittleEndian.PutUint64(id[:], ^offset)
	binary.LittleEndian.PutUint64(id[8:], claimant)
	return id
}

// returnID records that a claimant has given its message back. finalID records that its claim is
// final, so that it cannot give the message back.
func returnID(offset, claimant uint64) DedupID { return claimID(offset, ^claimant) }
func finalID(offset, claimant uint64) DedupID  { return claimID(^offset, claimant) }

// AddReturned is like Add, for a message that its claimant has won but not sent. It sets m.Dedup.
// The batch must hold no other kind of message.
//
// The claim is lost once the message is stored again. The message gets a new offset, but is
// delivered in the order of its first one. If the claim is final or forgotten, the claimant keeps
// the message instead, and the outcome is a Duplicate with the claim's offset.
func (b *Batch) AddReturned(m *Message, offset, claimant uint64) error {
	b.b[2] |= batchReturn
	m.Dedup = returnID(offset, claimant)
	_, err := b.Add(m)
	return err
}

// isKept reports whether a returned message must stay with its claimant, because the claim is final
// or forgotten. id is the message's returnID, and offset is that of the claim.
func (m *Machine) isKept(id DedupID) (offset uint64, isKept bool) {
	offset, claimant := ^binary.LittleEndian.Uint64(id[:]), ^binary.LittleEndian.Uint64(id[8:])
	_, isOwn := m.dedup.find(claimID(offset, claimant))
	// The finalID is never older than the claimID, so it is remembered at least as long.
	_, isFinal := m.dedup.find(finalID(offset, claimant))
	return offset, !isOwn || isFinal
}

// addClaimID records an ID unless it is known, and forgets the oldest IDs if there are too many.
func (m *Machine) addClaimID(id DedupID, offset uint64) {
	if _, isKnown := m.dedup.find(id); isKnown {
		return
	}
	for m.dedup.len() >= maxClaimIDs {
		m.dedup.expire(m.dedup.at(0).time)
	}
	m.dedup.add(id, offset, m.now)
}

func (m *Machine) claim(d wire.Decoder, isFinal bool) CommandResult {
	now, offset, claimant := d.Number(), d.Uvarint(), d.Uvarint()
	if !d.Done() || claimant == 0 || now >= maxTime {
		return CommandResult{Err: ErrMalformed}
	}
	if _, isReturned := m.dedup.find(returnID(offset, claimant)); isReturned {
		return CommandResult{}
	} else if _, isOwn := m.dedup.find(claimID(offset, claimant)); isOwn {
		if isFinal {
			m.addClaimID(finalID(offset, claimant), offset)
		}
		return CommandResult{Value: 1}
	} else if _, isClaimed := m.dedup.find(claimID(offset, 0)); isClaimed {
		return CommandResult{}
	}
	if offset >= m.end || len(m.groups) == 0 || m.groups[0].contains(offset) {
		// No claim is recorded: the message was dropped meanwhile, or its claim has been forgotten.
		return CommandResult{Value: 1}
	}
	m.tick(now)
	m.addClaimID(claimID(offset, 0), m.groups[0].returned.firstOffsetOf(offset)) // see recordReturn
	m.addClaimID(claimID(offset, claimant), offset)
	if isFinal {
		m.addClaimID(finalID(offset, claimant), offset)
	}
	g, span := m.groups[0], offsetRange{offset, offset + 1}
	m.accountFor(g, causeSettled, span)
	g.forget(span)
	g.done[causeSettled] += g.set(span, &m.pool)
	g.active = m.now
	m.expire()
	m.collect()
	m.markSettled(span.lo, span.hi)
	return CommandResult{Value: 1}
}
