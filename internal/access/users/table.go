package users

import (
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/tidwall/btree"

	"github.com/millrace-mq/millrace/internal/access/editfile"
)

// LargeFileSize is the size in bytes from which a change is appended to the users instead of
// replacing them all. That is about 8,000 users.
const LargeFileSize = 1 << 20

// Table is an immutable snapshot of the users in effect. It is safe for concurrent use, but
// calls of Copy, WithChanges and EditLargeFile must not overlap.
type Table struct {
	byName     *btree.Map[string, *User] // users with a password
	restricted map[string]*User          // users that are disabled or bound to a client ID
	// costs holds one hash for each algorithm and cost in use, from which decoys are made.
	costs map[string]PasswordHash

	LargeFile fs.FileInfo // of a large file when it was read; otherwise nil
	Version   uint64      // identifies the text that was read; 0 if unknown
	changes   int         // number of changes since the whole text was read
}

// NewTable returns a table of the given users, which are keyed by name.
func NewTable(users map[string]*User) *Table {
	t := &Table{byName: new(btree.Map[string, *User]), restricted: map[string]*User{}, costs: map[string]PasswordHash{}}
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

// Len returns the number of users with a password.
func (t *Table) Len() int { return t.byName.Len() }

// Scan calls visit for each user with a password, sorted by name, until it returns false.
func (t *Table) Scan(visit func(name string, u *User) bool) { t.byName.Scan(visit) }

// HasVersion reports whether the table was read from the text with the given version, unless that
// is unknown.
func (t *Table) HasVersion(version uint64) bool { return t.Version > 0 && t.Version == version }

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
	for record := range strings.Lines(strings.Join(changes, "")) {
		name, line, _ := splitRecord(record)
		if u, err := parseUser(line); u == nil || err != nil {
			next.byName.Delete(name)
		} else {
			next.byName.Set(name, u)
			next.costs[u.Hash.Cost()] = u.Hash
		}
	}
	return &next
}

// WithChanges returns a copy of the table that includes all changes since the whole text was read.
// They are results of File.Changes, of which the table may already have the first ones.
func (t *Table) WithChanges(all []string) *Table { return t.with(all[t.changes:]...) }

// Copy returns the users in constant time. Changes to the copy do not affect the table.
func (t *Table) Copy() *File { return &File{users: t.byName.Copy()} }

// EditLargeFile changes the file that the table was read from, usually without reading it. It
// passes the new table to install while the file is locked, and returns the names of the changed
// users. It does nothing and returns nil if the file is small or has been edited since it was read.
func (t *Table) EditLargeFile(path string, change func(*File) error, install func(*Table)) (names map[string]bool, err error) {
	if t.LargeFile == nil {
		return nil, nil
	}
	err = editfile.WithLock(path, func(path string) error {
		info, err := os.Stat(path)
		if err != nil || !os.SameFile(info, t.LargeFile) || info.Size() != t.LargeFile.Size() || !info.ModTime().Equal(t.LargeFile.ModTime()) {
			return err
		}
		f := t.Copy()
		if err := change(f); err != nil {
			return err
		}
		next := t.with(f.Changes())
		if strings.Count(f.Changes(), "\n") == 1 && next.changes < f.Len()/4 {
			err = editfile.AppendLine(path, info.Size(), f.Changes())
		} else {
			next.changes = 0
			err = editfile.Rewrite(path, func(old []byte) ([]byte, error) { return []byte(Compact(string(old), f.Changes())), nil })
		}
		if err == nil {
			next.LargeFile, _ = os.Stat(path) // after an error, the next edit reads the file
			install(next)
			names = ChangedNames(f.Changes())
		}
		return err
	})
	return names, err
}
