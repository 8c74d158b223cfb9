package model

import (
	"slices"
	"time"
)

// Settings holds the cluster settings that sequences change; see docs/operations/configuration.md.
// They declare a queue without consumers, the ledger, which drops its oldest messages.
type Settings struct {
	Label    int // a setting without a visible effect, which tells versions apart
	MaxDepth int // of the ledger; 0 means no limit
}

type clusterSettings struct {
	register[Settings]
	entries   []*Operation // the publishes to the ledger
	confirmed []*Operation // the changes whose losses the operator has confirmed
	// files holds the Label of each node's file when that was last in effect.
	files map[string]int
}

// ApplySettings begins a change or a rollback of the cluster settings. Nothing else changes them,
// whatever the nodes' files contain. Its result is passed to AnswerSettings.
func (b *Broker) ApplySettings(s Settings, isConfirmed bool) *Operation {
	op := b.start(nil)
	if isConfirmed {
		b.settings.confirmed = append(b.settings.confirmed, op)
	}
	b.settings.set(op, s)
	return op
}

// AnswerSettings records the response to a change. It is certain even during a fault. A change
// needs no confirmation if a confirmed one may already have set the same limit.
func (b *Broker) AnswerSettings(op *Operation, s Settings, outcome Outcome) {
	isConfirmed := slices.Contains(b.settings.confirmed, op)
	mayBeInEffect := slices.ContainsFunc(b.settings.writes, func(w write[Settings]) bool {
		return w.Operation != op && w.value.MaxDepth == s.MaxDepth && w.mayFollow(op.begin) && slices.Contains(b.settings.confirmed, w.Operation)
	})
	if n := b.countKept(op.begin); outcome == Accepted && !isConfirmed && !mayBeInEffect && s.MaxDepth > 0 && n > s.MaxDepth {
		b.violate(RuleLost, "a max_depth of %d was applied to %d messages without a confirmation", s.MaxDepth, n)
	}
	op.outcome, op.answered = outcome, true
	if outcome != Unknown {
		op.end = b.now()
	}
}

// PublishToLedger begins to publish a message to the ledger. Its result is passed to Answer.
func (b *Broker) PublishToLedger() *Operation {
	op := b.start(nil)
	b.settings.entries = append(b.settings.entries, op)
	return op
}

// countKept returns the number of messages that the ledger must hold just before the time t.
func (b *Broker) countKept(t time.Duration) (n int) {
	for _, op := range b.settings.entries {
		isUnlimited := func(s Settings) bool { return s.MaxDepth == 0 }
		if op.outcome == Accepted && op.end < t && b.settings.must(b.idleBefore(op.begin), t-1, isUnlimited) {
			n++
		}
	}
	return n
}

// CheckSettings checks the settings in effect on the nodes that are up, and the number of messages
// in the ledger. The cluster must be idle.
func (b *Broker) CheckSettings(nodes []Settings, messages int) {
	now := b.now()
	if possible := b.settings.values(now, now); len(slices.Compact(slices.Clone(nodes))) > 1 || !slices.Contains(possible, nodes[0]) {
		b.violate(RuleSettings, "the nodes have the settings %+v instead of one of %+v", nodes, possible)
	}
	if n := b.countKept(now); messages < n {
		b.violate(RuleLost, "the ledger holds %d of %d messages", messages, n)
	}
}

// NodeFile describes a node's own configuration, and the node's alarms.
type NodeFile struct {
	Settings
	IsUnusable  bool // the cluster would reject the file, whatever its Settings
	LacksSecret bool

	ReportsEdits, ReportsSecret bool
}

// CheckFile checks that a node reports each edit that is not in effect, and a missing secret. It
// must be called whenever the file or the settings in effect have changed, once the cluster is
// idle.
func (b *Broker) CheckFile(node string, f NodeFile, inEffect Settings) {
	if b.settings.files == nil {
		b.settings.files = map[string]int{}
	}
	if !f.IsUnusable && f.Label == inEffect.Label {
		b.settings.files[node] = f.Label
	}
	if (f.IsUnusable || f.Label != b.settings.files[node]) && !f.ReportsEdits {
		b.violate(RuleSettings, "%s has no alarm, although its file has changed to %+v, and %+v is in effect", node, f, inEffect)
	} else if !f.IsUnusable && f.Settings == inEffect && f.ReportsEdits {
		b.violate(RuleSettings, "%s reports an edit, although its file is in effect", node)
	}
	if f.LacksSecret != f.ReportsSecret {
		b.violate(RuleSettings, "%s lacks its secret: %t, but reports that: %t", node, f.LacksSecret, f.ReportsSecret)
	}
}
