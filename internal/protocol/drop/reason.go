package drop

import "strings"

// Reason is the cause of a drop. Its numeric values are neither stored nor sent to other nodes.
type Reason uint8

// The drop reasons. To add one, add a constant and a row in the reasons table, and run "make docs".
const (
	SlowConsumer Reason = iota
	SessionQueueFull
	Expired
	TooLarge
	SlowNode
	Offline
	NotAuthorized
	Rejected
	SessionEnded
	Unacknowledged
	ReplayOverflow
	NoGroupMember
	GroupBacklogFull
	RetainedFull
	StorageError
	NodeUnreachable
	BridgeLoop
	QueueOverflow
	QueueExpired
	QueuePurged
	Undeliverable
	QueueFiltered
	SessionPurged
	SessionShareFull
	SessionAbandoned

	// Reasons is the number of reasons.
	Reasons
)

// reasons describes each Reason. It is the single source for metrics, traces, the message history,
// "millrace explain" and the table in docs/reference/metrics.md.
var reasons = [Reasons]struct {
	label       string
	phrase      string
	routine     bool
	description string
}{
	SlowConsumer: {"slow_consumer", "slow consumer", false,
		"The subscriber read too slowly, so a QoS 0 message did not fit in its outbound buffer (limits.max_outbound_buffer)."},
	SessionQueueFull: {"queue_full", "queue full", false,
		"The subscriber's session queue was full (limits.max_queued_messages, limits.max_queued_bytes)."},
	Expired: {"expired", "expired", true,
		"The Message Expiry Interval passed before the message was sent to the subscriber."},
	TooLarge: {"too_large", "too large", false,
		"The message is larger than the subscriber's Maximum Packet Size or a queue's max_message_size."},
	SlowNode: {"slow_node", "slow node", false,
		"A QoS 0 message could not be forwarded to another node, because that node was reading too slowly."},
	Offline: {"offline", "offline", true,
		"The subscriber was offline, and QoS 0 messages are not queued."},
	NotAuthorized: {"not_authorized", "denied", true,
		"The subscriber lost its authorization, or the publisher's messages were purged, before the message was sent."},
	Rejected: {"rejected", "rejected", true,
		"The subscriber acknowledged the message with an error reason code."},
	SessionEnded: {"session_ended", "unsent", true,
		"The session expired, was replaced by a clean start or was deleted while the message was queued."},
	Unacknowledged: {"unacknowledged", "unacknowledged", true,
		"The session ended after the message was sent and before the subscriber acknowledged it."},
	ReplayOverflow: {"replay_overflow", "replay overflow", true,
		"A live QoS 0 message could not be buffered during a history replay. If the message is in the history, the subscriber receives it from there instead."},
	NoGroupMember: {"no_group_member", "no group member", true,
		"The shared subscription group had no remaining member that could receive the message."},
	GroupBacklogFull: {"group_backlog_full", "group backlog full", true,
		"The backlog of a shared subscription group reached its share of the disk, limits.max_group_backlog_bytes or max_group_backlog_messages, and its oldest messages were removed."},
	RetainedFull: {"retained_full", "retained store full", false,
		"The retained store was full. The message was delivered to current subscribers but not retained."},
	StorageError: {"storage_error", "refused", false,
		"The message could not be written to disk."},
	NodeUnreachable: {"node_unreachable", "node unreachable", false,
		"The node that serves the subscribers was down or unreachable."},
	BridgeLoop: {"bridge_loop", "bridge loop", true,
		"The message came back over a bridge to a broker that had already delivered it, or to a local route that it had already passed."},
	QueueOverflow: {"queue_overflow", "queue overflow", false,
		"The message was dropped because a durable queue was full (its share of the disk, max_depth, max_bytes)."},
	QueueExpired: {"queue_expired", "expired in queue", true,
		"A pending message in a durable queue reached max_age or its Message Expiry Interval."},
	QueuePurged: {"queue_purged", "queue purged", true,
		"The message was discarded before it was consumed: its durable queue was purged or deleted, its consumer group was deleted, or the group's position was moved past the message."},
	Undeliverable: {"undeliverable", "undeliverable", false,
		"The message was already in a dead-letter queue, and a consumer rejected it or could not receive it. A message cannot be dead-lettered twice."},
	QueueFiltered: {"queue_filtered", "excluded by filter", true,
		"A message in a work queue did not match the filter of any consumer group, and gave way at a limit."},
	SessionPurged: {"session_purged", "session purged", true,
		"An operator purged the subscriber's session, or canceled the message, before it was delivered."},
	SessionShareFull: {"session_share_full", "sessions at their share", false,
		"The persistent sessions together had reached their share of the disk or their memory budget, and this session had the longest queue of the heaviest user."},
	SessionAbandoned: {"session_abandoned", "session abandoned", false,
		"The disk was nearly full, and the session was deleted because its client had been offline for more than a week."},
}

// Label returns the value of the reason label of millrace_messages_dropped_total.
func (r Reason) Label() string { return reasons[r].label }

// String returns the short phrase that names the reason in logs, traces and history events. The
// history stores it, so it must not change.
func (r Reason) String() string { return reasons[r].phrase }

// Description returns one or two sentences that explain the reason to an operator.
func (r Reason) Description() string { return reasons[r].description }

// Clause returns Description in a form that can follow a colon: in lower case and without the
// final period.
func (r Reason) Clause() string {
	text := strings.TrimSuffix(r.Description(), ".")
	return strings.ToLower(text[:1]) + text[1:]
}

// Routine reports whether this kind of drop is an expected result of a client's or operator's
// request, such as an expiry interval. Routine drops are not logged and raise no alarm.
func (r Reason) Routine() bool { return reasons[r].routine }

// ParseReason returns the reason whose String is phrase, and whether there is one.
func ParseReason(phrase string) (Reason, bool) {
	for r := range Reasons {
		if r.String() == phrase {
			return r, true
		}
	}
	return 0, false
}
