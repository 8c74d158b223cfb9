package admin

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/connector"
	"github.com/millrace-mq/millrace/internal/node/configuration"
	"github.com/millrace-mq/millrace/internal/queues"
)

// This file has the checks that keep an edit from doing more than its author expects.

// VersionParam holds the query parameter that makes an update conditional.
type VersionParam struct {
	Version string `query:"version" doc:"Version that the change is based on. The request fails with status 409 if that is no longer the current one."`
}

// check returns an error if the request is based on another version than the current one.
func (p VersionParam) check(what, current string) error {
	if p.Version != "" && p.Version != current {
		return Conflict(errors.New(what + " has changed since you read it; review the current version and try again"))
	}
	return nil
}

// contentVersion returns a short hash of text, which is used to detect concurrent edits.
func contentVersion(text []byte) string {
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:8])
}

// versionOf returns the contentVersion of a value's JSON form.
func versionOf(v any) string {
	text, _ := json.Marshal(v) // the callers pass API types
	return contentVersion(text)
}

// ConfirmLockoutParam holds the query parameter for a change of the caller's own access.
type ConfirmLockoutParam struct {
	Confirm bool `query:"confirm" doc:"Whether to make the change even if it takes away the role of the user who is logged in."`
}

// check returns an error if the caller is logged in as a user who loses access, and has not
// confirmed that.
func (p ConfirmLockoutParam) check(ctx context.Context, user string) error {
	if c := callerFromContext(ctx); !p.Confirm && c.isLoginOf(user) {
		return unconfirmed("the change " + describeLockout(c))
	}
	return nil
}

func (c *caller) isLoginOf(user string) bool {
	return c.authMethod == "login" && access.FoldName(c.name) == access.FoldName(user)
}

func describeLockout(c *caller) string {
	return fmt.Sprintf("locks you out: %s can no longer log in with the role %s", c.name, c.role)
}

// locksOut reports whether a proposal ends the login of a built-in user.
func (nc *NodeComponents) locksOut(p *configuration.Proposal, c *caller) bool {
	if c.authMethod != "login" {
		return false
	}
	u := nc.Users.CopyUsers().Find(c.name)
	if u != nil && u.IsFromFile {
		u = p.FindFileUser(c.name)
		if u == nil {
			return true
		}
	}
	usesTenants := p.Config.Access.Tenant != "" || nc.Users.UsesTenants() && p.From.Settings["access.tenant"] == ""
	return u != nil && !keepsRole(u, c, usesTenants)
}

// listInheritedBacklogs describes the messages that the new connectors of a proposal would take
// over from removed ones.
func (nc *NodeComponents) listInheritedBacklogs(p *configuration.Proposal) (risks []string) {
	for _, name := range slices.Sorted(maps.Keys(p.Config.Connectors)) {
		q := nc.Queues.Find([]byte(connector.QueueOf(name)))
		if q == nil || p.From.Settings[config.ConnectorFeature(name)] != "" {
			continue
		}
		if depth := q.Total((*queues.Partition).Status).Depth; depth > 0 {
			risks = append(risks, fmt.Sprintf("sends the backlog of the removed connector %s (%s) to the new one; to avoid that, first purge queue %s", name, configuration.CountMessages(depth), q.Name))
		}
	}
	return risks
}

// checkEditedConnectors refuses new values that cannot work. Stored settings may have them, and
// must not keep a node from starting, so the configuration's own checks accept them.
func checkEditedConnectors(p *configuration.Proposal) error {
	for _, name := range slices.Sorted(maps.Keys(p.Config.Connectors)) {
		k, prefix := p.Config.Connectors[name], config.ConnectorFeature(name)+"."
		isEdited := func(key string) bool { return p.Settings[prefix+key] != p.From.Settings[prefix+key] }
		if isEdited("headers") && slices.ContainsFunc(k.Headers, func(item string) bool { return strings.Contains(item, "${file:") }) {
			return Invalid("%sheaders: a header cannot refer to a file; give its name and the path in header_files instead", prefix)
		}
		if u, err := url.Parse(string(k.URL)); err == nil && u.Port() != "" && isEdited("url") {
			if _, err := strconv.ParseUint(u.Port(), 10, 16); err != nil {
				return Invalid("%surl: the port must be at most 65535", prefix)
			}
		}
	}
	return nil
}
