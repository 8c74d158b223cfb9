package admin

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/store/feature"
)

// This file reports what a change of passwords does to connected clients.

// adaptToLevel returns what the cluster's feature level allows in place of what.
func (a *api) adaptToLevel(what users.OldPassword) (users.OldPassword, error) {
	switch {
	case a.Replicas.Allows(feature.Keep):
		return what, nil
	case what == users.KeepOld:
		return "", Invalid("a user can keep its old password only when all nodes are upgraded")
	}
	return users.KeepConnections, nil
}

type countLoginsRequest struct {
	Users   []string
	OnlyOld bool // count only logins with the old password of a rotation
}

func (nc *NodeComponents) localCountLogins(_ context.Context, q *countLoginsRequest) (*int, error) {
	names, all := setOfNames(q.Users), nc.Users.CopyUsers()
	return new(nc.Broker.Access.CountPasswordLogins(func(who *access.ClientIdentity) bool {
		if !names[who.User] || !q.OnlyOld {
			return names[who.User]
		}
		u := all.Find(who.User)
		return u != nil && u.Generation != who.Generation
	})), nil
}

// countLogins returns the number of the users' connections on the nodes that respond.
func (nc *NodeComponents) countLogins(ctx context.Context, names []string, onlyOld bool) (count int) {
	const namesPerCall = 200_000
	for some := range slices.Chunk(names, namesPerCall) {
		all, _, _ := callNodes(ctx, nc, peerCall{method: "CountLogins", timeout: time.Second}, &countLoginsRequest{some, onlyOld}, nc.localCountLogins)
		for _, r := range all {
			count += *r.value
		}
	}
	return count
}

// countAffected counts the connections that a batch is about to affect.
func (a *api) countAffected(ctx context.Context, b *users.Batch) adminapi.AffectedConnections {
	var closed, kept, rotated []string
	existing, revokes := a.Users.CopyUsers(), b.OldPassword == users.RevokeOld
	for i := range b.Rows {
		row := &b.Rows[i]
		switch old := existing.Find(row.Name); {
		case old == nil:
		case b.Mode == users.ImportRemove, revokes && row.ReplacesPassword(old):
			closed = append(closed, row.Name)
		case row.ReplacesPassword(old):
			kept = append(kept, row.Name)
		case revokes && old.OldHash != "":
			rotated = append(rotated, row.Name)
		}
	}
	return adminapi.AffectedConnections{Closed: a.countLogins(ctx, closed, false) + a.countLogins(ctx, rotated, true), Kept: a.countLogins(ctx, kept, false)}
}

// reviewPasswordFile returns the notes on the connections that a proposal's password file affects.
// It returns an error if some node could not read that file.
func (nc *NodeComponents) reviewPasswordFile(ctx context.Context, p *configuration.Proposal) (notes []string, err error) {
	from, to := p.From.Files[configuration.UsersKey], p.Files[configuration.UsersKey]
	if from.Document == to.Document {
		return nil, nil
	}
	before, _ := users.Parse(from.Text, from.Name) // CheckFiles reports errors
	after, _ := users.Parse(to.Text, to.Name)
	if !nc.Replicas.Allows(feature.Keep) && slices.ContainsFunc(slices.Collect(maps.Values(after)), (*users.User).HasGeneration) {
		return nil, Invalid("%s: a line has fields after the tenant, which only upgraded nodes can read; finish the upgrade, or remove those fields", to.Name)
	}
	var closed, kept, rotated []string
	for name, old := range before {
		switch u := after[name]; {
		case u == nil || !u.AcceptsGeneration(old.Generation):
			closed = append(closed, name)
		case u.ReplacesPassword(old):
			kept = append(kept, name)
		case old.OldHash != "" && u.OldHash == "":
			rotated = append(rotated, name)
		}
	}
	if n := nc.countLogins(ctx, closed, false) + nc.countLogins(ctx, rotated, true); n > 0 {
		notes = append(notes, fmt.Sprint("connections that the password file closes: ", n))
	}
	if n := nc.countLogins(ctx, kept, false); n > 0 {
		notes = append(notes, adminapi.DescribeKeptConnections(n))
	}
	return notes, nil
}
