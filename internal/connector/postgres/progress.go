package postgres

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/connector/driver"
	"github.com/millrace-mq/millrace/internal/queues"
	"github.com/millrace-mq/millrace/internal/store/partition"
)

// The number of messages written is recorded twice: in the database, with the rows, and in the
// consumer group's partition.Checkpoint, with the settlements. Each transaction compares the two:
//
//   - Equal: all is well.
//   - The database has fewer: it has lost commits in a failover or a restore. The sender rewrites
//     the messages that the queue retains, and reports the rest as lost.
//   - The database has more, and the last message written is in this queue: an earlier commit
//     succeeded, but its response or its settlement was lost.
//   - The database has more, and that message is not in this queue: a copy of this data directory
//     writes to the same row, or the directory was reverted. The offsets in the row say nothing
//     about this queue, so the sender moves to a new row.

const (
	// verifyInterval is how often an idle sender that retains messages compares the counts.
	verifyInterval = 10 * time.Second
	// marksPerPeriod is the number of steps in which retained messages are released per
	// keep_written.
	marksPerPeriod = 32
	// maxFailedRewrites is the number of consecutive failures that still count as bad messages.
	maxFailedRewrites = 8
	// rewritesPerGrowth is the number of rewritten messages that enlarge the next batch by one.
	rewritesPerGrowth = 16
)

// writeProgress is a row of progressTable.
type writeProgress struct {
	done    [][2]uint64 // half-open ranges of the offsets that are written or settled
	written uint64      // number of messages written
	// The last message written; see digestOf.
	lastOffset uint64
	lastDigest int64
}

func decodeProgress(rows [][][]byte) (p writeProgress, err error) {
	if len(rows) != 1 {
		return p, fmt.Errorf("table %s: cannot read the row that records the connector's progress, because a trigger or row-level security policy hides that row", progressTable)
	}
	// Convert the text of the PostgreSQL multirange, such as {[0,7),[9,12)}, to a JSON array by
	// replacing its brackets.
	row := rows[0]
	err = json.Unmarshal([]byte(strings.NewReplacer("{", "[", "}", "]", ")", "]").Replace(string(row[0]))), &p.done)
	if err == nil {
		_, err = fmt.Sscan(fmt.Sprintf("%s %s %s", row[1], row[2], row[3]), &p.written, &p.lastOffset, &p.lastDigest)
	}
	if err != nil {
		return p, fmt.Errorf("table %s: the connector's row is not in Millrace format; restore it from a backup: %w", progressTable, err)
	}
	return p, nil
}

// skipDone returns the lowest offset from the given one on that is not done.
func (p *writeProgress) skipDone(offset uint64) uint64 {
	if i := slices.IndexFunc(p.done, func(r [2]uint64) bool { return r[0] <= offset && offset < r[1] }); i >= 0 {
		return p.done[i][1]
	}
	return offset
}

// selectFresh returns the messages that are not written yet.
func (p *writeProgress) selectFresh(list []*driver.Outgoing) (fresh []*driver.Outgoing) {
	seen := make(map[uint64]bool, len(list))
	for _, m := range list {
		if p.skipDone(m.Offset) == m.Offset && !seen[m.Offset] {
			fresh, seen[m.Offset] = append(fresh, m), true
		}
	}
	return fresh
}

// digestOf distinguishes the messages that two copies of a queue store at the same offset.
func digestOf(topic, payload []byte, storedAt int64) int64 {
	return storedAt<<32 | int64(crc32.Update(crc32.ChecksumIEEE(topic), crc32.IEEETable, payload))
}

// writeRecord is a sender's copy of its group's checkpoint.
type writeRecord struct {
	checkpoint queues.GroupCheckpoint
	isDurable  bool // checkpoint.Writer is known to be committed
	isChanged  bool // the checkpoint must be sent with the next settlements
	marks      []writtenMark
	end        uint64 // one more than the highest offset written
	// rewriteBatch limits the first transaction of a rowRepair, after a larger one has timed out.
	rewriteBatch int
}

// writtenMark records that no message below an offset was written after a time.
type writtenMark struct {
	at     time.Time
	offset uint64
}

// recordSent records that the message at offset was written. A delayed or retried message is
// written after messages with higher offsets. The marks and the checkpoint are then lowered to its
// offset, so that the queue retains it too.
func (w *writeRecord) recordSent(offset uint64) {
	w.end = max(w.end, offset+1)
	for i := len(w.marks) - 1; i >= 0 && w.marks[i].offset > offset; i-- {
		w.marks[i].offset = offset
	}
	if c := &w.checkpoint; c.Retains && c.RetainFrom > offset {
		c.RetainFrom, w.isChanged = offset, true
	}
}

