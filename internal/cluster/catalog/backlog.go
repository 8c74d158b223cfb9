package catalog

import (
	"cmp"
	"errors"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/topic"
)

// A backlog is the internal queue of a shared subscription group. Its name is the subscription's
// global filter, $share/<group>/<filter>. See docs/design/shared-subscriptions.md.

// BacklogGroup names the only consumer group of a backlog.
const BacklogGroup = "members"

// MaxBacklogName is the maximum length of a backlog's name, in bytes.
const MaxBacklogName = 2048

// ErrTooManyBacklogs means that a shared subscription group cannot get a backlog.
var ErrTooManyBacklogs = errors.New("queue: the maximum number of shared subscription backlogs has been reached")

// IsBacklog reports whether a queue's name is that of a backlog.
func IsBacklog(name string) bool { return strings.HasPrefix(name, message.SharePrefix) }

// deadLetterGroupSuffix is appended to a group's name to form that of the group whose backlog is
// its dead-letter queue. Unlike DeadLetterSuffix, it is unlikely to end the name of an ordinary
// group.
const deadLetterGroupSuffix = "$dlq"

// IsDeadLetterBacklog reports whether a name is that of the backlog that holds another one's dead
// letters. Such a backlog receives nothing from publishers.
func IsDeadLetterBacklog(name string) bool {
	group, _, _, _ := topic.ParseShared(name)
	return strings.HasSuffix(group, deadLetterGroupSuffix)
}

// DeadLetterQueueOf returns the name of the dead-letter queue of a queue or backlog.
func DeadLetterQueueOf(name string) string {
	if group, filter, _, _ := topic.ParseShared(name); group != "" {
		return message.SharePrefix + group + deadLetterGroupSuffix + "/" + filter
	}
	return name + DeadLetterSuffix
}

// SourceOf reverses DeadLetterQueueOf. It returns other names unchanged.
func SourceOf(name string) string {
	if group, filter, _, _ := topic.ParseShared(name); group != "" {
		return message.SharePrefix + strings.TrimSuffix(group, deadLetterGroupSuffix) + "/" + filter
	}
	return strings.TrimSuffix(name, DeadLetterSuffix)
}

// BacklogPolicy holds the cluster settings that apply to backlogs. A limit of 0 means none.
type BacklogPolicy struct {
	MaxBacklogs int         `json:"max_backlogs,omitempty"`
	MaxMessages int         `json:"max_messages,omitempty"`
	MaxBytes    config.Size `json:"max_bytes,omitempty"`
	Strategy    string      `json:"strategy,omitempty"` // a value of mqtt.shared_strategy
	// MaxDeliveries is queues.defaults.max_deliveries.
	MaxDeliveries int `json:"max_deliveries,omitempty"`
	// Expiry is how long a backlog outlives its last subscriber, in milliseconds. With 0, it ends
	// at once. It may be config.Auto.
	Expiry int64 `json:"expiry,omitempty"`
}

// BacklogPolicyOf returns the policy that a configuration sets.
func BacklogPolicyOf(cfg *config.Config) BacklogPolicy {
	p := BacklogPolicy{
		MaxBacklogs: cfg.Limits.MaxGroupBacklogs, MaxMessages: cfg.Limits.MaxGroupBacklogMessages, MaxBytes: cfg.Limits.MaxGroupBacklogBytes,
		Strategy: string(cfg.MQTT.SharedStrategy), Expiry: cfg.Limits.GroupBacklogExpiry.Milliseconds(), MaxDeliveries: cfg.Queues.Defaults.MaxDeliveries,
	}
	if cfg.Limits.GroupBacklogExpiry == config.Auto {
		p.Expiry = config.Auto
	}
	return p
}

// settingsOf returns the queue settings of a backlog. maxBytes is the QueueRecord.ByteQuota of the
// backlog, or 0 for none.
func (p *BacklogPolicy) settingsOf(maxBytes config.Size) QueueSettings {
	s := QueueSettings{config.Queue{
		Partitions: 1, Retention: "work", Overflow: "drop_oldest", ReplicaSync: "quorum", Dispatch: p.Strategy,
		MaxDepth: p.MaxMessages, MaxBytes: p.MaxBytes, MaxDeliveries: p.MaxDeliveries,
	}}
	if maxBytes > 0 && (s.MaxBytes <= 0 || maxBytes < s.MaxBytes) {
		s.MaxBytes = maxBytes
	}
	return s
}

// JoinBacklog is the change that records a new subscriber of a backlog. It increments
// QueueRecord.Joins, so that an EndBacklog that was prepared earlier fails. The error is
// ErrNotFound if the backlog does not exist, unless Create is set.
type JoinBacklog struct {
	Name   string `json:"name"`
	Create bool   `json:"create,omitempty"`
	// MaxBytes and Unreachable apply to a new backlog; see QueueRecord.ByteQuota and CreateQueue.
	MaxBytes config.Size `json:"max_bytes,omitempty"`
	// MaxOfCreator, unless 0, limits the backlogs of Creator, and those of the group's tenant.
	Creator      string   `json:"creator,omitempty"`
	MaxOfCreator int      `json:"max_of_creator,omitempty"`
	Unreachable  []uint64 `json:"unreachable,omitempty"`
	format10JoinBacklog
}

