package catalog

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/config"
)

// A busy backlog spreads over the nodes. See "Spreading" in docs/design/shared-subscriptions.md.

// A Layout is a range of a backlog's partitions among which its messages are divided. New messages
// go to the newest layout.
type Layout struct {
	First int `json:"first"`
	Count int `json:"count"`
	// IsByTopic is set if a message's topic selects its partition, instead of its publisher.
	IsByTopic bool `json:"by_topic,omitempty"`
}

// FirstLayout is the layout with which every backlog begins.
var FirstLayout = Layout{Count: 1}

const (
	maxLayoutPartitions = 8
	// maxSpreadPartitions limits the partitions of all layouts, because none is deleted before its
	// backlog. Beyond it, a backlog has layouts of one partition, which suit any strategy.
	maxSpreadPartitions = 64
)

// SpreadBacklog is the change that gives a backlog a new layout. It fails with ErrOutdated unless
// the record has the given ID and number of Layouts, and the new layout has more partitions.
type SpreadBacklog struct {
	Name    string `json:"name"`
	ID      uint64 `json:"id"`
	Layouts int    `json:"layouts"`
	// IsForced asks for a layout of any size, because the newest one no longer takes messages.
	IsForced bool `json:"forced,omitempty"`
}

// OpenLayout is the change that lets the next layout of a backlog dispatch its messages. It fails
// with ErrOutdated unless the record has the given ID and OpenLayouts.
type OpenLayout struct {
	Name        string `json:"name"`
	ID          uint64 `json:"id"`
	OpenLayouts int    `json:"open_layouts"`
}

// NewestLayout returns the layout that takes a backlog's new messages.
func (r *QueueRecord) NewestLayout() Layout {
	if len(r.Layouts) == 0 {
		return FirstLayout
	}
	return r.Layouts[len(r.Layouts)-1]
}

// CanSpread reports whether a new layout would give the backlog r more leaders.
func (t *Table) CanSpread(r *QueueRecord) bool {
	return len(t.chooseLayoutLeaders(r)) > r.NewestLayout().Count
}

// needsOnePartition reports whether only a single partition can follow a backlog's settings. The
// leaders of several could neither agree on one member nor find the oldest message to drop.
func needsOnePartition(r *QueueRecord) bool {
	s := &r.Settings
	return s.Dispatch == string(config.Sticky) || s.MaxDepth > 0 || s.MaxBytes > 0 || IsDeadLetterBacklog(r.Name)
}

// chooseLayoutLeaders returns the leader of each partition of a new layout, or nil if it would have
// only one. The history's leader is left out, because it sends about as much as each of them.
func (t *Table) chooseLayoutLeaders(r *QueueRecord) (leaders []uint64) {
	for _, n := range t.activeNodes() {
		if !slices.Contains(t.Drained, n.Number) && n.Number != t.historyLeader() {
			leaders = append(leaders, n.Number)
		}
	}
	load := t.countLeaders().allQueues
	slices.SortStableFunc(leaders, func(a, b uint64) int { return load[a] - load[b] })
	leaders = leaders[:min(len(leaders), maxLayoutPartitions)]
	if len(leaders) < 2 || needsOnePartition(r) || len(r.Groups)+len(leaders) > maxSpreadPartitions {
		return nil
	}
	return leaders
}

// historyLeader returns the preferred leader of the history, or 0.
func (t *Table) historyLeader() uint64 {
	if r := t.FindQueue(History); r != nil {
		return r.Place(0).PreferredLeader
	}
	return 0
}

func (t *Table) spreadBacklog(c *SpreadBacklog) (uint64, error) {
	i, exists := t.find(c.Name)
	if !exists || !IsBacklog(c.Name) || t.Queues[i].ID != c.ID || len(t.Queues[i].Layouts) != c.Layouts || !c.IsForced && !t.CanSpread(t.Queues[i]) {
		return 0, ErrOutdated
	}
	r := *t.Queues[i] // copy the record, because readers may hold the old one
	t.addLayout(&r)
	t.Queues[i] = &r
	return r.ID, nil
}

// adaptLayout adds a layout to a copied record if its newest one does not suit its settings.
func (t *Table) adaptLayout(r *QueueRecord) {
	if l := r.NewestLayout(); l.Count > 1 && (needsOnePartition(r) || l.IsByTopic != isByTopic(r)) {
		t.addLayout(r)
	}
}

func isByTopic(r *QueueRecord) bool { return r.Settings.Dispatch == string(config.HashTopic) }

// addLayout adds a layout with new partitions to a copied record.
func (t *Table) addLayout(r *QueueRecord) {
	leaders := t.chooseLayoutLeaders(r)
	l := Layout{First: len(r.Groups), Count: max(1, len(leaders)), IsByTopic: isByTopic(r)}
	settings := r.Settings
	settings.Partitions = l.Count
	if added := t.placePartitions(&settings, nil, leaders); added != nil {
		all := make([]Placement, l.First)
		for i := range all {
			all[i] = *r.Place(i)
		}
		r.Placements = append(all, added...)
	}
	r.Layouts, r.Groups = append(slices.Clip(r.Layouts), l), slices.Clip(r.Groups)
	for range l.Count {
		r.Groups = append(r.Groups, t.NextGroup)
		t.NextGroup++
	}
}

func (t *Table) openLayout(c *OpenLayout) (uint64, error) {
	i, exists := t.find(c.Name)
	if !exists || t.Queues[i].ID != c.ID || t.Queues[i].OpenLayouts != c.OpenLayouts || c.OpenLayouts >= len(t.Queues[i].Layouts) {
		return 0, ErrOutdated
	}
	r := *t.Queues[i] // copy the record, because readers may hold the old one
	r.OpenLayouts++
	t.Queues[i] = &r
	return r.ID, nil
}
