package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/rules"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/admin"
	"github.com/millrace-mq/millrace/internal/node/configuration"
)

// A user comes either from the password file, which belongs to the cluster settings, or from the
// admin API, which stores it in the catalog's document catalog.Users.

// accessState identifies the users and ACL rules that are in effect.
type accessState struct {
	version      uint64 // of the cluster settings
	users, rules configuration.AccessFile
	created      catalog.ConfigDocument // the users from the API
}

func (n *Node) readAccess(state *configuration.State) accessState {
	return accessState{state.Version.Number, state.Files[configuration.UsersKey], state.Files[configuration.RulesKey], n.store.Replicas.Document(catalog.Users)}
}

// number increases with each change, and is the same on all nodes that have the same changes.
func (s *accessState) number() uint64 { return 1 + s.version + s.created.Version }

func (s *accessState) userSource() users.Input {
	d := &s.created
	return users.Input{
		File: s.users.Name, FileText: s.users.Text, Text: d.Text, Changes: d.Tail, HasText: d.Version > 0,
		Version: fmt.Sprint(s.users.Name, s.users.Document, d.Version-uint64(len(d.Tail))),
	}
}

func parseRules(f configuration.AccessFile) (*rules.Set, error) {
	if f.Name == "" {
		return nil, nil
	}
	set, err := access.ParseRules([]byte(f.Text), f.Name)
	if err != nil {
		return set, fmt.Errorf("access.rules: %w", err)
	}
	return set, nil
}

// parseStoredRules is like parseRules, but accepts the ambiguous rules that an earlier version has
// stored. They keep their meaning, so that all nodes of a cluster decide alike.
func (n *Node) parseStoredRules(f configuration.AccessFile) (*rules.Set, error) {
	set, err := parseRules(f)
	if set != nil && err != nil {
		n.log.Warn("the stored ACL rules are ambiguous; correct them and save them again", "error", err)
		return set, nil
	}
	return set, err
}

// applyAccess puts the access settings of cfg into effect with the users and ACL rules of state,
// and rechecks the clients. After an error, nothing has changed. The caller must hold n.reload.
func (n *Node) applyAccess(cfg *config.Config, unavailable map[string]error, state *configuration.State) error {
	next := n.readAccess(state)
	set, err := n.access.rules.FromFile(), error(nil)
	if set == nil || next.rules != n.applied.rules {
		set, err = n.parseStoredRules(next.rules)
	}
	if err == nil {
		err = n.setAccess(next, func() error { return n.access.reload(cfg, unavailable, next.userSource(), set) })
	}
	if err == nil {
		n.broker.Access.RecheckRights()
		n.access.warnIfNoUsers(n.log)
	}
	return err
}

// setAccess calls apply, which puts next into effect. The caller must hold n.reload.
func (n *Node) setAccess(next accessState, apply func() error) (err error) {
	if n.settings.IsStandalone {
		err = apply()
	} else {
		err = n.broker.Access.ApplyAccessVersion(next.number(), apply)
	}
	if err == nil {
		n.applied = next
	}
	return err
}

// applyUsersAndRules applies the catalog's users and ACL rules if they have changed. It reads no
// file, so a problem on this node cannot delay a revocation. The caller must hold n.reload.
func (n *Node) applyUsersAndRules() {
	old := n.applied
	if old.version == n.store.Replicas.Table().Configuration.Current().Number && old.created.Version == n.store.Replicas.Document(catalog.Users).Version {
		return
	}
	next := n.readAccess(n.settings.Read(n.own.Load()))
	err := n.setAccess(next, func() error {
		if next.rules != old.rules {
			set, err := n.parseStoredRules(next.rules)
			if err != nil {
				return err
			}
			n.access.rules.Set(set)
		}
		return n.access.SetUsers(next.userSource())
	})
	switch {
	case err != nil:
		n.log.Error("failed to apply the cluster's users and ACL rules", "error", err)
	case next.version == old.version && next.userSource().Version == old.userSource().Version:
		n.broker.Access.RecheckUsers(users.ChangedNames(next.created.Tail[len(old.created.Tail):]...))
	default:
		n.broker.Access.RecheckRights()
	}
}

