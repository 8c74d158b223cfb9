package adminapi

import (
	"unicode/utf8"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/queues"
)

// Group describes a consumer group or stream cursor, summed over all partitions of a queue.
type Group struct {
	Name   string `json:"name"`
	Filter string `json:"filter"`
	// Stream reports whether this is the cursor of a single stream reader.
	Stream  bool `json:"stream"`
	Members int  `json:"members"`
	// Lag is the number of messages that the consumer group has not settled (finished processing).
	// Messages that its filter excludes also count until the group has moved past them.
	Lag      uint64 `json:"lag"`
	InFlight int    `json:"in_flight"` // delivered to consumers and not yet settled
	// Waiting is the number of messages held back by a backoff or to preserve ordering.
	Waiting int    `json:"waiting"`
	Settled uint64 `json:"settled"`
	Expired uint64 `json:"expired"`
	// DeadLetters is the number of messages that the group has dead-lettered.
	DeadLetters uint64 `json:"dead_letters"`
	// Oldest is the time when the oldest unsettled message was stored.
	Oldest string `json:"oldest,omitempty"`
	// Expires is the time when the group will be deleted for having no subscribers.
	Expires string `json:"expires,omitempty"`
}

// Seek is a request to move a consumer group to a new position.
type Seek struct {
	To string `json:"to" doc:"New position: earliest, latest, offset:N or time:2006-01-02T15:04:05Z."`
}

// Message is a message stored in a queue.
type Message struct {
	Partition int    `json:"partition"`
	Offset    uint64 `json:"offset"`
	Time      string `json:"time"` // when it was stored, RFC 3339
	// Levels holds the topic levels after the queue name, or the whole topic of a captured message.
	Levels   string `json:"levels"`
	Captured bool   `json:"captured,omitempty"`
	// Settled reports whether every consumer group has settled the message.
	Settled bool   `json:"settled,omitempty"`
	Expires string `json:"expires,omitempty"`
	// NotBefore is the earliest time at which the message may be delivered.
	NotBefore string `json:"not_before,omitempty"`
	// Payload is nil if the payload is not valid UTF-8. PayloadBase64 is then set instead.
	Payload       *string     `json:"payload,omitempty"`
	PayloadBase64 []byte      `json:"payload_base64,omitempty"`
	Properties    *Properties `json:"properties,omitempty"`
}

// Publish is a request to store a message in a queue.
type Publish struct {
	Levels        string      `json:"levels,omitempty" doc:"Topic levels after the queue name."`
	Payload       *string     `json:"payload,omitempty"`
	PayloadBase64 []byte      `json:"payload_base64,omitempty"`
	PartitionKey  string      `json:"partition_key,omitempty"`
	DedupID       string      `json:"dedup_id,omitempty"`
	Delay         string      `json:"delay,omitempty" doc:"A duration such as 5s, or a time such as 2027-03-01T06:00:00Z, before which the message is not delivered."`
	Properties    *Properties `json:"properties,omitempty"`
}

// Stored is the position of a published message in its queue.
type Stored struct {
	Partition int    `json:"partition"`
	Offset    uint64 `json:"offset"`
	// Duplicate reports whether a message with the same dedup-id was already stored.
	Duplicate bool `json:"duplicate,omitempty"`
}

// PayloadOf prepares a payload for JSON. It returns text if b is valid UTF-8, and binary otherwise.
func PayloadOf(b []byte) (text *string, binary []byte) {
	if !utf8.Valid(b) {
		return nil, b
	}
	s := string(b)
	return &s, nil
}

// Redriven is the response to a redrive request.
type Redriven struct {
	Moved int `json:"moved"`
	// Dropped counts dead letters that were discarded instead of redriven, because every consumer
	// group of the dead-letter queue had already finished processing them.
	Dropped int `json:"dropped"`
	// Stuck counts dead letters that remain because their original consumer group no longer exists,
	// or has a filter that excludes them.
	Stuck   int    `json:"stuck"`
	Expired int    `json:"expired" doc:"Number of dead letters that remain because their original expiry has passed."`
	Left    uint64 `json:"left"`
	Waiting bool   `json:"waiting,omitempty" doc:"Whether the request ended while it waited for room in the source queue. Repeat the request to continue. Selected dead letters are processed in order, so omit as many as the response counts."`
}

// Redrive selects the dead letters to redrive.
type Redrive struct {
	Limit   *int               `json:"limit,omitempty" doc:"Maximum number of dead letters to redrive. The default is 10,000, which is also the highest allowed value."`
	Letters []queues.MessageID `json:"letters,omitempty" doc:"Specific dead letters to redrive. If omitted, all are redriven."`
}

// Discard selects the dead letters to delete.
type Discard struct {
	Letters []queues.MessageID `json:"letters" doc:"Positions in the dead-letter queue."`
}

