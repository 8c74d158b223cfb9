package sessionstore

import (
	"errors"
	"fmt"
	"path"
	"regexp"
	"strconv"

	"github.com/cockroachdb/pebble/v2"

	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/session"
)

// CheckReport is the result of Check.
type CheckReport struct {
	Tables        int64
	Bytes         int64 // total size of the tables
	Sessions      int
	Subscriptions int
	Messages      int // in-flight and queued messages, summed over all sessions
	Retained      int
	// Applied holds the log index of the last entry applied by each shard's state machine.
	Applied [Machines]uint64
	// Problems lists the corruption found. Each element is a *CorruptError.
	Problems []error
}

// CorruptError describes corruption in the store, including the affected file if it is known.
type CorruptError struct {
	File   string // base name; empty if unknown
	Offset *int64 // in bytes; nil if unknown
	What   string
}

func (e *CorruptError) Error() string {
	if e.File == "" {
		return "session store: data is corrupt: " + e.What
	}
	return "session store: data is corrupt: " + e.File + ": " + e.What
}

// Check verifies the whole store without modifying it: every checksum, the key order, and every
// record of every shard. It continues after a problem where possible. The store must not be open.
func Check(o StoreOptions) CheckReport {
	c := &integrityChecker{files: map[string]bool{}}
	po := o.pebbleOptions()
	po.ReadOnly = true
	po.EventListener = &pebble.EventListener{DataCorruption: c.reportCorruptFile}
	s := newStore(&o)
	po.Cache = s.views.cache
	defer po.Cache.Unref()
	var err error
	if s.db, err = pebble.Open(o.Dir, po); err != nil {
		c.addProblem(err)
		return c.report
	}
	metrics := s.db.Metrics().Total()
	c.report.Tables, c.report.Bytes = metrics.TablesCount, metrics.TablesSize
	if err := s.db.CheckLevels(nil); err != nil {
		c.addProblem(err)
	}
	if err := s.checkFormat(); err != nil && !errors.Is(err, pebble.ErrNotFound) {
		c.addProblem(err) // the records of an unknown format cannot be checked
	} else {
		c.checkShards(s)
	}
	if err := s.db.Close(); err != nil {
		c.addProblem(err)
	}
	return c.report
}

// integrityChecker builds the report for Check. It implements LoadVisitor.
type integrityChecker struct {
	report CheckReport
	files  map[string]bool // files already reported as corrupt
}

func (c *integrityChecker) checkShards(s *Store) {
	for i := range s.machines {
		if err := s.loadMachine(i); err != nil {
			c.addProblem(fmt.Errorf("shard %d: %w", i, err))
		}
		c.report.Applied[i] = s.machines[i].index
	}
	set := NewShardSet(s, s.log, func(int) ShardLog { return nil })
	for i := range Shards {
		if err := set.Shard(i).Load(c); err != nil {
			c.addProblem(err)
		}
	}
	set.Loaded()
	set = NewLocal(s, s.log, func(int) ShardLog { return nil })
	for i := range topicShards {
		if err := set.Shard(i).Load(c); err != nil {
			c.addProblem(err)
		}
	}
}

// addProblem adds err to the report. It skips Pebble's corruption errors once reportCorruptFile has
// reported a file, to avoid duplicates.
func (c *integrityChecker) addProblem(err error) {
	if pebble.IsCorruptionError(err) && len(c.files) > 0 {
		return
	}
	c.report.Problems = append(c.report.Problems, &CorruptError{What: err.Error()})
}

// blockAt extracts the offset of a corrupt block from Pebble's error text, the only place where
// Pebble exposes it.
var blockAt = regexp.MustCompile(`block (\d+)/\d+: `)

// reportCorruptFile is Pebble's callback for a file that is missing or has a bad checksum. It
// reports each file once.
func (c *integrityChecker) reportCorruptFile(info pebble.DataCorruptionInfo) {
	file := path.Base(info.Path)
	if c.files[file] {
		return
	}
	c.files[file] = true
	e := &CorruptError{File: file, What: info.Details.Error()}
	if m := blockAt.FindStringSubmatch(e.What); m != nil {
		if at, err := strconv.ParseInt(m[1], 10, 64); err == nil {
			e.Offset = &at
		}
	}
	c.report.Problems = append(c.report.Problems, e)
}

// Session implements LoadVisitor.
func (c *integrityChecker) Session(_ uint64, n *session.Snapshot) error {
	c.report.Sessions++
	c.report.Subscriptions += len(n.Subscriptions)
	c.report.Messages += len(n.Inflight) + len(n.Waiting) + n.Packed.Len()
	return nil
}

// Retained implements LoadVisitor.
func (c *integrityChecker) Retained(m *message.Message, _ uint64) error {
	if len(m.Payload) > 0 {
		c.report.Retained++
	}
	return nil
}

// Posted implements LoadVisitor.
func (c *integrityChecker) Posted(_ OutboxOrigin, _ uint64, _ uint16, m *message.Message, _ OutboxRank) {
	m.Release()
}
