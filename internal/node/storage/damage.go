package storage

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/store/wal"
)

const (
	// The delay between repair attempts doubles from minRepairDelay up to maxRepairDelay.
	minRepairDelay = 50 * time.Millisecond
	maxRepairDelay = 30 * time.Second
	// firstScrubDelay is the longest time from startup to the first scrub. A scrub reads and
	// verifies all stored data. Without this limit, a node that restarts daily might never be
	// scrubbed.
	firstScrubDelay = 10 * time.Minute
	// scrubBurst is the number of bytes that a scrub reads between two pauses.
	scrubBurst = 1 << 20
)

// healer holds the state of the goroutines that find and repair damage.
type healer struct {
	ctx     context.Context // canceled by Storage.Close
	stop    context.CancelFunc
	running sync.WaitGroup

	scrubs, repairs atomic.Uint64
	lastRepair      atomic.Pointer[time.Time]
	tableDamage     atomic.Pointer[error]    // found by the last scrub, or nil
	blockedGroups   atomic.Pointer[[]uint64] // Raft groups with data that could not be repaired
}

// DamageReport describes the damage that a running node has found in its data.
type DamageReport struct {
	Problems    []error   // one for each file that is still damaged
	Logs        []string  // names of the logs with data that could not be repaired yet
	Quarantined []string  // directories in node.data_dir that rebuilds have left
	LastRepair  time.Time // zero if there was none since startup
	// Scrubs and Repairs count completed scrubs and repairs of the log since startup.
	Scrubs, Repairs uint64
}

// ReportDamage returns the current DamageReport. Each call lists the data directory, to find
// quarantined data.
func (s *Storage) ReportDamage() DamageReport {
	h := &s.healer
	r := DamageReport{Problems: s.WAL.ListDamage(), Scrubs: h.scrubs.Load(), Repairs: h.repairs.Load()}
	r.Quarantined, _ = s.Dir.ListQuarantined() // a failing disk raises its own alarm
	if err := h.tableDamage.Load(); err != nil {
		r.Problems = append(r.Problems, *err)
	}
	if at := h.lastRepair.Load(); at != nil {
		r.LastRepair = *at
	}
	if groups := h.blockedGroups.Load(); groups != nil {
		for _, group := range *groups {
			r.Logs = append(r.Logs, s.Replicas.LogName(group))
		}
	}
	return r
}

// keepRepairingLog repairs damage in the write-ahead log as it is found, until the log stops or
// Close is called. peers is nil on a standalone node.
func (s *Storage) keepRepairingLog(log *slog.Logger, peers *replicas.Peers) {
	h := &s.healer
	var retry <-chan time.Time
	for delay := minRepairDelay; ; delay = min(2*delay, maxRepairDelay) {
		select {
		case <-h.ctx.Done():
			return
		case <-s.WAL.DamageFound():
			delay = minRepairDelay
		case <-retry:
		}
		unreadable, err := s.WAL.ResolveDamage()
		if err != nil {
			return // watchFailures reports the error
		}
		if s.repairRecords(log, peers, unreadable) > 0 {
			delay = minRepairDelay
		}
		retry = time.After(delay)
		if len(s.WAL.ListDamage()) == 0 {
			retry = nil
			h.repairs.Add(1)
			h.lastRepair.Store(new(time.Now()))
			log.Warn("write-ahead log repaired without data loss; check the disk")
		}
	}
}

// repairRecords fetches intact copies of the damaged records from peers, and returns how many
// records it repaired. For each record that it cannot repair, it starts a snapshot and a log
// compaction. These may make the damaged record unnecessary.
func (s *Storage) repairRecords(log *slog.Logger, peers *replicas.Peers, records []wal.DamagedRecord) (repaired int) {
	var blocked []uint64
	for _, r := range records {
		g := s.logs.Group(r.Group)
		switch {
		case s.healer.ctx.Err() != nil:
			return repaired
		case !r.Snapshot:
			err := s.Member.RepairEntry(s.healer.ctx, r)
			if err == nil {
				repaired++
				continue
			}
			log.Warn("failed to repair a log entry, retrying", "group", r.Group, "entry", r.Index, "error", err)
		case g != nil:
			g.AdvancePast(r.Index)
			if peers != nil {
				peers.RequestAdvance(r.Group, r.Index)
			}
		}
		if !slices.Contains(blocked, r.Group) {
			blocked = append(blocked, r.Group)
			if g != nil {
				g.ForceCompaction()
			}
		}
	}
	s.healer.blockedGroups.Store(&blocked)
	return repaired
}

// keepScrubbing verifies all stored data periodically, until Close is called. The goroutine sleeps
// from one scrub to the next, unless a rebuild is due.
func (s *Storage) keepScrubbing(log *slog.Logger, cfg config.Storage) {
	h := &s.healer
	for next := time.Now().Add(min(cfg.ScrubInterval, firstScrubDelay)); clock.Sleep(h.ctx, time.Until(next)); {
		err := s.scrubData(int64(cfg.ScrubRate))
		next = time.Now().Add(cfg.ScrubInterval)
		switch {
		case h.ctx.Err() != nil:
		case err == nil:
			h.scrubs.Add(1)
			h.tableDamage.Store(nil)
		case !IsDamage(err) || s.WAL.Err() != nil:
			log.Warn("failed to complete the background check (scrub) of the data directory", "error", err)
		default:
			log.Error("session store is damaged", "error", err)
			h.scrubs.Add(1)
			h.tableDamage.Store(&err)
			// A cluster node must stop so that it can be rebuilt from its peers. That is not
			// urgent, because the node still works despite the damage. Keep checking until the next
			// scrub, and stop the node only when no Raft group would lose its quorum as a result.
			for ok := s.clustered; ok; ok = time.Until(next) > maxRepairDelay && clock.Sleep(h.ctx, maxRepairDelay) {
				if s.canSpareNode() {
					s.fail(err)
					return
				}
			}
		}
	}
}

// scrubData reads the log and the tables once, at up to rate bytes per second. It returns an error
// if the tables are damaged. Damage in the log causes no error here, because the log reports it to
// keepRepairingLog.
func (s *Storage) scrubData(rate int64) error {
	ctx, unpaced := s.healer.ctx, int64(0)
	pace := func(bytes int64) error {
		unpaced += bytes
		if unpaced >= scrubBurst {
			clock.Sleep(ctx, time.Duration(unpaced)*time.Second/time.Duration(rate))
			unpaced = 0
		}
		return ctx.Err()
	}
	for cursor := new(wal.ScrubCursor); ; {
		bytes, err := s.WAL.Scrub(cursor)
		if err == nil {
			err = pace(bytes)
		}
		if err != nil {
			return err
		}
		if bytes == 0 {
			break
		}
	}
	if s.Sessions == nil {
		return nil
	}
	return s.Sessions.Tables.Scrub(pace)
}
