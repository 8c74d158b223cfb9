package configuration

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"slices"
)

// A Baseline distinguishes two reasons why a cluster node's own configuration can differ from the
// cluster settings: an operator has edited it, or the cluster settings have changed since. For each
// key, it holds a digest of the node's own value from the last time that this value was in effect.
// It lacks the keys that the node did not set at that time.
type Baseline map[string]string

// digest identifies the value of a key, and is empty if there is none. The path of a file does not
// count, because it can differ between nodes.
func (c Content) digest(key string) string {
	value := cmp.Or(c.Files[key].Document, c.Settings[key])
	if value == "" {
		return ""
	}
	sum := sha256.Sum256([]byte(key + "=" + value))
	return hex.EncodeToString(sum[:8])
}

// IsUnchanged reports whether the value of a key in own is still the one that the baseline records.
func (b Baseline) IsUnchanged(own *Own, key string) bool { return b[key] == own.digest(key) }

// Compare returns the sorted keys that were edited in own and differ from the current settings. It
// also returns the next baseline, and does not modify b. If ignoresEdits is true, no key counts as
// edited, and own becomes the next baseline.
func (b Baseline) Compare(own *Own, current Content, ignoresEdits bool) (unapplied []string, next Baseline) {
	differs := map[string]bool{}
	// Diff compares effective values, so it ignores a default that only one side sets explicitly.
	for _, c := range current.Settings.Diff(own.Settings) {
		differs[c.Key] = true
	}
	for _, key := range []string{UsersKey, RulesKey} {
		// Restoring a backup can leave an EmptyUsersFile in the data directory. Unless a setting
		// names that file, it is not an operator's edit.
		isPlaceholder := pathIn(own.Config, key) == "" && own.Files[key].Text == EmptyUsersFile
		differs[key] = !isPlaceholder && own.digest(key) != current.digest(key)
	}
	digests := Baseline{}
	for key := range maps.Keys(own.Settings) {
		digests[key] = own.digest(key)
	}
	for key := range own.invalid {
		digests[key], differs[key] = own.digest(key)+" invalid", true
	}
	next = Baseline{}
	for _, key := range slices.Compact(slices.Sorted(slices.Values(slices.AppendSeq(slices.Collect(maps.Keys(b)), maps.Keys(digests))))) {
		digest := digests[key]
		if differs[key] && digest != b[key] && !ignoresEdits {
			unapplied, digest = append(unapplied, key), b[key]
		}
		if digest != "" {
			next[key] = digest
		}
	}
	return unapplied, next
}
