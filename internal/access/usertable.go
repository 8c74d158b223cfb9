package access

import (
	"io/fs"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/tidwall/btree"
)

// LargeUserFile is the size in bytes from which a change is appended to the users instead of
// replacing them all. That is about 8,000 users.
const LargeUserFile = 1 << 20

// userTable is an immutable snapshot of the users in effect.
type userTable struct {
	byName     *btree.Map[string, *User] // users with a password; Copy needs Authenticator.reload
	restricted map[string]*User          // users that are disabled or bound to a client ID
	// costs holds one hash for each algorithm and cost in use, from which decoys are made.
	costs map[string]PasswordHash

	file    fs.FileInfo // of a large file when it was read; otherwise nil
	version uint64      // LoginOptions.UsersVersion
	changes int         // number of changes since the whole text was read
}

func newUserTable(users map[string]*User) *userTable {
	t := &userTable{byName: new(btree.Map[string, *User]), restricted: map[string]*User{}, costs: map[string]PasswordHash{}}
	for _, name := range slices.Sorted(maps.Keys(users)) {
		u := users[name]
		if u.disabled || u.clientID != "" {
			t.restricted[name] = u
		}
		if u.Hash != "" {
			t.byName.Load(name, u)
			t.costs[u.Hash.cost()] = u.Hash
		}
	}
	return t
}

func (t *userTable) find(name string) *User {
	u, _ := t.byName.Get(name)
	return u
}

// with returns a copy of the table after results of UserFile.Changes. The time that it takes
// depends only on their size.
func (t *userTable) with(changes ...string) *userTable {
	next := *t
	next.byName, next.costs, next.changes = t.byName.Copy(), maps.Clone(t.costs), t.changes+len(changes)
	for record := range strings.Lines(strings.Join(changes, "")) {
		name, line, _ := splitRecord(record)
		if u, err := parseUser(line); u == nil || err != nil {
			next.byName.Delete(name)
		} else {
			next.byName.Set(name, u)
			next.costs[u.Hash.cost()] = u.Hash
		}
	}
	return &next
}

// loadTable returns the users that o names, or no users and an error. The caller must hold
// aut.reload.
func (aut *Authenticator) loadTable(o *LoginOptions) (*userTable, error) {
	if t := aut.passwords.users.Load(); t != nil && t.version > 0 && t.version == o.UsersVersion {
		return t.with(o.UsersChanges[t.changes:]...), nil
	}
	var file fs.FileInfo
	if o.UsersText == nil && !isDynamicSecurity(o.Users) {
		if info, err := os.Stat(o.Users); err == nil && info.Size() >= LargeUserFile {
			file = info
		}
	}
	users, err := loadUsers(o.Users, o.UsersText)
	t := newUserTable(users).with(o.UsersChanges...)
	t.file, t.version = file, o.UsersVersion
	return t, err
}

// CopyUsers returns the users in effect, in constant time. Changes to the copy have no effect.
func (aut *Authenticator) CopyUsers() *UserFile {
	aut.reload.Lock()
	defer aut.reload.Unlock()
	return &UserFile{users: aut.passwords.users.Load().byName.Copy()}
}

// HasLargeUserFile reports whether the users in effect have come from a file or a text of at least
// LargeUserFile bytes.
func (aut *Authenticator) HasLargeUserFile() bool {
	o := &aut.current.Load().o
	return aut.passwords.users.Load().file != nil || o.UsersText != nil && len(*o.UsersText) >= LargeUserFile && !isDynamicSecurity(o.Users)
}

// EditLoadedUsers is like EditUsers followed by a reload, but changes one user without reading the
// file. It returns the names of the changed users. It does nothing and returns nil if the file is
// small or has been edited since it was loaded.
func (aut *Authenticator) EditLoadedUsers(change func(*UserFile) error) (names map[string]bool, err error) {
	aut.reload.Lock()
	defer aut.reload.Unlock()
	t := aut.passwords.users.Load()
	if t.file == nil {
		return nil, nil
	}
	err = withEditLock(aut.current.Load().o.Users, func(path string) error {
		info, err := os.Stat(path)
		if err != nil || !os.SameFile(info, t.file) || info.Size() != t.file.Size() || !info.ModTime().Equal(t.file.ModTime()) {
			return err
		}
		f := &UserFile{users: t.byName.Copy()}
		if err := change(f); err != nil {
			return err
		}
		next := t.with(f.Changes())
		if strings.Count(f.Changes(), "\n") == 1 && next.changes < f.Len()/4 {
			err = appendLine(path, info.Size(), f.Changes())
		} else {
			next.changes = 0
			err = rewrite(path, func(old []byte) ([]byte, error) { return []byte(CompactUsers(string(old), f.Changes())), nil })
		}
		if err == nil {
			next.file, _ = os.Stat(path) // after an error, the next edit reads the file
			aut.passwords.users.Store(next)
			names = ChangedUsers(f.Changes())
		}
		return err
	})
	return names, err
}
