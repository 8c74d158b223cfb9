package configuration

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"maps"
	"slices"
)

// A Baseline tells an edit of a cluster node's own configuration from a file that is merely
// outdated. For each key, it has a digest of the node's own value when that was last in effect. It
// lacks the keys that the node did not set then.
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

// IsUnchanged reports whether own has the value of a key that was last in effect.
func (b Baseline) IsUnchanged(own *Own, key string) bool { return b[key] == own.digest(key) }

// Compare returns the sorted keys that were edited in own and differ from the current settings. It
// also returns the next baseline, and does not modify b. If ignoresEdits is true, all of own counts
// as outdated.
func (b Baseline) Compare(own *Own, current Content, ignoresEdits bool) (unapplied []string, next Baseline) {
	differs := map[string]bool{}
	for _, c := range current.Settings.Diff(own.Settings) { // a default may be given or omitted
		differs[c.Key] = true
	}
	for _, key := range []string{UsersKey, RulesKey} {
		// A restore leaves such a file, which no setting names.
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
