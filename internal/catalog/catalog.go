// Package catalog is the table that all nodes of a cluster agree on: which queues and nodes there
// are, where the replicas of each log are to be and who leads it, and configuration that the nodes
// share. What a change makes of it follows from the table and the change alone, so that each node
// comes to the same; the log of changes is whoever uses the package's.
package catalog

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// Groups of the logs of a node. The catalog, which says what others there are, is group 0's;
// partitions get numbers from FirstGroup on, so that other logs have room below.
const (
	Group      = 0
	FirstGroup = 1 << 32
	// FirstShard is the group of the first shard of sessions; the others follow.
	FirstShard = 1 << 16
	// SessionShards is how many there are in a cluster.
	SessionShards = 64
)

// Refusals of the catalog.
var (
	ErrExists      = errors.New("queue: there is a queue of that name")
	ErrNotFound    = errors.New("queue: no such queue")
	ErrPartitions  = errors.New("queue: the number of partitions of a queue cannot be changed")
	ErrTooMany     = errors.New("queue: too many queues, or partitions of all queues together")
	ErrTooManyMade = errors.New("queue: whoever wants it has made as many as he may")
	ErrCommand     = errors.New("queue: command of a newer version, or malformed")
)

// QueueRecord is the catalog's entry for a queue.
type QueueRecord struct {
	ID       uint64        `json:"id"` // never used again
	Name     string        `json:"name"`
	Settings QueueSettings `json:"settings"`
	// of the log of each partition; never used again
	Groups []uint64    `json:"groups"`
	Places []Placement `json:"places,omitempty"` // of each partition; none: on node 1 alone
	Maker  string      `json:"maker,omitempty"`  // Maker.Name of who made it by using it
}

// Place says where a partition is kept.
func (r *QueueRecord) Place(partition int) *Placement {
	if r.Places == nil {
		return new(Placement)
	}
	return &r.Places[partition]
}

// Change is a command of the catalog: one of its members is set. It is JSON behind a byte with the
// version, since there are few.
type Change struct {
	Create *CreateQueue `json:"create,omitempty"`
	Alter  *AlterQueue  `json:"alter,omitempty"`
	Delete *DeleteQueue `json:"delete,omitempty"`
	Join   *JoinNode    `json:"join,omitempty"`
	Leave  *LeaveNode   `json:"leave,omitempty"`

	Drain     *DrainNode      `json:"drain,omitempty"`
	Transfer  *TransferLeader `json:"transfer,omitempty"`
	Rebalance *Rebalance      `json:"rebalance,omitempty"`

	Write *WriteConfigDocument `json:"write,omitempty"`
}

// CreateQueue is the change that adds a queue.
type CreateQueue struct {
	Name     string        `json:"name"`
	Settings QueueSettings `json:"settings"`
	// MaxQueues and MaxPartitions are the proposer's bounds; 0: none.
	MaxQueues     int `json:"max_queues,omitempty"`
	MaxPartitions int `json:"max_partitions,omitempty"`
	// Maker has made it by using it, and may have MaxMade such queues; 0: any number.
	Maker   string `json:"maker,omitempty"`
	MaxMade int    `json:"max_made,omitempty"`
}

// AlterQueue is the change that replaces the settings of a queue.
type AlterQueue struct {
	Name     string        `json:"name"`
	Settings QueueSettings `json:"settings"`
}

// DeleteQueue is the change that removes a queue.
type DeleteQueue struct {
	Name string `json:"name"`
}

const catalogVersion = 1

func (c *Change) Encode() []byte {
	b, err := json.Marshal(c)
	if err != nil {
		panic("queue: a change that cannot be encoded: " + err.Error())
	}
	return append([]byte{catalogVersion}, b...)
}

// Table is what all agree on at one moment. Nobody changes one that others may have: see Next.
type Table struct {
	NextID    uint64         `json:"next_id"`
	NextGroup uint64         `json:"next_group"`
	Queues    []*QueueRecord `json:"queues"` // by name
	// Nodes are those of the cluster, by number, and NextNode the number of the next one, 0 for 1.
	// Without a cluster there are none.
	Nodes    []Node `json:"nodes,omitempty"`
	NextNode uint64 `json:"next_node,omitempty"`
	// Voters are the nodes with a vote on the catalog, Leaving those that give up what they have.
	Voters  []uint64 `json:"voters,omitempty"`
	Leaving []uint64 `json:"leaving,omitempty"`
	// Sessions has the logs of sessions, like those of a queue; nil where there are no nodes.
	Sessions *QueueRecord `json:"sessions,omitempty"`
	// Drained are nodes that are to lead nothing.
	Drained []uint64 `json:"drained,omitempty"`
	// Documents are those of the nodes together, by name.
	Documents map[string]ConfigDocument `json:"documents,omitempty"`
}

// Empty gives a table with nothing in it.
func Empty() *Table { return &Table{NextID: 1, NextGroup: FirstGroup} }

// Next gives a copy, to apply changes to. What the two have in common nobody changes.
func (s *Table) Next() *Table {
	next := *s
	next.Queues, next.Documents = slices.Clone(s.Queues), maps.Clone(s.Documents)
	return &next
}

// Snapshot appends the encoded table.
func (s *Table) Snapshot(dst []byte) ([]byte, error) {
	b, err := json.Marshal(s)
	return append(append(dst, catalogVersion), b...), err
}

