package users

import (
	"fmt"
	"strconv"
	"strings"
)

// A connection remembers the generation of the password that it has logged in with. It stays open
// for as long as its user accepts that generation. A user's line has two more fields for that:
//
//	NAME:HASH:GROUPS:TENANT:GENERATION[:OLD_HASH]
//
// Nodes below feature.Keep cannot read such a line.

// OldPassword says what becomes of a password that is replaced.
type OldPassword string

const (
	// RevokeOld refuses the old password, and closes the connections that have used it. Without a
	// new password, it ends a rotation.
	RevokeOld OldPassword = "revoke"
	// KeepConnections refuses the old password only at a login.
	KeepConnections OldPassword = "keep_connections"
	// KeepOld begins a rotation, during which both passwords are valid.
	KeepOld OldPassword = "keep"
)

// InheritPassword completes u, which replaces the user old. u.Hash is empty unless there is a new
// password.
func (u *User) InheritPassword(old *User, what OldPassword) error {
	isReplaced := u.ReplacesPassword(old)
	_, isSCRAM := old.Hash.SCRAMCredentials()
	u.Generation, u.OldHash = old.Generation, old.OldHash
	switch {
	case !isReplaced:
		u.Hash = old.Hash
		if what == RevokeOld {
			u.OldHash = ""
		}
	case what == RevokeOld:
		u.Generation, u.OldHash = old.Generation+1, ""
	case old.OldHash != "":
		return fmt.Errorf("user %s still has an old password; first run millrace user passwd --revoke-old %[1]s", u.Name)
	case what == KeepOld && isSCRAM:
		return fmt.Errorf("user %s cannot keep its old password, because SCRAM allows only one; keep its connections instead", u.Name)
	case what == KeepOld:
		u.Generation, u.OldHash = old.Generation+1, old.Hash
	}
	return nil
}

// ReplacesPassword reports whether u has a password hash, and old has another one.
func (u *User) ReplacesPassword(old *User) bool { return u.Hash != "" && u.Hash != old.Hash }

// AcceptsGeneration reports whether a connection may stay that has logged in with a password of the
// given generation.
func (u *User) AcceptsGeneration(g uint16) bool {
	return g == u.Generation || u.OldHash != "" && g == u.Generation-1
}

// WithOldPassword returns the user as a login with its old password sees it, or nil if it has none.
func (u *User) WithOldPassword() *User {
	if u.OldHash == "" {
		return nil
	}
	old := *u
	old.Hash, old.OldHash, old.Generation = u.OldHash, "", u.Generation-1
	return &old
}

// HasGeneration reports whether the user's line needs the fields of this file.
func (u *User) HasGeneration() bool { return u.Generation != 0 || u.OldHash != "" }

func (u *User) formatGeneration() string {
	return strings.TrimSuffix(fmt.Sprintf(":%d:%s", u.Generation, u.OldHash), ":")
}

// parseGeneration reads the fields after the tenant.
func (u *User) parseGeneration(fields []string) error {
	generation, err := strconv.ParseUint(strings.TrimSpace(fields[0]), 10, 16)
	if err != nil {
		return errLineFormat
	}
	u.Generation = uint16(generation)
	if len(fields) > 1 {
		u.OldHash = PasswordHash(strings.TrimSpace(fields[1]))
		return u.OldHash.Check()
	}
	return nil
}
