package admin

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/access"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/broker"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/mqtt"
)

// This file implements the narrow keys, which are for applications. Their roles are no Role,
// because they do not include the lower ones. Each has a list of operations instead.
const (
	userRole        = "user"
	provisionerRole = "provisioner"
)

var (
	userOperations        = []string{"GET me", "POST messages", "POST message-batches", "POST requests", "GET retained/messages", "GET retained/message"}
	provisionerOperations = []string{"GET me", "GET users", "PUT users/{user}", "DELETE users/{user}", "POST user-import"}
)

// checkKeyRequest returns a *Failure if r is outside the operations or the tenant of c's key.
func (o *Options) checkKeyRequest(c *caller, r *http.Request) error {
	var allowed []string
	switch {
	case c.user != nil:
		allowed = userOperations
	case c.provisioner != nil:
		allowed = provisionerOperations
	case c.tenant != "":
		if err := checkTenantRequest(c.tenant, r); err != nil {
			return err
		}
	}
	if allowed != nil && !slices.Contains(allowed, operationOf(r)) {
		return forbidden("a key with the role %s can make only these requests: %s", c.roleName(), strings.Join(allowed, ", "))
	}
	if t := c.anyTenant(); t != "" {
		return o.checkSuspension(t, r)
	}
	return nil
}

// roleName returns the role as the API shows it.
func (c *caller) roleName() string {
	switch {
	case c.user != nil:
		return userRole
	case c.provisioner != nil:
		return provisionerRole
	}
	return c.role.String()
}

// checkKeyScope validates the role of a new key, and the fields that belong to it.
func (a *api) checkKeyScope(creator *caller, k *storedKey) error {
	isNarrow := k.Role == userRole || k.Role == provisionerRole
	switch {
	case !isNarrow && parseRole(k.Role) == Anyone:
		return Invalid(`invalid field "role": %q is not viewer, operator, admin, user or provisioner`, k.Role)
	case (k.Role == userRole) != (k.User != ""):
		return Invalid(`the role "user" and the field "user" require each other`)
	case k.Role != provisionerRole && len(k.Groups) > 0:
		return Invalid(`the field "groups" requires the role "provisioner"`)
	case !isNarrow:
		return nil
	case !a.Replicas.Allows(feature.Keep):
		return Invalid("a key can have the role %s only when all nodes are upgraded", k.Role)
	case k.Role == provisionerRole:
		creator.addAuditField("key_groups", strings.Join(k.Groups, ","))
		return checkProvisionerScope(k)
	case k.Tenant != "":
		return Invalid(`a key with the role "user" has the tenant of its user; omit the field "tenant"`)
	}
	creator.addAuditField("key_user", k.User)
	if _, err := a.logInKey(k); err != nil {
		return Invalid("a key cannot act as the user %s: %v", k.User, err)
	}
	return nil
}

// actingUser is the user as whom a key acts.
type actingUser struct {
	*broker.ClientIdentity
	rights broker.Rights // nil allows everything
}

// logInKey repeats the login of a key's connection, so that each request sees the user's current
// state. The client ID includes the node, because one ID can have only one connection in a cluster.
func (o *Options) logInKey(k *storedKey) (*actingUser, error) {
	who, rights, err := o.LogInKey(access.KeyClientPrefix+k.Name+":"+o.Name, k.User)
	if refusal, ok := errors.AsType[*mqtt.Error](err); ok {
		return nil, errors.New(refusal.Reason)
	} else if err != nil {
		return nil, err
	}
	if o.Broker.Access.IsUserBanned(k.User) {
		return nil, errors.New("the user is banned")
	}
	return &actingUser{who, rights}, nil
}

// userTenant returns the tenant in whose local names the caller speaks.
func (c *caller) userTenant() tenant.ID {
	if c.user == nil {
		return ""
	}
	return c.user.Tenant
}

