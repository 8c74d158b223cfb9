package configuration

import (
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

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
		if old.Document == f.Document || old.Name == "" || f.Name == "" {
			continue
		}
		all = slices.DeleteFunc(all, func(change config.Change) bool { return change.Key == key })
		added, removed := countChangedLines(old.Text, f.Text)
		summary := fmt.Sprintf("lines: +%d -%d", added, removed)
		if key == UsersKey {
			summary += describeUsers("adds", f, old) + describeUsers("removes", old, f)
		}
		all = append(all, config.Change{Key: key, Action: "change", Old: old.Name, New: fmt.Sprintf("%s (%s)", f.Name, summary)})
	}
	slices.SortFunc(all, func(a, b config.Change) int { return strings.Compare(a.Key, b.Key) })
	return all
}

// describeUsers names the first users of the password file f that other lacks, or returns "".
func describeUsers(verb string, f, other AccessFile) string {
	const maxNames = 10
	all, _ := users.Parse(f.Text, f.Name) // CheckFiles reports errors
	known, _ := users.Parse(other.Text, other.Name)
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(name string) bool { return known[name] != nil })
	if len(names) > maxNames {
		names = append(names[:maxNames:maxNames], fmt.Sprintf("and %d more", len(names)-maxNames))
	} else if len(names) == 0 {
		return ""
	}
	return "; " + verb + " " + strings.Join(names, ", ")
}

// countChangedLines ignores the order of the lines.
func countChangedLines(old, next string) (added, removed int) {
	counts := map[string]int{}
	for line := range strings.Lines(old) {
		counts[strings.TrimSpace(line)]--
	}
	for line := range strings.Lines(next) {
		counts[strings.TrimSpace(line)]++
	}
	for _, n := range counts {
		added, removed = added+max(n, 0), removed+max(-n, 0)
	}
	return added, removed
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

// ListLosses describes the messages and protections that a proposal would remove. It returns an
// error if the catalog would reject the proposal.
func (s *VersionStore) ListLosses(p *Proposal) (losses []string, err error) {
	next, err := p.From.table.Preview(s.encode(p))
	if err != nil {
		return nil, err
	}
	for _, old := range p.From.table.Queues {
		r, q := next.FindQueue(old.Name), s.Queues.Find([]byte(old.Name))
		if old.Name == catalog.History {
			q = s.Queues.History()
		} else if catalog.IsBacklog(old.Name) {
			q = s.Queues.FindBacklog(old.Name)
		}
		switch {
		case r == old || q == nil:
		case old.Name != catalog.History:
			if n, isExact := s.countDrops(q, &old.Settings, &r.Settings); isExact && n > 0 {
				losses = append(losses, fmt.Sprintf("drops %s of %s", countMessages(n), old.Name))
			} else if n > 0 {
				losses = append(losses, fmt.Sprintf("drops up to %s of %s", countMessages(n), old.Name))
			}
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
	return slices.Concat(losses, p.listRemovedFiles(), p.listRemovedChecks()), nil
}

// listRemovedChecks describes the ways to authenticate or authorize that the proposal turns off.
func (p *Proposal) listRemovedChecks() (losses []string) {
	list := func(settings config.Document) map[string]bool {
		a := &settings.Unresolved().Access
		return map[string]bool{
			"JWT authentication":         a.JWT.Secret != "" || a.JWT.Keys != "",
			"HTTP authentication":        a.HTTP.URL != "",
			"PostgreSQL authentication":  a.PostgreSQL.URL != "" && a.PostgreSQL.UserQuery != "",
			"certificate authentication": a.CertificateUser != "none",
			"the revocation lists":       a.CRL != "",
			"HTTP authorization":         a.Authorization.HTTP.URL != "",
			"PostgreSQL authorization":   a.PostgreSQL.URL != "" && a.PostgreSQL.ACLQuery != "",
		}
	}
	next := list(p.Settings)
	for check, wasOn := range list(p.From.Settings) {
		if wasOn && !next[check] {
			losses = append(losses, "turns off "+check)
		}
	}
	slices.Sort(losses)
	return losses
}

func countMessages(n uint64) string {
	if n == 1 {
		return "1 message"
	}
	return fmt.Sprint(n, " messages")
}

// countDrops returns how many of a queue's messages its next settings would drop at most.
func (s *VersionStore) countDrops(q *queues.Queue, old, next *catalog.QueueSettings) (n uint64, isExact bool) {
	dropsOldest := func(s *catalog.QueueSettings) bool { return s.Retention == "log" || s.Overflow == "drop_oldest" }
	isLower := func(next, old int64) bool { return next > 0 && (old == 0 || next < old) }
	limitsDepth := dropsOldest(next) && next.MaxDepth > 0 && (!dropsOldest(old) || isLower(int64(next.MaxDepth), int64(old.MaxDepth)))
	limitsBytes := dropsOldest(next) && next.MaxBytes > 0 && (!dropsOldest(old) || isLower(int64(next.MaxBytes), int64(old.MaxBytes)))
	mayExpire := func(g queues.GroupStatus) bool { return !g.Stream && g.Unsettled > 0 && g.Members == 0 }
	isExact = true
	parts := uint64(len(q.Partitions))
	for _, p := range q.Partitions {
		status := p.Status()
		isTooOld := status.Oldest != 0 && s.Queues.Clock().Now()-status.Oldest > next.MaxAge.Milliseconds()
		switch {
		case p.LacksLeader() && (limitsDepth || limitsBytes || isLower(int64(next.MaxAge), int64(old.MaxAge))):
			n, isExact = n+max(1, status.Messages), false // its status may be outdated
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

func (p *Proposal) listRemovedFiles() (losses []string) {
	hasUsers := func(f AccessFile) bool {
		all, _ := users.Parse(f.Text, f.Name) // CheckFiles reports errors
		return len(all) > 0
	}
	hasRules := func(f AccessFile) bool {
		set, err := access.ParseRules([]byte(f.Text), f.Name)
		return f.Name != "" && err == nil && !set.IsEmpty()
	}
	if old, f := p.From.Files[UsersKey], p.Files[UsersKey]; old.Document != f.Document && !hasUsers(f) && hasUsers(old) {
		losses = append(losses, "removes all users of the password file")
	}
	switch old, f := p.From.Files[RulesKey], p.Files[RulesKey]; {
	case old.Name != "" && f.Name == "":
		losses = append(losses, "removes the ACL rules, so that every client may use all topics")
	case old.Document != f.Document && hasRules(old) && !hasRules(f):
		losses = append(losses, "removes all ACL rules, so that clients may use no topic")
	}
	return losses
}
