package users

import (
	"maps"
	"slices"
	"strings"

	"github.com/tidwall/btree/v2"
)

// LargeFileSize is the size in bytes of a password file with about 8,000 users.
const LargeFileSize = 1 << 20

// Table is an immutable snapshot of the users in effect. It is safe for concurrent use, but
// calls of Copy and Load must not overlap.
type Table struct {
	byName     userSet          // users with a password
	count      int              // number of users in byName
	restricted map[string]*User // users that are disabled or bound to a client ID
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
	// Text holds the users that were created through the admin API, and Changes holds the results
	// of File.Changes that apply on top of it. HasText is true if the API has ever created a user.
	// A user of the password file replaces an API user with the same name.
	Text    string
	Changes []string
	HasText bool
	// Version identifies FileText and Text, so that Load need not parse them again. While Version
	// is the same and not "", both texts must stay the same, and Changes may only grow.
	Version string
}

// Load returns the table for s. previous may be nil. If only s.Changes has grown since previous was
// loaded, Load applies only the new changes, and does not parse the texts again.
func (s *Input) Load(previous *Table) (*Table, error) {
	if previous != nil && previous.version != "" && previous.version == s.Version {
		return previous.with(s.Changes[previous.changes:]...), nil
	}
	var listed map[string]*User
	fileText := s.FileText
	if IsDynamicSecurity(s.File) {
		var err error
		if listed, err = Parse(s.FileText, s.File); err != nil {
			return nil, err
		}
		for _, u := range listed {
			u.IsFromFile = true
		}
		fileText = ""
	}
	fromFile, err := newLineIndex(fileText, s.File)
	if err != nil {
		return nil, err
	}
	fromFile.isFromFile = true
	created, err := newLineIndex(s.Text, "users")
	if err != nil {
		return nil, err
	}
	t := NewTable(listed)
	t.version = s.Version
	for _, x := range []*lineIndex{fromFile, created} {
		t.addIndex(x, listed)
	}
	return t.with(s.Changes...), nil
}

// addIndex adds the users of x that the table does not have yet. listed holds those of a dynamic
// security file, including the ones without a password.
func (t *Table) addIndex(x *lineIndex, listed map[string]*User) {
	var hidden []string
	for _, offset := range x.sorted {
		u := x.userAt(offset)
		_, exists := t.byName.lookup(u.Name)
		switch {
		case exists:
			t.replaced[u.Name] = true
		case listed[u.Name] != nil:
			t.replaced[u.Name], hidden = true, append(hidden, u.Name)
		default:
			t.count++
			t.costs[u.Hash.Cost()] = u.Hash
		}
	}
	if len(x.sorted) > 0 {
		t.byName.indexes = append(t.byName.indexes, x)
	}
	for _, name := range hidden {
		t.byName.replace(name, nil)
	}
}

// NewTable returns a table of the given users, which are keyed by name.
func NewTable(users map[string]*User) *Table {
	t := &Table{byName: userSet{changed: new(btree.Map[string, *User])}, restricted: map[string]*User{}, costs: map[string]PasswordHash{}, replaced: map[string]bool{}}
	for _, name := range slices.Sorted(maps.Keys(users)) {
		u := users[name]
		if u.disabled || u.clientID != "" {
			t.restricted[name] = u
		}
		if u.Hash != "" {
			t.byName.changed.PushBack(name, u)
			t.count++
			t.costs[u.Hash.Cost()] = u.Hash
		}
	}
	return t
}

// HasSameTexts reports whether the tables differ only in Input.Changes.
func (t *Table) HasSameTexts(other *Table) bool { return t.version != "" && t.version == other.version }

// Len returns the number of users with a password.
func (t *Table) Len() int { return t.count }

// Size returns the memory, in bytes, of the texts that the table refers to and of their indexes.
func (t *Table) Size() (bytes int) {
	for _, x := range t.byName.indexes {
		bytes += len(x.text) + 4*(len(x.sorted)+len(x.slots))
	}
	return bytes
}

// Scan calls visit for each user with a password, sorted by name, until it returns false.
func (t *Table) Scan(visit func(*User) bool) { t.byName.ascend("", visit) }

// SampleHashes returns one hash for each algorithm and cost in use, sorted.
func (t *Table) SampleHashes() []PasswordHash { return slices.Sorted(maps.Values(t.costs)) }

// FindRestricted returns the named user if it is disabled or bound to a client ID, or else nil.
func (t *Table) FindRestricted(name string) *User { return t.restricted[name] }

// Find returns the named user if it has a password, or else nil. The caller must not modify it.
func (t *Table) Find(name string) *User { return t.byName.find(name) }

// Lookup is like Find, but does not allocate.
func (t *Table) Lookup(name string) (u User, exists bool) { return t.byName.lookup(name) }

// with returns a copy of the table after results of File.Changes. The time that it takes
// depends only on their size.
func (t *Table) with(changes ...string) *Table {
	next := *t
	next.byName, next.costs, next.changes = t.byName.copy(), maps.Clone(t.costs), t.changes+len(changes)
	next.replaced = maps.Clone(t.replaced)
	for record := range strings.Lines(strings.Join(changes, "")) {
		name, line, _ := splitRecord(record)
		if u, err := parseUser(line); t.isFromFile(name) && u != nil {
			next.replaced[name] = true
		} else if t.isFromFile(name) || next.replaced[name] {
			delete(next.replaced, name)
		} else if u == nil || err != nil {
			if next.byName.replace(name, nil) {
				next.count--
			}
		} else {
			if !next.byName.replace(name, u) {
				next.count++
			}
			next.costs[u.Hash.Cost()] = u.Hash
		}
	}
	return &next
}

// Copy returns the users in constant time. Changes to the copy do not affect the table.
func (t *Table) Copy() *File { return &File{users: t.byName.copy()} }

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
	u, _ := t.Lookup(name)
	return u.IsFromFile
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
