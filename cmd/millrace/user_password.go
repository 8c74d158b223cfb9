package main

import (
	"fmt"
	"math"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/access/users"
)

func userPasswordCommand() *cobra.Command {
	u := new(userOptions)
	var keepConnections, keepOld, revokeOld bool
	c := u.bind(&cobra.Command{
		Use:   "passwd NAME...",
		Short: "Change a user's password and disconnect its clients",
		Long: `Change a user's password, and disconnect the clients that have logged in with the old one.
Their sessions stay.

To rotate a password without an outage, pass --keep-old. Both passwords are then valid. When all
clients have the new one, run the command again with --revoke-old.`,
		Example: `  millrace user passwd anna
  millrace user passwd sensor-7 --generate --keep-old
  millrace user passwd sensor-7 --revoke-old`,
		Args: argRange(1, math.MaxInt),
	}, func(names []string) error {
		b := &users.Batch{Mode: users.ImportUpdate, Columns: []string{"username", "password_hash"}, Rows: userRows(names, users.User{})}
		b.OldPassword = chooseOldPassword(keepOld, !keepConnections)
		if revokeOld {
			return u.apply(b)
		}
		return u.setPasswords(b)
	})
	u.addPasswordFlags(c)
	c.Flags().BoolVar(&keepConnections, "keep-connections", false, "do not disconnect the clients; they need the new password at their next login")
	c.Flags().BoolVar(&keepOld, "keep-old", false, "also accept the old password, until you run the command with --revoke-old")
	c.Flags().BoolVar(&revokeOld, "revoke-old", false, "set no password; refuse the old one of a rotation, and disconnect the clients that use it")
	c.MarkFlagsMutuallyExclusive("keep-connections", "keep-old", "revoke-old")
	c.MarkFlagsMutuallyExclusive("revoke-old", "stdin", "generate")
	return c
}

func chooseOldPassword(keeps, revokes bool) users.OldPassword {
	switch {
	case keeps:
		return users.KeepOld
	case revokes:
		return users.RevokeOld
	}
	return users.KeepConnections
}

// reportConnections prints what the last upload has done to connected clients.
func (u *userOptions) reportConnections(requested users.OldPassword) {
	out := u.c.ErrOrStderr()
	if u.affected.Closed > 0 {
		fmt.Fprintln(out, "disconnected", pluralize(u.affected.Closed, "client"))
	}
	if u.affected.Kept == 0 {
		return
	}
	reason := `close them with "millrace client disconnect"`
	switch {
	case requested == users.KeepOld:
		reason = "--revoke-old later closes those that have not switched"
	case requested == users.RevokeOld:
		reason = `not all nodes are upgraded, so close them with "millrace client disconnect"`
	case u.c.Name() == "passwd":
		reason = "each needs the new password at its next login"
	}
	fmt.Fprintf(out, "connections that stay open with the old password: %d; %s\n", u.affected.Kept, reason)
}
