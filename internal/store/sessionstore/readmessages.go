package sessionstore

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"

	"github.com/cockroachdb/pebble/v2"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// MessageRead asks for stored messages of one session.
type MessageRead struct {
	Session uint64
	Numbers []uint64 // from Shard.Keep; at least one, in any order
	// Found receives the messages by number. The caller must release them, also after an error. A
	// nil message is one that the log has rejected. A message is absent if it is not committed yet,
	// or has been dropped.
	Found map[uint64]*message.Message
}

// ReadMessages reads messages back from disk. It blocks, but does not wait for commits. It is safe
// for concurrent use.
func (s *Shard) ReadMessages(reads []*MessageRead) error {
	store := s.set.store
	store.reading.RLock()
	defer store.reading.RUnlock()
	if store.isClosed {
		return ErrStoreClosed
	}
	for _, r := range reads {
		slices.Sort(r.Numbers)
		r.Found = make(map[uint64]*message.Message, len(r.Numbers))
	}
	missing, err := s.readTables(slices.Clone(reads))
	if err != nil || len(missing) == 0 {
		return err
	}
	rejectedBelow := s.rejectedBelow.Load()
	hasOutcomes := s.Passed(s.rejectedUntil.Load())
	s.Last() // proposes the commands that are being delayed
	if err := store.WriteShard(s.machine); err != nil {
		return err
	}
	if missing, err = s.readTables(missing); err != nil || !hasOutcomes || s.Closed() {
		return err
	}
	for _, r := range missing {
		for _, number := range r.Numbers {
			if r.Found[number] == nil && number < rejectedBelow {
				r.Found[number] = nil
			}
		}
	}
	return nil
}

// noteRejection records that the messages stored so far may include rejected ones.
func (s *Shard) noteRejection() {
	s.mu.Lock()
	defer s.mu.Unlock()
	last := s.mu.open.generation
	if s.mu.open.empty() {
		last--
	}
	// Store rejectedUntil first. ReadMessages loads the two fields in the opposite order, so it
	// never combines a new rejectedBelow with an old rejectedUntil.
	s.rejectedUntil.Store(last)
	s.rejectedBelow.Store(s.mu.next)
}

// readTables adds the messages that Pebble has, and returns the reads that are still incomplete.
func (s *Shard) readTables(reads []*MessageRead) (missing []*MessageRead, err error) {
	items, err := s.set.store.db.NewIter(nil)
	if err != nil {
		return nil, err
	}
	l := newLoader(s, nil)
	if l.lookup, err = items.Clone(pebble.CloneOptions{}); err != nil {
		return nil, errors.Join(err, items.Close())
	}
	defer func() { _, _ = items.Close(), l.lookup.Close() }() // scanRange has reported any error
	slices.SortFunc(reads, func(x, y *MessageRead) int { return cmp.Compare(x.Session, y.Session) })
	for _, r := range reads {
		prefix := slices.Clip(appendSessionKey(nil, s.machine, r.Session, partItem))
		from, to := appendNumber(prefix, r.Numbers[0]), appendNumber(prefix, r.Numbers[len(r.Numbers)-1]+1)
		err := scanRange(items, from, to, func(key, value []byte) error {
			if len(key) != len(from) {
				return errMalformed
			}
			number := binary.BigEndian.Uint64(key[len(prefix):])
			if _, isWanted := slices.BinarySearch(r.Numbers, number); !isWanted || r.Found[number] != nil {
				return nil
			}
			var o session.SnapshotMessage
			err := l.decodeItem(number, value, &o)
			if err == nil {
				r.Found[number] = o.Message
			}
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("session store: failed to read the messages of session %d in shard %d: %w", r.Session, s.index, err)
		}
		if len(r.Found) < len(r.Numbers) {
			missing = append(missing, r)
		}
	}
	return missing, nil
}