// takeChange returns the checkpoint if it has changed since the last call, and otherwise nil.
func (w *writeRecord) takeChange() *queues.GroupCheckpoint {
	if !w.isChanged {
		return nil
	}
	w.isChanged = false
	return new(w.checkpoint)
}

func (pw *postgresWriter) currentCheckpoint() (c queues.GroupCheckpoint, isDurable bool) {
	pw.mu.Lock()
	defer pw.mu.Unlock()
	return pw.written.checkpoint, pw.written.isDurable
}

func (pw *postgresWriter) writtenEnd() uint64 {
	pw.mu.Lock()
	defer pw.mu.Unlock()
	return pw.written.end
}

// recordWritten sets the checkpoint's count to that of the database.
func (pw *postgresWriter) recordWritten(count uint64) {
	pw.mu.Lock()
	defer pw.mu.Unlock()
	w := &pw.written
	w.checkpoint.Written, w.isChanged = count, w.isChanged || w.checkpoint.Written != count
}

// loadCheckpoint reads the group's checkpoint. If that has no writer, or fork is true, it commits a
// new one, which stands for a new row in progressTable. heir, unless 0, replaces only the writer.
func (pw *postgresWriter) loadCheckpoint(ctx context.Context, fork bool, heir uint64) error {
	ps := pw.ps
	if err := ps.CommitSettlements(ctx); err != nil { // includes those of an earlier sender
		return err
	}
	group := ps.Group()
	if group.Name == "" {
		return driver.ErrNotLeader
	}
	c := queues.GroupCheckpoint{Checkpoint: group.Checkpoint, GroupID: group.ID, Tenure: ps.Tenure()}
	if c.Writer == 0 || fork {
		c.Checkpoint = partition.Checkpoint{Writer: pw.tagWriter(rand.Uint64())}
	} else if heir != 0 {
		c.Writer = heir
	}
	if keeps := pw.c.Settings.KeepWritten > 0; c.Retains != keeps {
		c.Retains, c.RetainFrom = keeps, group.Floor
	}
	pw.mu.Lock()
	pw.written = writeRecord{checkpoint: c, isChanged: c.Checkpoint != group.Checkpoint, end: group.AcknowledgedEnd}
	pw.mu.Unlock()
	if err := ps.CommitSettlements(ctx); err != nil {
		return err
	}
	pw.mu.Lock()
	defer pw.mu.Unlock()
	pw.written.isDurable = true
	return nil
}

// needsSpace reports whether the written messages must give way to a backlog.
func (pw *postgresWriter) needsSpace() bool {
	isDiskLow := pw.c.IsDiskLow
	return isDiskLow != nil && isDiskLow() || pw.ps.Partition().CrowdsShare()
}

// ReleaseUnverified frees retained messages without asking the database, if the disk is running
// full.
func (pw *postgresWriter) ReleaseUnverified() {
	ps := pw.ps
	group := ps.Group()
	c := queues.GroupCheckpoint{Checkpoint: group.Checkpoint, GroupID: group.ID, Tenure: ps.Tenure()}
	_, isLoaded := pw.currentCheckpoint()
	switch {
	case !c.Retains:
		return
	case !pw.needsSpace():
		return
	case isLoaded:
		pw.releaseWritten(group.Floor)
		ps.Settle()
		return
	default:
		c.RetainFrom = max(group.Floor, group.AcknowledgedEnd)
	}
	ps.Partition().SettleAll(nil, queues.Done, pw.c.Now(), &c, nil)
}

// releaseWritten stops retaining the messages that were written more than keep_written ago, or all
// of them if the disk is running full. Call it only after the database's count was verified.
func (pw *postgresWriter) releaseWritten(floor uint64) {
	now, keep := time.Now(), pw.c.Settings.KeepWritten
	if pw.needsSpace() {
		keep = 0
	}
	pw.mu.Lock()
	defer pw.mu.Unlock()
	w := &pw.written
	if n := len(w.marks); n == 0 || now.Sub(w.marks[n-1].at) >= keep/marksPerPeriod {
		w.marks = append(w.marks, writtenMark{now, max(floor, w.end)})
	}
	for ; len(w.marks) > 0 && now.Sub(w.marks[0].at) >= keep; w.marks = w.marks[1:] {
		if w.checkpoint.Retains && w.marks[0].offset > w.checkpoint.RetainFrom {
			w.checkpoint.RetainFrom, w.isChanged = w.marks[0].offset, true
		}
	}
}