// anyTenant returns the tenant of the caller's key or user.
func (c *caller) anyTenant() tenant.ID { return cmp.Or(c.tenant, c.userTenant()) }

// UserKeys finds the API keys that act as users. The zero value is ready, and safe for concurrent
// use.
type UserKeys struct{ cache keyCache }

// RevokeOrphans revokes the keys whose users no longer exist, so that a later user of the same name
// does not inherit them. current must return the users as of its call or later. It may return nil
// if it cannot.
func (u *UserKeys) RevokeOrphans(ctx context.Context, con *replicas.Controller, current func() *users.File) error {
	keys, _ := u.cache.list(con) // an invalid document has no usable key
	if !slices.ContainsFunc(keys, func(k storedKey) bool { return k.User != "" }) {
		return nil
	}
	all, orphans := current(), map[string]bool{}
	for _, k := range keys {
		if k.User != "" && all != nil && all.Find(k.User) == nil {
			orphans[k.Hash] = true
		}
	}
	if len(orphans) == 0 {
		return nil
	}
	return updateKeys(ctx, con, func(keys []storedKey) ([]storedKey, error) {
		return slices.DeleteFunc(keys, func(k storedKey) bool { return orphans[k.Hash] }), nil
	})
}

// provisionerScope selects the users that a key manages. A nil scope has all users.
type provisionerScope struct {
	groups []string
	tenant tenant.ID
}

func checkProvisionerScope(k *storedKey) error {
	if len(k.Groups) == 0 && k.Tenant == "" {
		return Invalid(`a key with the role "provisioner" needs groups, a tenant or both`)
	}
	for _, group := range k.Groups {
		isRole := slices.ContainsFunc(roleGroups, func(r roleGroup) bool { return r.group == group })
		if isRole || group == users.SuperuserGroup || group == "" {
			return Invalid("a key cannot provision the group %q", group)
		}
	}
	return nil
}

// has reports whether the key manages u. Under a key that names groups, a user without any group is
// someone else's, such as a back end that the ACL rules name.
func (s *provisionerScope) has(u *users.User) bool {
	if s == nil {
		return true
	}
	hasOtherGroup := slices.ContainsFunc(u.Groups, func(g string) bool { return !slices.Contains(s.groups, g) })
	return !u.Superuser && u.Tenant == string(s.tenant) && !hasOtherGroup && (len(u.Groups) > 0 || len(s.groups) == 0)
}

// editUsers calls EditUsers for a change of the named users. For a provisioner, each of them must
// be in its scope, or not exist, both before and after the change.
func (a *api) editUsers(ctx context.Context, names []string, change func(*users.File) error) error {
	scope := callerFromContext(ctx).provisioner
	if scope == nil {
		return a.EditUsers(ctx, change)
	}
	return a.EditUsers(ctx, func(f *users.File) error {
		for _, name := range names {
			if u := f.Find(name); u != nil && !scope.has(u) {
				return forbidden("the user %s is outside the groups or the tenant of this key", name)
			} else if u == nil && a.Rules.NamesUser(name) { // the name alone would grant rights
				return forbidden("the ACL rules name the user %s, so only an admin can create it", name)
			}
		}
		if err := change(f); err != nil {
			return err
		}
		for _, name := range names {
			if u := f.Find(name); u != nil && !scope.has(u) {
				return forbidden("the user %s must be no superuser, and have only this key's groups (%s) and its tenant (%s)",
					name, cmp.Or(strings.Join(scope.groups, ", "), "none"), cmp.Or(scope.tenant, "none"))
			}
		}
		return nil
	})
}

// addDefaults gives the rows of a batch the scope's tenant, if it lacks that column.
func (s *provisionerScope) addDefaults(b *users.Batch) {
	if s == nil || s.tenant == "" || slices.Contains(b.Columns, "tenant") {
		return
	}
	b.Columns = append(b.Columns, "tenant")
	for i := range b.Rows {
		b.Rows[i].Tenant = string(s.tenant)
	}
}
