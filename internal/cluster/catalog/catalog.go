// Package catalog defines the cluster's replicated metadata table: its queues and nodes, the
// desired replicas and leader of each log, and shared configuration documents.
//
// Applying a change is deterministic. The result depends only on the table and the change, so every
// node computes the same table. The caller is responsible for replicating the changes.
package catalog

import (
	"bytes"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// Raft group numbers. The catalog is Raft group 0. Queue partitions are numbered from FirstGroup
// up, which leaves the lower numbers for other kinds of logs.
const (
	Group      = 0
	FirstGroup = 1 << 32
	// FirstShard is the Raft group of session shard 0. The other shards follow consecutively.
	FirstShard = 1 << 16
	// SessionShards is the number of session shards in a cluster.
	SessionShards = 64
)

// Errors with which the catalog rejects a change.
var (
	ErrExists      = errors.New("queue: a queue with this name already exists")
	ErrNotFound    = errors.New("queue: no such queue")
	ErrPartitions  = errors.New("queue: the number of partitions of a queue cannot be changed")
	ErrTooMany     = errors.New("queue: the maximum number of queues or partitions has been reached")
	ErrTooManyMade = errors.New("queue: this user or tenant has reached its limit of automatically created queues")
	ErrCommand     = errors.New("queue: the catalog command is malformed or from a newer version")
)

// QueueRecord is the catalog's entry for a queue.
type QueueRecord struct {
	ID       uint64        `json:"id"` // never reused
	Name     string        `json:"name"`
	Settings QueueSettings `json:"settings"`
	// Groups holds the Raft group of each partition. Group numbers are never reused.
	Groups []uint64 `json:"groups"`
	// Placements holds the placement of each partition. If it is nil, each partition has a single
	// replica, on node 1.
	Placements []Placement `json:"places,omitempty"`
	// Creator identifies the client that auto-created the queue, if any; see CreateQueue.
	Creator string `json:"maker,omitempty"`
	// HasTenantData is set, permanently, once the queue can get the messages of tenants.
	HasTenantData bool `json:"has_tenant_data,omitempty"`
	// Inherited holds the settings that a dead-letter queue last derived from its source. It is nil
	// for a queue that follows no source.
	Inherited *QueueSettings `json:"inherited,omitempty"`
	// Declaration holds the settings that the configuration gives the queue, or nil if it does not
	// define it. Settings can differ from them only in Paused.
	Declaration *QueueSettings `json:"declaration,omitempty"`
	// InitialGroups lists the consumer groups that each partition creates before its first message.
	InitialGroups []ConsumerGroup `json:"initial_groups,omitempty"`
	// Joins counts the JoinBacklog changes of a backlog. ByteQuota is the max_queue_bytes of
	// the client that has created the backlog, or 0. It caps the backlog's max_bytes.
	Joins     uint64      `json:"joins,omitempty"`
	ByteQuota config.Size `json:"byte_quota,omitempty"`
	// AbandonedAt is the node time, in milliseconds, since which a backlog has had no subscriber,
	// or 0. See BacklogPolicy.Expiry.
	AbandonedAt int64 `json:"abandoned_at,omitempty"`
	// Layouts lists the layouts of a backlog that follow FirstLayout. OpenLayouts counts those of
	// them that may dispatch their messages.
	Layouts     []Layout `json:"layouts,omitempty"`
	OpenLayouts int      `json:"open_layouts,omitempty"`
}

// Place returns the placement of a partition's replicas.
func (r *QueueRecord) Place(partition int) *Placement {
	if r.Placements == nil {
		return new(Placement)
	}
	return &r.Placements[partition]
}

// Change is a catalog command. Exactly one field is set. Changes are rare, so they are encoded
// simply as a version byte followed by JSON.
type Change struct {
	Create *CreateQueue  `json:"create,omitempty"`
	Alter  *AlterQueue   `json:"alter,omitempty"`
	Delete *DeleteQueue  `json:"delete,omitempty"`
	Forget *ForgetQueues `json:"forget,omitempty"`
	Join   *JoinNode     `json:"join,omitempty"`
	Leave  *LeaveNode    `json:"leave,omitempty"`

	JoinBacklog   *JoinBacklog   `json:"join_backlog,omitempty"`
	EndBacklog    *EndBacklog    `json:"end_backlog,omitempty"`
	SpreadBacklog *SpreadBacklog `json:"spread_backlog,omitempty"`
	OpenLayout    *OpenLayout    `json:"open_layout,omitempty"`

	Configure *ConfigureNode `json:"configure,omitempty"`
	Standby   *SetStandby    `json:"standby,omitempty"`

	Drain     *DrainNode      `json:"drain,omitempty"`
	Transfer  *TransferLeader `json:"transfer,omitempty"`
	Rebalance *Rebalance      `json:"rebalance,omitempty"`

	Write *WriteConfigDocument `json:"write,omitempty"`
	Apply *ApplyConfiguration  `json:"apply,omitempty"`

	Raise *RaiseLevel `json:"raise,omitempty"`
}

// CreateQueue is the change that adds a queue.
type CreateQueue struct {
	Name     string        `json:"name"`
	Settings QueueSettings `json:"settings"`
	// MaxQueues and MaxPartitions are the limits configured on the proposing node; 0 means no
	// limit.
	MaxQueues     int `json:"max_queues,omitempty"`
	MaxPartitions int `json:"max_partitions,omitempty"`
	// Creator identifies the client that is auto-creating the queue by using it. MaxPerCreator
	// limits the number of queues with that Creator; 0 means no limit.
	Creator       string `json:"maker,omitempty"`
	MaxPerCreator int    `json:"max_made,omitempty"`
	format10Create
	// Unreachable lists the nodes to which the proposing node has no link. They are the last choice
	// for replicas.
	Unreachable []uint64 `json:"unreachable,omitempty"`
	// Inherited is set for a dead-letter queue, and holds the settings derived from its source
	// queue. Each setting that equals its value in Inherited follows later changes of the source.
	Inherited *QueueSettings `json:"inherited,omitempty"`
	// Subscribers holds the subscribers that remain from a deleted queue with this name.
	Subscribers Subscribers `json:"subscribers,omitzero"`
}

// AlterQueue is the change that replaces the settings of a queue.
type AlterQueue struct {
	Name     string        `json:"name"`
	Settings QueueSettings `json:"settings"`
	// Previous, if not nil, makes the change fail with ErrOutdated unless the queue has these
	// settings.
	Previous *QueueSettings `json:"previous,omitempty"`
	// HasTenantData sets QueueRecord.HasTenantData, whatever the queue captures. Such a change
	// leaves the settings as they are.
	HasTenantData bool `json:"has_tenant_data,omitempty"`
}

// DeleteQueue is the change that removes a queue. A declared queue is replaced with an empty one.
type DeleteQueue struct {
	Name string `json:"name"`
	// Groups lists the queue's consumer groups, for the next queue with this name.
	Groups []ConsumerGroup `json:"groups,omitempty"`
}

const catalogVersion = 1

func (c *Change) Encode() []byte {
	b, err := json.Marshal(c)
	if err != nil {
		panic("queue: failed to encode a catalog change: " + err.Error())
	}
	return append([]byte{catalogVersion}, b...)
}

// Table is the state of the catalog at one point in its log. A table that has been shared must not
// be modified; apply changes to a copy made by Next.
type Table struct {
	// Level is the feature level of the cluster. Every node supports it.
	Level feature.Level `json:"level,omitempty"`

	NextID    uint64         `json:"next_id"`
	NextGroup uint64         `json:"next_group"`
	Queues    []*QueueRecord `json:"queues"` // sorted by name
	// Deleted lists the deleted queues whose names are still free, oldest first.
	Deleted []*DeleteQueue `json:"deleted,omitempty"`
	// Nodes lists the cluster's nodes, sorted by number. It is empty on a standalone node.
	//
	// NextNode is the number for the next node that joins. As an exception, it is 0 before the
	// first node joins, although that node gets number 1.
	Nodes    []Node `json:"nodes,omitempty"`
	NextNode uint64 `json:"next_node,omitempty"`
	// NodeSettings holds the settings that affect placement, keyed by node number. Nodes with
	// default settings have no entry.
	NodeSettings map[uint64]NodeSettings `json:"node_settings,omitempty"`
	// Voters lists the nodes that vote in the catalog's Raft group. Leaving lists the nodes that
	// are being removed.
	Voters  []uint64 `json:"voters,omitempty"`
	Leaving []uint64 `json:"leaving,omitempty"`
	// Sessions describes the session shards as if they were partitions of a queue. It is nil on a
	// standalone node.
	Sessions *QueueRecord `json:"sessions,omitempty"`
	// Standbys lists the standbys, which are no nodes.
	Standbys []Standby `json:"standbys,omitempty"`
	// Drained lists the nodes that should not lead any log.
	Drained []uint64 `json:"drained,omitempty"`
	// Configuration holds the cluster settings.
	Configuration Configuration `json:"configuration,omitzero"`
	// Documents holds the documents shared by all nodes, keyed by name.
	Documents map[string]ConfigDocument `json:"documents,omitempty"`
	// Uploads holds at most one unfinished write per document. The next write discards it.
	Uploads map[string]DocumentUpload `json:"uploads,omitempty"`
}

// Empty returns a new, empty table.
func Empty() *Table { return &Table{NextID: 1, NextGroup: FirstGroup} }

// Next returns a shallow copy of the table to which changes can be applied. Apply never modifies
// data that the copy shares with the original.
func (t *Table) Next() *Table {
	next := *t
	next.Queues, next.Documents = slices.Clone(t.Queues), maps.Clone(t.Documents)
	next.NodeSettings, next.Uploads = maps.Clone(t.NodeSettings), maps.Clone(t.Uploads)
	return &next
}

// Standalone returns a copy of the table for a single node, without nodes or placements. Unless
// staysCluster is true, it has only the documents that a backup restores.
func (t *Table) Standalone(staysCluster bool) *Table {
	alone := &Table{Level: t.Level, NextID: t.NextID, NextGroup: t.NextGroup, Deleted: t.Deleted, Configuration: t.Configuration}
	alone.Documents = maps.Clone(t.Documents)
	if !staysCluster {
		maps.DeleteFunc(alone.Documents, func(name string, _ ConfigDocument) bool {
			return !strings.HasPrefix(name, FilePrefix) && !slices.Contains([]string{HistoryDeletions, Bans, APIKeys, Users, RevocationSweep, LineageDocument}, name)
		})
	}
	for _, r := range t.Queues {
		here := *r
		here.Placements = nil
		alone.Queues = append(alone.Queues, &here)
	}
	return alone
}

// Apply applies a committed command and returns the ID of the affected queue or the number of the
// affected node. If the error wraps feature.ErrUnsupported, the caller must not apply any later
// command. Any other error means that the command was rejected. Every replica rejects it in the
// same way.
func (t *Table) Apply(data []byte) (uint64, error) {
	c, err := decodeChange(data)
	if err != nil {
		return 0, feature.Unsupported(feature.Base, err)
	}
	switch {
	case c.Create != nil:
		return t.create(c.Create)
	case c.Alter != nil:
		return t.alter(c.Alter)
	case c.Delete != nil:
		return t.remove(c.Delete)
	case c.JoinBacklog != nil:
		return t.joinBacklog(c.JoinBacklog)
	case c.EndBacklog != nil:
		return t.endBacklog(c.EndBacklog)
	case c.SpreadBacklog != nil:
		return t.spreadBacklog(c.SpreadBacklog)
	case c.OpenLayout != nil:
		return t.openLayout(c.OpenLayout)
	case c.Forget != nil:
		t.forget(c.Forget)
		return 0, nil
	case c.Join != nil:
		if err := t.CheckNodeLevel(c.Join.Name, c.Join.Supports); err != nil {
			return 0, err
		}
		return t.join(c.Join), nil
	case c.Leave != nil:
		return t.leave(c.Leave)
	case c.Configure != nil:
		return t.configureNode(c.Configure)
	case c.Standby != nil:
		return 0, t.setStandby(c.Standby)
	case c.Drain != nil:
		return t.drain(c.Drain)
	case c.Transfer != nil:
		return t.transfer(c.Transfer)
	case c.Rebalance != nil:
		t.rebalance()
		return 0, nil
	case c.Write != nil:
		return t.write(c.Write)
	case c.Apply != nil:
		return t.applyConfiguration(c.Apply)
	case c.Raise != nil:
		return 0, t.raiseLevel(c.Raise)
	}
	return 0, feature.Unsupported(feature.Base, ErrCommand)
}

// FindQueue returns the record of the named queue, or nil if it does not exist.
func (t *Table) FindQueue(name string) *QueueRecord {
	if i, exists := t.find(name); exists {
		return t.Queues[i]
	}
	return nil
}

func (t *Table) find(name string) (int, bool) {
	return slices.BinarySearchFunc(t.Queues, name, func(r *QueueRecord, name string) int { return bytes.Compare([]byte(r.Name), []byte(name)) })
}

func (t *Table) create(c *CreateQueue) (uint64, error) {
	i, exists := t.find(c.Name)
	if exists {
		return t.Queues[i].ID, ErrExists
	}
	if err := errors.Join(CheckName(c.Name), c.Settings.Check()); err != nil {
		return 0, err
	}
	// Backlogs have their own limit, so they count neither as queues nor as partitions here.
	backlogs := len(t.Backlogs())
	partitions, made := c.Settings.Partitions, 0
	for _, r := range t.Queues {
		if IsBacklog(r.Name) {
			continue
		}
		partitions += len(r.Groups)
		if r.Creator == c.Creator {
			made++
		}
	}
	if c.MaxQueues > 0 && len(t.Queues)-backlogs >= c.MaxQueues || c.MaxPartitions > 0 && partitions > c.MaxPartitions {
		return 0, ErrTooMany
	}
	if c.MaxPerCreator > 0 && made >= c.MaxPerCreator {
		return 0, ErrTooManyMade
	}
	if c.Creator != "" && t.exceedsTenantShare(c, partitions) {
		return 0, ErrTooManyMade
	}
	r := &QueueRecord{ID: t.NextID, Name: c.Name, Creator: c.Creator, ByteQuota: c.ByteQuota, Settings: c.Settings, Inherited: c.Inherited, Groups: make([]uint64, c.Settings.Partitions), Placements: t.placeNewQueue(&c.Settings, c.Unreachable)}
	r.InitialGroups = t.takeInitialGroups(c.Name, c.Subscribers)
	t.NextID++
	for p := range r.Groups {
		r.Groups[p] = t.NextGroup
		t.NextGroup++
	}
	t.Queues = slices.Insert(t.Queues, i, r)
	t.markTenantData(r)
	if t.updateDeadLetterQueue(r.Name) && len(t.Nodes) > 0 {
		t.adjustReplicas(0)
		t.assignLeaders(false)
	}
	return r.ID, nil
}

// exceedsTenantShare reports whether a new queue would give its tenant more than its share of the
// queues or partitions. partitions is the total, including the new ones. Dead-letter queues are
// never refused, so each queue reserves one, with one partition.
func (t *Table) exceedsTenantShare(c *CreateQueue, partitions int) bool {
	owner, _ := tenant.SplitQueue(c.Name)
	if owner == "" {
		return false
	}
	ownQueues, ownPartitions, reserved := 0, 0, 1
	first, _ := t.find(string(owner) + ":")
	for _, r := range t.Queues[first:] {
		if !strings.HasPrefix(r.Name, string(owner)+":") {
			break
		}
		ownQueues++
		ownPartitions += len(r.Groups)
		if !strings.HasSuffix(r.Name, DeadLetterSuffix) && t.FindQueue(r.Name+DeadLetterSuffix) == nil {
			reserved++
		}
	}
	exceeds := func(own, total, limit int) bool {
		return limit > 0 && own > 0 && own+reserved > tenant.ShareFactor*(limit-total-reserved)
	}
	return exceeds(ownQueues, len(t.Queues)-len(t.Backlogs())+1, c.MaxQueues) || exceeds(ownPartitions, partitions, c.MaxPartitions)
}

func (t *Table) alter(c *AlterQueue) (uint64, error) {
	i, exists := t.find(c.Name)
	if !exists || IsBacklog(c.Name) {
		return 0, ErrNotFound
	}
	if err := c.Settings.Check(); err != nil {
		return 0, err
	}
	old := t.Queues[i]
	if c.Settings.Partitions != len(old.Groups) {
		return 0, ErrPartitions
	}
	if c.Previous != nil && !c.Previous.Equal(&old.Settings) {
		return 0, ErrOutdated
	}
	if old.Declaration != nil && !c.HasTenantData {
		declared := *old.Declaration
		if declared.Paused = c.Settings.Paused; !declared.Equal(&c.Settings) {
			return 0, ErrDeclared
		}
	}
	r := *old // copy the record, because readers may hold the old one
	if !c.HasTenantData {
		r.Settings = c.Settings
	}
	r.HasTenantData = r.HasTenantData || c.HasTenantData
	t.Queues[i] = &r
	t.markTenantData(&r)
	t.updateDeadLetterQueue(r.Name)
	if len(t.Nodes) > 0 {
		t.adjustReplicas(0)
		t.assignLeaders(false)
	}
	return r.ID, nil
}

// updateDeadLetterQueue updates the settings that a dead-letter queue inherits from its source
// queue, if both exist. name may be that of either queue. It reports whether the dead-letter
// queue's settings have changed.
func (t *Table) updateDeadLetterQueue(name string) bool {
	name = strings.TrimSuffix(name, DeadLetterSuffix)
	source := t.FindQueue(name)
	i, exists := t.find(name + DeadLetterSuffix)
	if source == nil || !exists || t.Queues[i].Inherited == nil {
		return false
	}
	old := t.Queues[i]
	r := *old // copy the record, because readers may hold the old one
	r.Inherited = new(t.Storable(r.Name, source.Settings.ForDeadLetters()))
	r.Settings = old.Settings.follow(old.Inherited, r.Inherited)
	t.Queues[i] = &r
	return !r.Settings.Equal(&old.Settings)
}

// markTenantData updates HasTenantData in a new or copied record, and in its dead-letter queue.
func (t *Table) markTenantData(r *QueueRecord) {
	r.HasTenantData = r.HasTenantData || slices.ContainsFunc(r.Settings.Capture, tenant.IsGlobal)
	// A redrive moves messages back, so the two queues share the mark.
	other, isDeadLetterQueue := strings.CutSuffix(r.Name, DeadLetterSuffix)
	if !isDeadLetterQueue {
		other += DeadLetterSuffix
	}
	i, exists := t.find(other)
	if exists && t.Queues[i].HasTenantData != r.HasTenantData {
		t.Queues[i] = new(*t.Queues[i])
		t.Queues[i].HasTenantData, r.HasTenantData = true, true
	}
}

func (t *Table) remove(c *DeleteQueue) (uint64, error) {
	i, exists := t.find(c.Name)
	if !exists || IsBacklog(c.Name) {
		return 0, ErrNotFound
	}
	r := t.Queues[i]
	t.Queues = slices.Delete(t.Queues, i, i+1)
	t.rememberDeleted(c)
	// A queue that the configuration declares must always exist, so it is replaced with an empty
	// one.
	if r.Declaration != nil {
		// create cannot fail: the name is free, no limit is given, and the name and the settings
		// were validated when the queue was declared.
		_, _ = t.create(&CreateQueue{Name: r.Name, Settings: *r.Declaration})
		t.setDeclaration(r.Name, r.Declaration)
	}
	return r.ID, nil
}

// Users names the document with the users that were created through the admin API, in the format of
// a password file.
const Users = "users"

// ConfigDocument is a text document shared by all nodes of a cluster, such as the user list or the
// bans. The catalog stores it without interpreting it.
type ConfigDocument struct {
	Form    string `json:"form,omitempty"` // the format of Text
	Text    string `json:"text"`
	Version uint64 `json:"version"` // incremented by each write; 0 if the document does not exist
	// Tail holds the texts of the writes that have appended since Text was written, and TailSize
	// their total length in bytes.
	Tail     []string `json:"tail,omitempty"`
	TailSize int      `json:"tail_size,omitempty"`
}

// DocumentUpload holds the first parts of a write that is too large for one command.
type DocumentUpload struct {
	ID    uint64   `json:"id"`
	Parts []string `json:"parts"`
}

// ErrOutdated means that a change was based on catalog state that has since been modified.
var ErrOutdated = errors.New("conflict with a concurrent change from another node")

// WriteConfigDocument is the change that replaces a ConfigDocument. It fails with ErrOutdated
// unless its Version is exactly one higher than the stored version.
type WriteConfigDocument struct {
	Name string `json:"name"`
	ConfigDocument
	Append bool `json:"append,omitempty"` // add Text to the document's Tail
	// A large Text is split over changes with the same Upload and with Part counting from 0. All
	// but the last have More set, and leave the document unchanged.
	Upload uint64 `json:"upload,omitempty"`
	Part   int    `json:"part,omitempty"`
	More   bool   `json:"more,omitempty"`
}

func (t *Table) write(w *WriteConfigDocument) (uint64, error) {
	d, upload := t.Documents[w.Name], t.Uploads[w.Name]
	if w.Part == 0 {
		upload = DocumentUpload{ID: w.Upload}
	}
	if d.Version+1 != w.Version || upload.ID != w.Upload || len(upload.Parts) != w.Part {
		return 0, ErrOutdated
	}
	upload.Parts = append(slices.Clip(upload.Parts), w.Text)
	if w.More {
		if t.Uploads == nil {
			t.Uploads = map[string]DocumentUpload{}
		}
		t.Uploads[w.Name] = upload
		return 0, nil
	}
	delete(t.Uploads, w.Name)
	if text := strings.Join(upload.Parts, ""); w.Append {
		// Older tables share the array, but never read beyond their own length.
		d.Version, d.Tail, d.TailSize = w.Version, append(d.Tail, text), d.TailSize+len(text)
	} else {
		d = ConfigDocument{Form: w.Form, Text: text, Version: w.Version}
	}
	if t.Documents == nil {
		t.Documents = map[string]ConfigDocument{}
	}
	t.Documents[w.Name] = d
	return w.Version, nil
}
