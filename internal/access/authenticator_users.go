package access

import (
	"github.com/millrace-mq/millrace/internal/access/users"
)

// CopyUsers returns the users in effect, in constant time. Changes to the copy have no effect.
func (aut *Authenticator) CopyUsers() *users.File {
	aut.reload.Lock()
	defer aut.reload.Unlock()
	return aut.passwords.users.Load().Copy()
}

// FindFileUser is users.Table.FindFileUser for the users in effect.
func (aut *Authenticator) FindFileUser(changes string) string {
	return aut.passwords.users.Load().FindFileUser(changes)
}

// RemovalOfReplacedUsers is users.Table.RemovalOfReplaced for the users in effect.
func (aut *Authenticator) RemovalOfReplacedUsers() string {
	return aut.passwords.users.Load().RemovalOfReplaced()
}
