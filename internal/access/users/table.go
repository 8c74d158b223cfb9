package users

import (
	"maps"
	"slices"
	"strings"

	"github.com/tidwall/btree"
)

// LargeFileSize is the size in bytes from which a change is appended to the users instead of
// replacing them all. That is about 8,000 users.
const LargeFileSize = 1 << 20

// Table is an immutable snapshot of the users in effect. It is safe for concurrent use, but
// calls of Copy and Load must not overlap.
type Table struct {
	byName     *btree.Map[string, *User] // users with a password
	restricted map[string]*User          // users that are disabled or bound to a client ID
	// costs holds one hash for each algorithm and cost in use, from which decoys are made.
	costs map[string]PasswordHash

	replaced map[string]bool // see RemovalOfReplaced
	version  string          // Input.Version
	changes  int             // number of Input.Changes that the table includes
}

// Input holds the users of a node.
type Input struct {
	// File is the name of the password file, or "" if there is none. FileText is its content.
	File, FileText string
	// Text holds the users from the admin API, and Changes later results of File.Changes. HasText
	// is true if the API has ever created one. A user of the file replaces one with the same name.
	Text    string
	Changes []string
	HasText bool
	// While Version is the same and not "", the texts must be the same, and Changes may only grow.
	Version string
}

// Load returns the table for s. If only s.Changes has grown since the previous table, which may be
// nil, the time that it takes depends only on their size.
func (s *Input) Load(previous *Table) (*Table, error) {
	if previous != nil && previous.version != "" && previous.version == s.Version {
		return previous.with(s.Changes[previous.changes:]...), nil
	}
	all, err := Parse(s.FileText, s.File)
	if err != nil {
		return nil, err
	}
	for _, u := range all {
		u.IsFromFile = true
	}
	created, err := Parse(s.Text, "users")
	if err != nil {
		return nil, err
	}
	replaced := map[string]bool{}
	for name, u := range created {
		if all[name] != nil {
			replaced[name] = true
		} else {
			all[name] = u
		}
	}
	t := NewTable(all)
	t.version, t.replaced = s.Version, replaced
	return t.with(s.Changes...), nil
}

// NewTable returns a table of the given users, which are keyed by name.
func NewTable(users map[string]*User) *Table {
	t := &Table{byName: new(btree.Map[string, *User]), restricted: map[string]*User{}, costs: map[string]PasswordHash{}, replaced: map[string]bool{}}
	for _, name := range slices.Sorted(maps.Keys(users)) {
		u := users[name]
		if u.disabled || u.clientID != "" {
			t.restricted[name] = u
		}
		if u.Hash != "" {
			t.byName.Load(name, u)
			t.costs[u.Hash.Cost()] = u.Hash
		}
	}
	return t
}

// HasSameTexts reports whether the tables differ only in Input.Changes.
func (t *Table) HasSameTexts(other *Table) bool { return t.version != "" && t.version == other.version }

// Len returns the number of users with a password.
func (t *Table) Len() int { return t.byName.Len() }

// Scan calls visit for each user with a password, sorted by name, until it returns false.
func (t *Table) Scan(visit func(name string, u *User) bool) { t.byName.Scan(visit) }

// SampleHashes returns one hash for each algorithm and cost in use, sorted.
func (t *Table) SampleHashes() []PasswordHash { return slices.Sorted(maps.Values(t.costs)) }

// FindRestricted returns the named user if it is disabled or bound to a client ID, or else nil.
func (t *Table) FindRestricted(name string) *User { return t.restricted[name] }

// Find returns the named user if it has a password, or else nil. The caller must not modify it.
func (t *Table) Find(name string) *User {
	u, _ := t.byName.Get(name)
	return u
}

// with returns a copy of the table after results of File.Changes. The time that it takes
// depends only on their size.
func (t *Table) with(changes ...string) *Table {
	next := *t
	next.byName, next.costs, next.changes = t.byName.Copy(), maps.Clone(t.costs), t.changes+len(changes)
	next.replaced = maps.Clone(t.replaced)
	for record := range strings.Lines(strings.Join(changes, "")) {
		name, line, _ := splitRecord(record)
		if u, err := parseUser(line); t.isFromFile(name) && u != nil {
			next.replaced[name] = true
		} else if t.isFromFile(name) || next.replaced[name] {
			delete(next.replaced, name)
		} else if u == nil || err != nil {
			next.byName.Delete(name)
		} else {
			next.byName.Set(name, u)
			next.costs[u.Hash.Cost()] = u.Hash
		}
	}
	return &next
}

// Copy returns the users in constant time. Changes to the copy do not affect the table.
func (t *Table) Copy() *File { return &File{users: t.byName.Copy()} }

// FindFileUser returns a name in a result of File.Changes that belongs to the password file, or "".
func (t *Table) FindFileUser(changes string) string {
	for name := range ChangedNames(changes) {
		if t.isFromFile(name) {
			return name
		}
	}
	return ""
}

func (t *Table) isFromFile(name string) bool {
	u := t.Find(name)
	return u != nil && u.IsFromFile
}

// RemovalOfReplaced returns the changes that remove those users from Input.Text that the password
// file defines too.
func (t *Table) RemovalOfReplaced() string {
	var changes strings.Builder
	for _, name := range slices.Sorted(maps.Keys(t.replaced)) {
		changes.WriteString(removeRecord + name + "\n")
	}
	return changes.String()
}
