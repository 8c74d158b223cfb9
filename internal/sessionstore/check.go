package sessionstore

import (
	"errors"
	"fmt"
	"path"
	"regexp"
	"strconv"

	"github.com/cockroachdb/pebble/v2"

	"github.com/millrace-mq/millrace/internal/message"
	"github.com/millrace-mq/millrace/internal/session"
)

// CheckReport is what Check found.
type CheckReport struct {
	Tables        int64
	Bytes         int64 // of the tables
	Sessions      int
	Subscriptions int
	Messages      int // in flight and waiting, for each session
	Retained      int
	// Applied is the index of the last entry that each machine contains.
	Applied [Machines]uint64
	// Problems are damages, each a CorruptError.
	Problems []error
}

// CorruptError names what is wrong with the applied state, and the file as far as that is known.
type CorruptError struct {
	File   string // without its folder; empty: not known
	Offset *int64 // in bytes; nil: not known
	What   string
}

func (e *CorruptError) Error() string {
	if e.File == "" {
		return "state: corrupt: " + e.What
	}
	return "state: corrupt: " + e.File + ": " + e.What
}

// Check reads the whole applied state without changing it: every checksum, the order of the keys,
// and every record of every shard. It goes on after a problem as well as it can. Nobody may have
// the store open.
func Check(o StoreOptions) CheckReport {
	c := &integrityChecker{files: map[string]bool{}}
	po := o.pebble()
	po.ReadOnly = true
	po.EventListener = &pebble.EventListener{DataCorruption: c.corruption}
	s := newStore(&o)
	var err error
	if s.db, err = pebble.Open(o.Dir, po); err != nil {
		c.problem(err)
		return c.report
	}
	metrics := s.db.Metrics().Total()
	c.report.Tables, c.report.Bytes = metrics.TablesCount, metrics.TablesSize
	if err := s.db.CheckLevels(nil); err != nil {
		c.problem(err)
	}
	if err := s.checkFormat(); err != nil && !errors.Is(err, pebble.ErrNotFound) {
		c.problem(err) // what is in it, nobody can tell
	} else {
		c.shards(s)
	}
	if err := s.db.Close(); err != nil {
		c.problem(err)
	}
	return c.report
}

// integrityChecker counts what a Check finds. It is a LoadVisitor.
type integrityChecker struct {
	report CheckReport
	files  map[string]bool // that were reported
}

func (c *integrityChecker) shards(s *Store) {
	for i := range s.machines {
		if err := s.machine(i); err != nil {
			c.problem(fmt.Errorf("shard %d: %w", i, err))
		}
		c.report.Applied[i] = s.machines[i].index
	}
	set := NewShardSet(s, s.log, func(int) ShardLog { return nil })
	for i := range Shards {
		if err := set.Shard(i).Load(c); err != nil {
			c.problem(err)
		}
	}
	set.Loaded()
	set = NewLocal(s, s.log, func(int) ShardLog { return nil })
	for i := range topicShards {
		if err := set.Shard(i).Load(c); err != nil {
			c.problem(err)
		}
	}
}

// problem notes an error, unless it is of a file that was reported with its name.
func (c *integrityChecker) problem(err error) {
	if pebble.IsCorruptionError(err) && len(c.files) > 0 {
		return
	}
	c.report.Problems = append(c.report.Problems, &CorruptError{What: err.Error()})
}

// blockAt finds the offset of a bad block in what Pebble says of it: it tells it in no other way.
var blockAt = regexp.MustCompile(`block (\d+)/\d+: `)

// corruption hears of files of which a checksum is wrong, or which are gone.
func (c *integrityChecker) corruption(info pebble.DataCorruptionInfo) {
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
	c.report.Messages += len(n.Inflight) + len(n.Waiting)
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
func (c *integrityChecker) Posted(_ OutboxOrigin, _ uint64, _ uint16, m *message.Message) {
	m.Release()
}
