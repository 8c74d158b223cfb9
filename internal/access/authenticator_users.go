package access

import (
	"io/fs"
	"os"

	"github.com/millrace-mq/millrace/internal/access/users"
)

// loadTable returns the users that o names, or no users and an error. The caller must hold
// aut.reload.
func (aut *Authenticator) loadTable(o *LoginOptions) (*users.Table, error) {
	t := aut.passwords.users.Load()
	if t != nil && t.HasVersion(o.UsersVersion) {
		return t.WithChanges(o.UsersChanges), nil
	}
	var file fs.FileInfo
	if o.UsersText == nil && !users.IsDynamicSecurity(o.Users) {
		if info, err := os.Stat(o.Users); err == nil && info.Size() >= users.LargeFileSize {
			file = info
		}
	}
	all, err := loadUsers(o.Users, o.UsersText)
	t = users.NewTable(all).WithChanges(o.UsersChanges)
	t.LargeFile, t.Version = file, o.UsersVersion
	return t, err
}

// CopyUsers returns the users in effect, in constant time. Changes to the copy have no effect.
func (aut *Authenticator) CopyUsers() *users.File {
	aut.reload.Lock()
	defer aut.reload.Unlock()
	return aut.passwords.users.Load().Copy()
}

// HasLargeUserFile reports whether the users in effect have come from a file or a text of at least
// users.LargeFileSize bytes.
func (aut *Authenticator) HasLargeUserFile() bool {
	o := &aut.current.Load().o
	return aut.passwords.users.Load().LargeFile != nil || o.UsersText != nil && len(*o.UsersText) >= users.LargeFileSize && !users.IsDynamicSecurity(o.Users)
}

// EditLoadedUsers is like users.Edit followed by a reload, but changes one user without reading the
// file. It returns the names of the changed users. It does nothing and returns nil if the file is
// small or has been edited since it was loaded.
func (aut *Authenticator) EditLoadedUsers(change func(*users.File) error) (names map[string]bool, err error) {
	aut.reload.Lock()
	defer aut.reload.Unlock()
	return aut.passwords.users.Load().EditLargeFile(aut.current.Load().o.Users, change, aut.passwords.users.Store)
}
