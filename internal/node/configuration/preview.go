package configuration

import (
	"fmt"
	"maps"
	"math"
	"path/filepath"
	"reflect"
	"slices"
	"strings"

	"github.com/rogpeppe/go-internal/diff"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/queues"
)

// Diff returns the changes from c to next, including those in the content of files.
func (c Content) Diff(next Content) []config.Change {
	all := c.Settings.Diff(next.Settings)
	for _, key := range []string{UsersKey, RulesKey} {
		old, f := c.Files[key], next.Files[key]
		if old.Document == f.Document {
			continue
		}
		all = slices.DeleteFunc(all, func(change config.Change) bool { return change.Key == key })
		lines := listChangedRules(old, f)
		if key == UsersKey {
			lines = listChangedUsers(old, f)
		}
		if more := len(lines) - maxPreviewLines; more > 0 {
			lines = append(lines[:maxPreviewLines], fmt.Sprintf("and %d more", more))
		}
		all = append(all, config.Change{Key: key, Action: "change", Old: old.Name, New: f.Name, Lines: lines})
	}
	slices.SortFunc(all, func(a, b config.Change) int { return strings.Compare(a.Key, b.Key) })
	return all
}

// maxPreviewLines limits config.Change.Lines.
const maxPreviewLines = 50

// listChangedUsers names the users that differ between two password files, without their hashes.
// Removed users come first.
func listChangedUsers(old, next AccessFile) (lines []string) {
	before, _ := users.Parse(old.Text, old.Name) // CheckFiles reports errors
	after, _ := users.Parse(next.Text, next.Name)
	for _, name := range slices.Sorted(maps.Keys(before)) {
		if after[name] == nil {
			lines = append(lines, "- "+name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(after)) {
		if before[name] == nil {
			lines = append(lines, "+ "+name)
		} else if !reflect.DeepEqual(before[name], after[name]) {
			lines = append(lines, "~ "+name)
		}
	}
	return lines
}

// listChangedRules returns the lines that differ between two ACL files. The order of rules matters,
// so a moved one is listed as removed and added.
func listChangedRules(old, next AccessFile) (lines []string) {
	text := func(f AccessFile) []byte { return []byte(access.RedactRules(f.Text, f.Name)) }
	_, hunks, _ := strings.Cut(string(diff.Diff("old", text(old), "new", text(next))), "\n@@")
	for line := range strings.Lines(hunks) {
		if content := strings.TrimSpace(line[1:]); content != "" && (line[0] == '+' || line[0] == '-') {
			lines = append(lines, line[:1]+" "+content)
		}
	}
	return lines
}

// CheckReferences returns an error if the settings make a node use a file, a variable or a program
// that neither the current settings nor its own configuration allow.
func CheckReferences(settings, current config.Document, own *config.Config) error {
	known := current.References()
	maps.Copy(known, own.Document().References())
	var problems []string
	for r, key := range settings.References() {
		if known[r] == "" && !isAllowed(r, &own.Node) {
			problems = append(problems, fmt.Sprintf("%s: the node does not allow the %s %s; add it to node.allowed_%[2]ss in the node's own configuration", key, r.Kind, r.Name))
		}
	}
	if slices.Sort(problems); len(problems) > 0 {
		return fmt.Errorf("%s", strings.Join(problems, "\n"))
	}
	return nil
}

// isAllowed reports whether the node settings let a change through the API add the reference.
func isAllowed(r config.Reference, n *config.Node) bool {
	patterns := map[config.ReferenceKind][]string{config.FileReference: n.AllowedFiles, config.VariableReference: n.AllowedVariables, config.ProgramReference: n.AllowedPrograms}
	return slices.ContainsFunc(patterns[r.Kind], func(pattern string) bool {
		matches, _ := filepath.Match(pattern, r.Name) // an invalid pattern matches nothing
		return matches
	})
}

// ListLosses describes the messages that a proposal would delete. It returns an error if the
// catalog would reject the proposal, or a queue would need more replicas than there are nodes.
func (s *VersionStore) ListLosses(p *Proposal) (losses []string, err error) {
	next, err := p.From.table.Preview(s.encode(p))
	if err != nil {
		return nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(p.Config.Queues.Declared)) {
		previous := &catalog.QueueSettings{Queue: p.Config.Queues.Defaults}
		if old := p.From.table.FindQueue(name); old != nil {
			previous = &old.Settings
		}
		if err := next.FindQueue(name).Settings.CheckReplicas(max(1, len(next.Nodes)), previous); err != nil {
			return nil, fmt.Errorf("queues.declared.%s: %w", name, err)
		}
	}
	for _, old := range p.From.table.Queues {
		r, q := next.FindQueue(old.Name), s.Queues.Find([]byte(old.Name))
		if old.Name == catalog.History {
			q = s.Queues.History()
		} else if catalog.IsBacklog(old.Name) {
			q = s.Queues.FindBacklog(old.Name)
		}
		isSooner := config.Or(next.Configuration.Backlogs.Expiry, math.MaxInt64) < config.Or(p.From.table.Configuration.Backlogs.Expiry, math.MaxInt64)
		if isSooner && old.AbandonedAt != 0 && q != nil {
			if n := q.Total((*queues.Partition).Status).Depth; n > 0 {
				losses = append(losses, fmt.Sprintf("shortens the time for which %s of %s wait for a subscriber", CountMessages(n), old.Name))
			}
		}
		switch {
		case r == old || q == nil:
		case old.Name != catalog.History:
			losses = append(losses, s.ListQueueLosses(q, &old.Settings, &r.Settings)...)
		case r.Declaration == nil:
			losses = append(losses, "deletes the message history")
		default:
			if n, _ := s.countDrops(q, &old.Settings, &r.Settings); n > 0 {
				losses = append(losses, "deletes the oldest part of the message history")
			}
		}
	}
	if len(p.From.table.Nodes) > next.ReplicationFactor() && next.ReplicationFactor() < p.From.table.ReplicationFactor() {
		losses = append(losses, fmt.Sprintf("deletes all but %d replicas of the data", next.ReplicationFactor()))
	}
	return losses, nil
}

// ListQueueLosses describes the messages that the next settings of a queue would drop.
func (s *VersionStore) ListQueueLosses(q *queues.Queue, old, next *catalog.QueueSettings) []string {
	switch n, isExact := s.countDrops(q, old, next); {
	case n == 0:
		return nil
	case isExact:
		return []string{fmt.Sprintf("drops %s of %s", CountMessages(n), q.Name)}
	default:
		return []string{fmt.Sprintf("drops up to %s of %s", CountMessages(n), q.Name)}
	}
}

// FindFileUser returns a user of the proposal's password file, or nil.
func (p *Proposal) FindFileUser(name string) *users.User {
	f := p.Files[UsersKey]
	all, _ := users.Parse(f.Text, f.Name) // CheckFiles reports errors
	return all[name]
}

// ListRisks describes the changes of a proposal that are not known to be harmless.
func (p *Proposal) ListRisks() (risks []string) {
	isFile := func(key string) bool { return key == UsersKey || key == RulesKey }
	for _, key := range []string{UsersKey, RulesKey} {
		switch old, f := p.From.Files[key], p.Files[key]; {
		case old == f:
		case f.Name == "" && key == RulesKey:
			risks = append(risks, "removes the ACL rules, so that every client may use all topics")
		case f.Name == "":
			risks = append(risks, "removes the password file")
		default:
			risks = append(risks, "changes "+key)
		}
	}
	for _, c := range p.From.Settings.ListRisky(p.Settings) {
		if !isFile(c.Key) {
			risks = append(risks, c.Action+"s "+c.Key)
		}
	}
	// A new declaration replaces the settings of an existing queue.
	for _, old := range p.From.table.Queues {
		q, isDeclared := p.Config.Queues.Declared[old.Name]
		if isDeclared && old.Declaration == nil && slices.ContainsFunc(old.Settings.Capture, func(filter string) bool { return !slices.Contains(q.Capture, filter) }) {
			risks = append(risks, "removes a capture filter of queue "+old.Name)
		}
	}
	return risks
}

// CountMessages formats a number of messages.
func CountMessages(n uint64) string {
	if n == 1 {
		return "1 message"
	}
	return fmt.Sprint(n, " messages")
}

// countDrops returns how many of a queue's messages its next settings would drop at most.
func (s *VersionStore) countDrops(q *queues.Queue, old, next *catalog.QueueSettings) (n uint64, isExact bool) {
	dropsOldest := func(s *catalog.QueueSettings) bool { return s.Retention == "log" || s.Overflow == "drop_oldest" }
	isLower := func(next, old int64) bool { return next > 0 && (old <= 0 || next < old) }
	limitsDepth := dropsOldest(next) && next.MaxDepth > 0 && (!dropsOldest(old) || isLower(int64(next.MaxDepth), int64(old.MaxDepth)))
	limitsBytes := dropsOldest(next) && next.MaxBytes > 0 && (!dropsOldest(old) || isLower(int64(next.MaxBytes), int64(old.MaxBytes)))
	mayExpire := func(g queues.GroupStatus) bool { return !g.Stream && g.Unsettled > 0 && g.Members == 0 }
	isExact = true
	parts := uint64(next.Partitions) // each partition of a backlog has the whole limit
	for _, p := range q.Partitions() {
		status := p.Status()
		isTooOld := status.Oldest != 0 && s.Queues.Clock().Now()-status.Oldest > next.MaxAge.Milliseconds()
		switch {
		case p.LacksLeader() && (limitsDepth || limitsBytes || isLower(int64(next.MaxAge), int64(old.MaxAge))):
			// The status of a partition without a leader may be outdated, so assume at least one
			// loss.
			n, isExact = n+max(1, status.Messages), false
		case isLower(int64(next.MaxAge), int64(old.MaxAge)) && isTooOld, old.Retention == "log" && next.Retention != "log" && status.Messages > 0,
			limitsBytes && status.PendingBytes > uint64(next.MaxBytes)/parts:
			n, isExact = n+status.Messages, false
		case isLower(int64(next.GroupExpiry), int64(old.GroupExpiry)) && slices.ContainsFunc(status.Groups, mayExpire):
			n, isExact = n+status.Messages, false
		case limitsDepth:
			n += status.Depth - min(status.Depth, (uint64(next.MaxDepth)+parts-1)/parts)
		}
	}
	return n, isExact
}
