package configuration

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/config"
)

// This file has the rule that a protection never ends by omission; see config.Protections.

// A ProtectionRecord holds what later settings must keep, unless node.run_without names it.
type ProtectionRecord struct {
	// Names lists the protections, sorted.
	Names []string `json:"names,omitempty"`
	// Filled lists the keys of the files that must not become empty, sorted.
	Filled []string `json:"filled,omitempty"`
}

// RecordProtections returns the record of c, which has the protections p.
func (c Content) RecordProtections(p config.Protections) ProtectionRecord {
	r := ProtectionRecord{Names: p.List()}
	for _, key := range slices.Sorted(maps.Keys(c.Files)) {
		// Removing the last user leaves an empty password file, so only several users count.
		if text := strings.TrimSpace(c.Files[key].Text); key == RulesKey && text != "" || strings.Contains(text, "\n") {
			r.Filled = append(r.Filled, key)
		}
	}
	return r
}

// Equal reports whether two records are the same.
func (r ProtectionRecord) Equal(other ProtectionRecord) bool {
	return slices.Equal(r.Names, other.Names) && slices.Equal(r.Filled, other.Filled)
}

// Union returns a record with the entries of both.
func (r ProtectionRecord) Union(other ProtectionRecord) ProtectionRecord {
	union := func(a, b []string) []string { return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b)))) }
	return ProtectionRecord{union(r.Names, other.Names), union(r.Filled, other.Filled)}
}

// OfNode returns the record without the cluster settings.
func (r ProtectionRecord) OfNode() ProtectionRecord {
	return ProtectionRecord{Names: slices.DeleteFunc(slices.Clone(r.Names), config.IsClusterProtection)}
}

// Check returns an error if next, which has the protections p, omits a recorded protection that
// runWithout does not name, or if one of its files has become empty.
func (r ProtectionRecord) Check(next Content, p config.Protections, runWithout []string) error {
	var errs []error
	omitted := slices.DeleteFunc(p.ListOmitted(r.Names), func(name string) bool { return slices.Contains(runWithout, name) })
	if len(omitted) > 0 {
		errs = append(errs, fmt.Errorf("%s: this protection was in effect, but is missing now; restore the file, key, variable or flag that set it. "+
			"To end it on purpose, set node.run_without to [%s] (see \"Remove a protection\" in CHANGELOG.md)",
			strings.Join(omitted, ", "), strings.Join(slices.Concat(runWithout, omitted), ",")))
	}
	for _, key := range omitted {
		if name, hasDefault := defaultNames[key]; hasDefault {
			errs = append(errs, fmt.Errorf("%s: it is not set, and the data directory has no file named %q", key, name))
		}
	}
	for _, key := range r.Filled {
		if f := next.Files[key]; f.Name != "" && strings.TrimSpace(f.Text) == "" {
			goal := map[string]string{UsersKey: "remove all users", RulesKey: "remove all rules"}[key]
			errs = append(errs, fmt.Errorf("%s: %s is empty, but had content before; restore it. To %s, leave a comment line in the file", key, f.Name, goal))
		}
	}
	return errors.Join(errs...)
}

// CheckOmissions returns an error if a proposal that replaces all cluster settings ends a
// protection by omission. runWithout is as node.run_without.
func (p *Proposal) CheckOmissions(runWithout []string) error {
	next := p.Settings.Protections()
	return cmp.Or(next.CheckRunWithout(runWithout), p.From.RecordProtections(p.From.Settings.Protections()).Check(p.Content, next, runWithout))
}