// Restore gives the table of a snapshot; the empty one if there is no data.
func Restore(data []byte) (*Table, error) {
	s := Empty()
	if len(data) == 0 {
		return s, nil
	}
	if data[0] != catalogVersion {
		return nil, fmt.Errorf("queue: catalog of version %d", data[0])
	}
	if err := json.Unmarshal(data[1:], s); err != nil {
		return nil, fmt.Errorf("queue: malformed catalog: %w", err)
	}
	return s, nil
}

// Alone is the table without its nodes, as that of one that is alone. The documents that a node has
// in files stay behind.
func (s *Table) Alone() *Table {
	alone := &Table{NextID: s.NextID, NextGroup: s.NextGroup}
	if d, ok := s.Documents[Forgotten]; ok {
		alone.Documents = map[string]ConfigDocument{Forgotten: d}
	}
	for _, r := range s.Queues {
		here := *r
		here.Places = nil
		alone.Queues = append(alone.Queues, &here)
	}
	return alone
}

// Apply gives the number of the queue or the node that a command was about.
func (s *Table) Apply(data []byte) (uint64, error) {
	var c Change
	if len(data) == 0 || data[0] != catalogVersion || json.Unmarshal(data[1:], &c) != nil {
		return 0, ErrCommand
	}
	switch {
	case c.Create != nil:
		return s.create(c.Create)
	case c.Alter != nil:
		return s.alter(c.Alter)
	case c.Delete != nil:
		return s.remove(c.Delete)
	case c.Join != nil:
		return s.join(c.Join), nil
	case c.Leave != nil:
		return s.leave(c.Leave)
	case c.Drain != nil:
		return s.drain(c.Drain)
	case c.Transfer != nil:
		return s.transfer(c.Transfer)
	case c.Rebalance != nil:
		s.rebalance()
		return 0, nil
	case c.Write != nil:
		return s.write(c.Write)
	}
	return 0, ErrCommand
}

func (s *Table) find(name string) (int, bool) {
	return slices.BinarySearchFunc(s.Queues, name, func(r *QueueRecord, name string) int { return bytes.Compare([]byte(r.Name), []byte(name)) })
}

func (s *Table) create(c *CreateQueue) (uint64, error) {
	i, exists := s.find(c.Name)
	if exists {
		return s.Queues[i].ID, ErrExists
	}
	if err := errors.Join(CheckName(c.Name), c.Settings.Check()); err != nil {
		return 0, err
	}
	partitions, made := c.Settings.Partitions, 0
	for _, r := range s.Queues {
		partitions += len(r.Groups)
		if r.Maker == c.Maker {
			made++
		}
	}
	if c.MaxQueues > 0 && len(s.Queues) >= c.MaxQueues || c.MaxPartitions > 0 && partitions > c.MaxPartitions {
		return 0, ErrTooMany
	}
	if c.MaxMade > 0 && made >= c.MaxMade {
		return 0, ErrTooManyMade
	}
	r := &QueueRecord{ID: s.NextID, Name: c.Name, Maker: c.Maker, Settings: c.Settings, Groups: make([]uint64, c.Settings.Partitions), Places: s.places(&c.Settings)}
	s.NextID++
	for p := range r.Groups {
		r.Groups[p] = s.NextGroup
		s.NextGroup++
	}
	s.Queues = slices.Insert(s.Queues, i, r)
	return r.ID, nil
}

func (s *Table) alter(c *AlterQueue) (uint64, error) {
	i, exists := s.find(c.Name)
	if !exists {
		return 0, ErrNotFound
	}
	if err := c.Settings.Check(); err != nil {
		return 0, err
	}
	old := s.Queues[i]
	if c.Settings.Partitions != len(old.Groups) {
		return 0, ErrPartitions
	}
	r := *old // readers may hold the old one
	r.Settings = c.Settings
	s.Queues[i] = &r
	if len(s.Nodes) > 0 {
		s.spread(0)
		s.lead(false)
	}
	return r.ID, nil
}

func (s *Table) remove(c *DeleteQueue) (uint64, error) {
	i, exists := s.find(c.Name)
	if !exists {
		return 0, ErrNotFound
	}
	r := s.Queues[i]
	s.Queues = slices.Delete(s.Queues, i, i+1)
	return r.ID, nil
}

// ConfigDocument is a text that all nodes of a cluster share, such as the users or the rules. The
// catalog keeps it, and does not look into it.
type ConfigDocument struct {
	Form    string `json:"form,omitempty"` // which of the forms that the text may have
	Text    string `json:"text"`
	Version uint64 `json:"version"` // 0: there is none; each change has one more
}

// ErrOutdated: the document was changed meanwhile.
var ErrOutdated = errors.New("another node has changed it meanwhile")

// WriteConfigDocument replaces a ConfigDocument, but only if nobody has changed it meanwhile: its
// version must be the next one.
type WriteConfigDocument struct {
	Name string `json:"name"`
	ConfigDocument
}

func (s *Table) write(w *WriteConfigDocument) (uint64, error) {
	if s.Documents[w.Name].Version+1 != w.Version {
		return 0, ErrOutdated
	}
	if s.Documents == nil {
		s.Documents = map[string]ConfigDocument{}
	}
	s.Documents[w.Name] = w.ConfigDocument
	return w.Version, nil
}
