package main

import (
	"errors"
	"fmt"
	"math"
	"net/http"
	"net/url"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

func userRemoveCommand() *cobra.Command {
	u := new(userOptions)
	var purge bool
	c := u.bind(&cobra.Command{
		Use:     "remove NAME...",
		Aliases: []string{"rm", "delete"},
		Short:   "Remove users and disconnect their clients",
		Long: `Remove users and disconnect their clients.

Messages that the users have published and that wait for delivery are still delivered. The command
prints their number. To delete them instead, pass --purge, or run "millrace user purge" afterwards.`,
		Example: "  millrace user remove meter-7\n  millrace user remove stolen-1 --purge",
		Args:    argRange(1, math.MaxInt),
	}, func(names []string) error {
		if purge && len(names) > adminapi.MaxPurgedUsers {
			return fmt.Errorf("--purge takes at most %d users; no changes were made", adminapi.MaxPurgedUsers)
		} else if purge && u.path != "" {
			return errors.New(`--purge needs the admin API; edit the file without --purge, apply it, and then run "millrace user purge"`)
		}
		u.warnAboutMosquitto(true)
		if err := u.apply(&users.Batch{Mode: users.ImportRemove, Columns: []string{"username"}, Rows: userRows(names, users.User{})}); err != nil {
			return err
		}
		if !purge {
			u.reportQueued(names)
		} else if err := u.purge(names); err != nil {
			return fmt.Errorf(`the removal succeeded, but the purge did not finish; repeat it with "millrace user purge": %w`, err)
		}
		return nil
	})
	c.Flags().BoolVar(&purge, "purge", false, "also delete the queued and retained messages that the users have published")
	return c
}

func userPurgeCommand() *cobra.Command {
	u := new(userOptions)
	c := u.bind(&cobra.Command{
		Use:   "purge NAME...",
		Short: "Delete the queued and retained messages that users have published",
		Long: `Permanently delete the messages that users have published so far: their retained messages, and their
messages in sessions and in the backlogs of shared subscriptions. Messages in a durable queue or a
connector are deleted only if it records the publisher. The message history stays.

The users need not exist. A user that can still log in can publish again, so remove or ban it first.`,
		Example: "  millrace user purge stolen-1",
		Args:    argRange(1, adminapi.MaxPurgedUsers),
	}, func(names []string) error {
		if u.path != "" {
			return errors.New("a purge needs the admin API; omit --file")
		}
		return u.purge(names)
	})
	_ = c.Flags().MarkHidden("file") // the flag exists
	return c
}

func userMessagesPath(names []string) string {
	return "/api/v1/user-messages?" + url.Values{"user": names}.Encode()
}

// countQueued returns the number of the users' queued messages as text, or "" if it is certainly 0.
func (u *userOptions) countQueued(names []string) (string, error) {
	var found adminapi.UserMessages
	switch err := u.node.call(u.c.Context(), http.MethodGet, userMessagesPath(names), nil, &found); {
	case err != nil:
		return "", err
	case found.Incomplete:
		return "at least " + pluralize(found.Queued, "queued message"), nil
	case found.Queued > 0:
		return pluralize(found.Queued, "queued message"), nil
	}
	return "", nil
}

// reportQueued prints how many messages of removed users wait for delivery. A failure does not fail
// the command, because the users are removed.
func (u *userOptions) reportQueued(names []string) {
	const hint = ` will still be delivered; to delete queued messages, run "millrace user purge NAME"`
	out := u.c.ErrOrStderr()
	if u.path != "" || len(names) > adminapi.MaxPurgedUsers {
		fmt.Fprintln(out, "any queued messages of the removed users"+hint)
	} else if count, err := u.countQueued(names); err != nil {
		fmt.Fprintf(out, "cannot count the queued messages of the removed users: %v\n", err)
	} else if count != "" {
		fmt.Fprintln(out, count+" of the removed users"+hint)
	}
}

// purge deletes the messages of the users.
func (u *userOptions) purge(names []string) error {
	count, _ := u.countQueued(names) // the purge does not depend on it
	if err := u.node.call(u.c.Context(), http.MethodDelete, userMessagesPath(names), nil, nil); err != nil {
		return err
	}
	if count == "" {
		count = "any queued messages"
	}
	fmt.Fprintf(u.c.ErrOrStderr(), "deleted %s and any retained messages\n", count)
	return nil
}

// namesOf returns the usernames of a batch.
func namesOf(b *users.Batch) []string {
	names := make([]string, len(b.Rows))
	for i := range b.Rows {
		names[i] = b.Rows[i].Name
	}
	return names
}
