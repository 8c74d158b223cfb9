package broker

import (
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/store/sessionstore"
)

// A standalone node has no peer that could publish the will of a clean session after a crash. It
// therefore stores a retained will as a session without an expiry interval, which the next start
// restores like any other. See "Wills of clean sessions on a single node" in docs/design/wills.md.

// storedWills tracks the connected clients with a clean session and a retained will.
type storedWills struct {
	count atomic.Int64 // len(numbers) + len(unsaved)

	mu      sync.Mutex           // acquired after all other locks
	numbers map[*Client]uint64   // session numbers of the stored wills
	unsaved map[*Client]struct{} // clients whose will waits for disk space
}

// willRecord identifies a stored will. The zero value means none.
type willRecord struct {
	shard *sessionstore.Shard
	sid   uint64
}

// batchedAndSynced lets a write share a proposal with later ones. The waiter keeps the log from
// deferring the sync.
var batchedAndSynced = sessionstore.CommitWaiters{First: absentWaiter{}, MayDelay: true}

// storeRetainedWill stores the will of a client that has just connected, if only a stored copy
// could survive a crash. Nothing waits for the write. The caller must hold c.mu.
func (ws *Wills) storeRetainedWill(c *Client) {
	will := c.sess.Will()
	if will == nil || !will.Retain || c.durable != nil || ws.b.peers != nil || ws.b.sessions == nil {
		return
	}
	var record willRecord
	if !ws.b.sessions.Full() { // the disk reserve is for the clients that free space
		record = ws.newRecord(c)
		record.write(batchedAndSynced, c, will)
	}
	s := &ws.stored
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.numbers == nil {
		s.numbers, s.unsaved = map[*Client]uint64{}, map[*Client]struct{}{}
	}
	if record.shard == nil {
		s.unsaved[c] = struct{}{}
	} else {
		s.numbers[c] = record.sid
		delete(s.unsaved, c)
	}
	s.count.Store(int64(len(s.numbers) + len(s.unsaved)))
}

func (ws *Wills) shardOf(c *Client) *sessionstore.Shard {
	return ws.b.sessions.Shard(sessionstore.ShardOf(c.id()))
}

func (ws *Wills) newRecord(c *Client) willRecord {
	shard := ws.shardOf(c)
	return willRecord{shard, shard.NewSession()}
}

// takeRecord returns the stored will of a connection that ends. The caller becomes responsible for
// deleting it, and must hold c.mu.
func (ws *Wills) takeRecord(c *Client) willRecord {
	s := &ws.stored
	if s.count.Load() == 0 {
		return willRecord{}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	sid, isStored := s.numbers[c]
	delete(s.numbers, c)
	delete(s.unsaved, c)
	s.count.Store(int64(len(s.numbers) + len(s.unsaved)))
	if !isStored {
		return willRecord{}
	}
	return willRecord{ws.shardOf(c), sid}
}

// storeForRestart stores the will of a clean session that a stopping node disconnects, so that the
// node publishes it after the restart. It returns false if there is no disk space. The caller must
// hold c.mu.
func (ws *Wills) storeForRestart(c *Client, will *session.Will) bool {
	record := ws.takeRecord(c)
	if record.shard == nil {
		if !ws.b.sessions.Grow(len(will.Topic) + len(will.Payload)) {
			return false
		}
		record = ws.newRecord(c)
	}
	record.write(sessionstore.CommitWaiters{}, c, will)
	return true
}

// unsavedWillsPerStep limits the wills that one call of storeUnsaved writes.
const unsavedWillsPerStep = 10_000

// storeUnsaved stores some of the wills whose clients connected while disk space was low.
func (ws *Wills) storeUnsaved() {
	s := &ws.stored
	if s.count.Load() == 0 || ws.b.sessions.Full() {
		return
	}
	var clients []*Client
	s.mu.Lock()
	for c := range s.unsaved {
		if clients = append(clients, c); len(clients) == unsavedWillsPerStep {
			break
		}
	}
	s.mu.Unlock()
	for _, c := range clients {
		c.mu.Lock()
		if s.isUnsaved(c) { // it may have disconnected meanwhile
			ws.storeRetainedWill(c)
		}
		c.mu.Unlock()
	}
}

func (s *storedWills) isUnsaved(c *Client) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	_, isUnsaved := s.unsaved[c]
	return isUnsaved
}

// write stores the will of c. The caller must hold c.mu.
func (r willRecord) write(w sessionstore.CommitWaiters, c *Client, will *session.Will) {
	head := session.Snapshot{ClientID: c.id(), User: c.user(), Version: c.sess.Head().Version, Will: will}
	r.shard.Head(w, r.sid, &head)
}

// remove deletes the stored will, if there is one. It may be called from any goroutine.
func (r willRecord) remove(w sessionstore.CommitWaiters) {
	if r.shard != nil {
		r.shard.DeleteSession(w, r.sid, nil)
	}
}