// source returns the key of the partition's row in progressTable.
func (s *postgresSink) source() string {
	c, _ := s.writer.currentCheckpoint()
	return s.sourceOf(c.Writer)
}

func (s *postgresSink) sourceOf(writer uint64) string {
	return fmt.Sprintf("%s/%d/%016x", s.c.Name, s.w.Partition().Number, writer)
}

// beginVerified implements beginFunc. It first resolves any difference between the database's count
// and the checkpoint.
func (s *postgresSink) beginVerified(ctx context.Context) (*batchTransaction, error) {
	ps := s.w
	for ctx.Err() == nil {
		// A seek resets the checkpoint, so messages that are delivered again are written again.
		group := ps.Group()
		c, isDurable := s.writer.currentCheckpoint()
		if !isDurable || c.GroupID != group.ID {
			if err := s.writer.loadCheckpoint(ctx, false, 0); err != nil {
				return nil, err
			}
			continue
		}
		if s.writer.isInherited(c.Writer) {
			if err := s.inheritProgress(ctx, c.Checkpoint); err != nil {
				return nil, err
			}
			continue
		}
		t, err := s.lockProgress(ctx)
		if err != nil {
			return nil, err
		}
		isOwn := t.written == c.Written
		if t.written > c.Written {
			if isOwn, err = s.hasMessage(t.lastOffset, t.lastDigest); err != nil {
				return nil, err
			}
		}
		if isOwn {
			t.floor, s.verifiedAt = group.Floor, time.Now()
			s.writer.releaseWritten(group.Floor)
			return t, nil
		}
		err = s.rollBack(ctx)
		if err == nil && t.written < c.Written {
			err = s.rewriteLost(ctx, t.writeProgress, c.Written)
		} else if err == nil {
			err = s.fork(ctx)
		}
		if err != nil {
			return nil, err
		}
	}
	return nil, ctx.Err()
}

// verifyIfDue lets an idle sender notice that the database has lost rows, while the queue still
// retains them.
func (s *postgresSink) verifyIfDue(ctx context.Context) error {
	if time.Since(s.verifiedAt) < verifyInterval {
		return nil
	}
	group := s.w.Group()
	if c := group.Checkpoint; c.Written == 0 || !s.verifiedAt.IsZero() && (!c.Retains || c.RetainFrom >= max(group.Floor, s.writer.writtenEnd())) {
		return nil
	}
	if c, isDurable := s.writer.currentCheckpoint(); isDurable {
		reading, cancel := context.WithTimeout(ctx, s.c.Settings.Timeout)
		defer cancel()
		rows, err := s.conn.query(reading, countWrittenSQL, s.source())
		if err != nil {
			return &driver.OutageError{Err: fmt.Errorf("table %s: %w", progressTable, err)}
		} else if string(rows[0][0]) == fmt.Sprint(c.Written) {
			s.verifiedAt = time.Now()
			s.writer.releaseWritten(group.Floor)
			s.w.Settle()
			return nil
		}
	}
	s.writer.verifying.Store(true)
	defer s.writer.verifying.Store(false)
	if _, err := s.write(ctx, nil, s.beginVerified); err != nil {
		return &driver.OutageError{Err: errors.New(err.Error())}
	}
	s.w.Settle()
	return nil
}

// hasMessage reports whether the partition has a message with the given offset and digest.
func (s *postgresSink) hasMessage(offset uint64, digest int64) (bool, error) {
	ps := s.w
	list, _, err := ps.Partition().Peek(offset, 1, 1)
	if err == nil && (len(list) == 0 || list[0].Offset != offset) {
		list, _, err = ps.Partition().PeekAcknowledged(ps.Group().Name, offset, 1, 1)
	}
	return len(list) == 1 && list[0].Offset == offset && digestOf(list[0].Message.Topic, list[0].Message.Payload, list[0].Time) == digest, err
}

// fork moves the sender to a new row in progressTable.
func (s *postgresSink) fork(ctx context.Context) error {
	c, old := s.c, s.source()
	if err := s.writer.loadCheckpoint(ctx, true, 0); err != nil {
		return err // a deposed leader ends here
	}
	// With deferred syncs, a power loss can take written messages from the queue.
	if !c.DefersSyncs {
		s.c.ForkedAt.Store(c.Now())
	}
	c.Log.Warn("the connector's progress row records messages that this node does not have, so it continues with a new row and skips nothing; "+
		"if this data directory is a copy of another node's, stop the node and run `millrace data new-identity`",
		"connector", c.Name, "partition", s.w.Partition().Number, "old_row", old, "new_row", s.source())
	return nil
}