// EndBacklog is the change that deletes a backlog without subscribers. It fails with ErrOutdated
// unless the record has the given ID and Joins.
type EndBacklog struct {
	Name  string `json:"name"`
	ID    uint64 `json:"id"`
	Joins uint64 `json:"joins"`
	// AbandonedAt, unless 0, keeps the backlog, and only sets QueueRecord.AbandonedAt.
	AbandonedAt int64 `json:"abandoned_at,omitempty"`
}

// findPrefix returns the range of the queues whose names begin with prefix, which must end with a
// punctuation character.
func (t *Table) findPrefix(prefix string) (from, to int) {
	last := len(prefix) - 1
	from, _ = t.find(prefix)
	to, _ = t.find(prefix[:last] + string(prefix[last]+1))
	return from, to
}

// Backlogs returns the records of the backlogs. The caller must not modify them.
func (t *Table) Backlogs() []*QueueRecord {
	from, to := t.findPrefix(message.SharePrefix)
	return t.Queues[from:to]
}

// TenantOfBacklog returns the tenant whose clients form the group, or "".
func TenantOfBacklog(name string) tenant.ID {
	group, filter, _, _ := topic.ParseShared(name)
	if t, _ := tenant.SplitQueue(group); t != "" && t.Owns(filter) {
		return t
	}
	return ""
}

func (t *Table) joinBacklog(c *JoinBacklog) (uint64, error) {
	i, exists := t.find(c.Name)
	source := t.FindQueue(SourceOf(c.Name))
	switch {
	case !IsBacklog(c.Name) || len(SourceOf(c.Name)) > MaxBacklogName:
		return 0, ErrName
	case exists:
		r := *t.Queues[i] // copy the record, because readers may hold the old one
		r.Joins, r.AbandonedAt = r.Joins+1, 0
		t.Queues[i] = &r
		return r.ID, nil
	case !c.Create:
		return 0, ErrNotFound
	case source != nil && !IsDeadLetterBacklog(source.Name):
		// A dead-letter queue is never refused, and counts for the creator of its source.
		c = &JoinBacklog{Name: c.Name, MaxBytes: source.ByteQuota, Creator: source.Creator, Unreachable: c.Unreachable}
	case !t.hasRoomForBacklog(c):
		return 0, ErrTooManyBacklogs
	}
	r := &QueueRecord{
		ID: t.NextID, Name: c.Name, Creator: c.Creator, Settings: t.Configuration.Backlogs.settingsOf(c.MaxBytes), ByteQuota: c.MaxBytes,
		Groups: []uint64{t.NextGroup}, InitialGroups: []ConsumerGroup{{Name: BacklogGroup}},
	}
	r.Placements = t.placeNewQueue(&r.Settings, c.Unreachable)
	t.NextID++
	t.NextGroup++
	t.Queues = slices.Insert(t.Queues, i, r)
	return r.ID, nil
}

// hasRoomForBacklog reports whether another backlog may be created. It checks the cluster's limit,
// the share of that limit that one user or tenant may take, and c.MaxOfCreator.
func (t *Table) hasRoomForBacklog(c *JoinBacklog) bool {
	limit, quota, own := t.Configuration.Backlogs.MaxBacklogs, cmp.Or(c.MaxOfCreator, c.MaxOfTenant), 0
	if of := TenantOfBacklog(c.Name); of != "" {
		from, to := t.findPrefix(message.SharePrefix + string(of) + ":")
		own = to - from
	} else if c.Creator != "" {
		for _, r := range t.Backlogs() {
			if r.Creator == c.Creator {
				own++
			}
		}
	}
	free := limit - len(t.Backlogs())
	return (quota == 0 || own < quota) && (limit == 0 || free > 0 && own <= tenant.ShareFactor*(free-1))
}

func (t *Table) endBacklog(c *EndBacklog) (uint64, error) {
	i, exists := t.find(c.Name)
	if !exists || !IsBacklog(c.Name) || t.Queues[i].ID != c.ID || t.Queues[i].Joins != c.Joins {
		return 0, ErrOutdated
	}
	if c.AbandonedAt == 0 {
		t.Queues = slices.Delete(t.Queues, i, i+1)
	} else if r := *t.Queues[i]; r.AbandonedAt == 0 {
		r.AbandonedAt = c.AbandonedAt
		t.Queues[i] = &r
	}
	return c.ID, nil
}

// setBacklogPolicy stores the policy for new backlogs, and updates the settings of existing ones.
func (t *Table) setBacklogPolicy(p BacklogPolicy) {
	if t.Configuration.Backlogs == p {
		return
	}
	t.Configuration.Backlogs = p
	all := t.Backlogs()
	for i, old := range all {
		r := *old // copy the record, because readers may hold the old one
		r.Settings = p.settingsOf(r.ByteQuota)
		t.adaptLayout(&r)
		all[i] = &r
	}
}