// EditUsers changes the users that were created through the API, on all nodes, and applies the
// result to the clients of this node. It may call change again after a concurrent edit. If change
// fails or concerns a user of the password file, nothing is changed.
func (n *Node) EditUsers(ctx context.Context, change func(*users.File) error) error {
	n.reload.Lock()
	defer n.reload.Unlock()
	// The first call precedes the return of a name, and the second follows a removal.
	if err := n.revokeOrphanedKeys(ctx); err != nil {
		return err
	}
	defer n.revokeOrphanedKeys(ctx) // an orphan already fails each request
	for {
		n.applyUsersAndRules()
		f := n.access.CopyUsers()
		err := cmp.Or(change(f), context.Cause(ctx))
		if name := n.access.FindFileUser(f.Changes()); err == nil && name != "" {
			return admin.ReadOnly("user %s comes from the password file %s; %s", name, n.applied.users.Name, n.explainFileChange())
		}
		if err == nil && f.Changes() != "" {
			err = n.checkRemovedUsers(f)
		}
		if err == nil && f.Changes() != "" {
			err = n.storeUsers(ctx, f.Changes())
		}
		if !errors.Is(err, catalog.ErrOutdated) {
			n.applyUsersAndRules()
			return err
		}
	}
}

// revokeOrphanedKeys revokes the API keys of removed users. The caller must hold n.reload.
func (n *Node) revokeOrphanedKeys(ctx context.Context) error {
	return n.userKeys.RevokeOrphans(ctx, n.store.Replicas, func() *users.File {
		version, created := n.store.Replicas.Table().Configuration.Current().Number, n.store.Replicas.Document(catalog.Users).Version
		if n.applyUsersAndRules(); n.applied.version < version || n.applied.created.Version < created {
			return nil
		}
		return n.access.CopyUsers()
	})
}

// cleanUpUsers deletes what a change of the users has left behind. All nodes try this, and the next
// change of the catalog repeats a failed attempt.
func (n *Node) cleanUpUsers() {
	n.reload.Lock()
	defer n.reload.Unlock()
	ctx, cancel := context.WithTimeout(n.watchCtx, commitTimeout)
	defer cancel()
	n.removeReplacedUsers(ctx)
	_ = n.revokeOrphanedKeys(ctx)
}

// countKeptConnections returns the number of clients whose user had another password in previous.
func (n *Node) countKeptConnections(previous *users.File) int {
	current := n.access.CopyUsers()
	return n.broker.Access.CountPasswordLogins(func(who *access.ClientIdentity) bool {
		old, u := previous.Find(who.User), current.Find(who.User)
		return old != nil && u != nil && u.ReplacesPassword(old) && u.AcceptsGeneration(who.Generation)
	})
}

func (n *Node) explainFileChange() string {
	if n.settings.IsStandalone {
		return "edit the file with `millrace user --file`, and reload"
	}
	return "edit the file with `millrace user --file`, and run `millrace config apply`"
}

// storeUsers commits a result of users.File.Changes. It returns catalog.ErrOutdated if the users in
// effect are not the catalog's. The caller must hold n.reload.
func (n *Node) storeUsers(ctx context.Context, changes string) error {
	d := n.applied.created
	w := catalog.WriteConfigDocument{Name: catalog.Users, ConfigDocument: catalog.ConfigDocument{Text: changes, Version: d.Version + 1}}
	// Rewriting all users only when the changes are as large keeps the mean cost constant.
	w.Append = d.TailSize+len(changes) < len(d.Text)
	if !w.Append {
		w.Text = users.Compact(d.Text, append(slices.Clip(d.Tail), changes)...)
	}
	return n.store.Replicas.WriteDocument(ctx, w)
}

// removeReplacedUsers deletes the users from the API that the password file now defines. They would
// otherwise return when the file no longer has them. The caller must hold n.reload.
func (n *Node) removeReplacedUsers(ctx context.Context) {
	if changes := n.access.RemovalOfReplacedUsers(); changes != "" && n.storeUsers(ctx, changes) == nil {
		n.log.Warn("deleted users that were created through the API, because the password file now defines them", "users", len(users.ChangedNames(changes)))
		n.applyUsersAndRules()
	}
}