// Queue describes a queue, summed over its partitions.
type Queue struct {
	Name       string `json:"name"`
	Partitions int    `json:"partitions"`
	Groups     int    `json:"groups"` // consumer groups, excluding stream cursors
	Consumers  int    `json:"consumers" doc:"Connected members of all consumer groups."`
	// Rates is nil for a queue without time series; see monitor.MaxChartedQueues.
	Rates    *QueueRates `json:"rates,omitempty" doc:"Omitted for a queue that has no time series yet, and beyond the first 100 queues."`
	Messages uint64      `json:"messages"` // messages currently stored
	// Depth is the number of messages that the slowest consumer group has not settled (finished
	// processing). The setting max_depth limits it.
	Depth        uint64 `json:"depth"`
	Bytes        uint64 `json:"bytes"`
	PendingBytes uint64 `json:"pending_bytes" doc:"Size of the messages that count against the max_bytes limit, in bytes."`
	Unmatched    uint64 `json:"unmatched" doc:"Stored messages that the filter of no consumer group matches. They wait for such a group, and are dropped first at a limit."`
	DiskShare    int64  `json:"disk_share,omitempty" doc:"Size in bytes that the queue can now reach on the responding node, together with the other queues of its creator. Omitted unless max_bytes is auto."`
	// InFlight is the number of messages that are delivered but not settled, summed over all
	// consumer groups.
	InFlight    int    `json:"in_flight"`
	DeadLetters uint64 `json:"dead_letters"`
	Dropped     uint64 `json:"dropped"` // messages removed by limits and purges
	Paused      bool   `json:"paused"`
	Leaderless  int    `json:"leaderless_partitions,omitempty" doc:"Number of partitions without a leader. Messages in these partitions may not be counted in the other fields."`
	// Oldest is the time when the oldest remaining message was stored.
	Oldest string `json:"oldest,omitempty"`
	// Settings is set only in responses about a single queue. It is nil in lists.
	Settings *catalog.QueueSettings `json:"settings,omitempty"`
	Version  string                 `json:"version,omitempty" doc:"Version of the settings, for a conditional update. Omitted in lists."`
}

// QueueRates holds the messages per second of a queue, over the last 10 seconds.
type QueueRates struct {
	In  float64 `json:"in" doc:"Messages stored."`
	Out float64 `json:"out" doc:"Messages that all consumer groups have finished, or that were dropped."`
}

// Replica is the leader's view of a replica.
type Replica struct {
	replicas.ReplicaStatus
	Name string `json:"name" doc:"Name of the node."`
}

// Partition is a partition of a queue.
type Partition struct {
	Partition int  `json:"partition"`
	Leads     bool `json:"leads"` // whether the responding node is the leader
	// Leader is the node number of the leader, and LeaderName is its name. These fields and
	// Replicas are set only in a cluster.
	Leader     uint64    `json:"leader,omitempty"`
	LeaderName string    `json:"leader_name,omitempty"`
	Replicas   []Replica `json:"replicas,omitempty"`

	Start    uint64 `json:"start"` // offset of the oldest stored message
	End      uint64 `json:"end"`   // offset that the next message will get
	Depth    uint64 `json:"depth"`
	Bytes    uint64 `json:"bytes"`
	InFlight int    `json:"in_flight"`
	Dropped  uint64 `json:"dropped"`
}

// Purged is the response to a purge request.
type Purged struct {
	Dropped uint64 `json:"dropped"`
}

// SharedGroup describes a shared subscription group that has a backlog.
type SharedGroup struct {
	Name        string `json:"name" doc:"The subscription's filter, $share/GROUP/FILTER. That of a tenant has global names. $share/GROUP$dlq/FILTER holds the group's dead letters."`
	Partitions  int    `json:"partitions" doc:"Number of parts of the backlog. A busy group has several."`
	Members     int    `json:"members" doc:"Sessions that have the subscription, connected or not."`
	Connected   int    `json:"connected" doc:"Members that are connected."`
	Depth       uint64 `json:"depth" doc:"Messages in the backlog, including those in flight."`
	InFlight    int    `json:"in_flight"`
	Bytes       uint64 `json:"bytes"`
	MaxMessages int    `json:"max_messages" doc:"Depth at which the oldest messages are dropped. 0: no limit."`
	MaxBytes    int64  `json:"max_bytes" doc:"Size at which the oldest messages are dropped. 0: no fixed limit."`
	DiskShare   int64  `json:"disk_share,omitempty" doc:"Size in bytes that the backlog can now reach, together with the other backlogs and queues of its creator. Omitted unless limits.max_group_backlog_bytes is auto."`
	Dropped     uint64 `json:"dropped" doc:"Messages that limits and purges have removed."`
	Oldest      string `json:"oldest,omitempty" doc:"Time at which the oldest message was stored."`
	Expires     string `json:"expires,omitempty" doc:"Time at which the backlog is deleted unless a client subscribes. Omitted while the group has members, and if nothing ends the backlog."`
	Leaderless  bool   `json:"leaderless,omitempty" doc:"Whether the backlog, or a part of it, has no leader. The other fields may then be outdated."`
}

// SharedGroupName selects a group.
type SharedGroupName struct {
	Name string `json:"name" doc:"The subscription's filter, $share/GROUP/FILTER."`
}