// rewriteLost writes the retained messages that are missing from the given progress, reports the
// others as lost, and raises the database's count to want.
func (s *postgresSink) rewriteLost(ctx context.Context, found writeProgress, want uint64) error {
	ps := s.w
	if err := ps.CommitSettlements(ctx); err != nil {
		return err
	}
	r := &rowRepair{postgresSink: s, want: want, batchSize: cmp.Or(s.writer.written.rewriteBatch, driver.MaxWindow)}
	if err := r.run(ctx, &found); err != nil {
		return fmt.Errorf("failed to rewrite rows that the database has lost: %s", err.Error())
	}
	t, err := s.lockProgress(ctx)
	if err != nil {
		return err
	}
	t.written = max(t.written, want)
	if err := s.commit(ctx, t, nil); err != nil {
		return err
	}
	lost := want - found.written - min(r.rewritten+r.deadLettered, want-found.written)
	s.writer.written.rewriteBatch = 0
	if lost > 0 {
		s.c.Lost.Add(int64(lost))
		s.c.LostAt.Store(s.c.Now())
	}
	s.c.Log.Warn("the database has lost committed rows, probably in a failover or a restore",
		"connector", s.c.Name, "partition", ps.Partition().Number, "messages_rewritten", r.rewritten, "messages_dead_lettered", r.deadLettered, "messages_lost", lost)
	return nil
}

// rowRepair is one attempt to rewrite retained messages. As in normal delivery, a message that
// fails while others succeed is dead-lettered.
type rowRepair struct {
	*postgresSink
	want                    uint64 // the checkpoint's count
	batchSize               int
	failed                  []failedRewrite // since the last success
	rewritten, deadLettered uint64
}

type failedRewrite struct {
	queues.StoredMessage
	err error
}

func (r *rowRepair) run(ctx context.Context, found *writeProgress) error {
	ps := r.w
	for from := uint64(0); len(r.failed) <= maxFailedRewrites; {
		ps.RecordActivity()
		stored, _, err := ps.Partition().PeekAcknowledged(ps.Group().Name, found.skipDone(from), r.batchSize, driver.MaxBytes/2)
		if err != nil {
			return err
		} else if len(stored) == 0 {
			return r.deadLetterFailed(ctx)
		}
		used, err := r.rewrite(ctx, stored)
		if err != nil {
			r.writer.written.rewriteBatch = max(1, len(stored)/2)
			return err
		} else if used > 0 {
			from = stored[used-1].Offset + 1
		}
	}
	return r.failed[0].err
}

// rewrite writes the first of the stored messages in one transaction, and returns how many it has
// dealt with.
func (r *rowRepair) rewrite(ctx context.Context, stored []queues.StoredMessage) (used int, err error) {
	var last *batchTransaction
	list, used, release := r.w.LoadStored(stored)
	defer release()
	rejections, err := r.write(ctx, list, func(ctx context.Context) (t *batchTransaction, err error) {
		t, err = r.lockProgress(ctx)
		if err == nil {
			t.maxWritten, last = r.want, t
		}
		return t, err
	})
	switch _, isRowError := errors.AsType[*rowError](err); {
	case isRowError && used > 1:
		r.batchSize = used / 2
		return 0, nil
	case isRowError:
		r.failed = append(r.failed, failedRewrite{stored[0], err})
		return 1, r.WriteNothing(ctx)
	case err != nil:
		return 0, err
	}
	r.batchSize, r.rewritten = min(r.batchSize+1+r.batchSize/rewritesPerGrowth, driver.MaxWindow), r.rewritten+uint64(len(last.fresh))
	r.c.Rewritten.Add(int64(len(last.fresh)))
	for _, k := range stored[:used] {
		if why := rejections[k.Offset]; why != nil {
			r.failed = append(r.failed, failedRewrite{k, why})
		}
	}
	if len(last.fresh)+len(rejections) == 0 {
		return used, nil
	}
	return used, r.deadLetterFailed(ctx)
}

func (r *rowRepair) deadLetterFailed(ctx context.Context) error {
	for _, k := range r.failed {
		// If there is no room for it, the message counts as lost.
		if err := r.w.Partition().DeadLetterAcknowledged(ctx, r.w.Group().Name, &k.StoredMessage, k.err.Error()); err == nil {
			r.deadLettered++
			r.c.DeadLettered.Add(1)
		} else if !errors.Is(err, partition.ErrFull) {
			return err
		}
		r.w.RecordActivity()
	}
	r.failed = nil
	return nil
}
