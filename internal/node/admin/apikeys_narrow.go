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
	"github.com/millrace-mq/millrace/internal/node/adminauth"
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
func (a *api) checkKeyScope(creator *caller, k *adminauth.StoredKey) error {
	isNarrow := k.Role == userRole || k.Role == provisionerRole
	switch {
	case !isNarrow && adminauth.ParseRole(k.Role) == adminauth.Anyone:
		return Invalid(`invalid field "role": %q is not viewer, operator, admin, user or provisioner`, k.Role)
	case (k.Role == userRole) != (k.User != ""):
		return Invalid(`the role "user" and the field "user" require each other`)
	case k.Role != provisionerRole && (len(k.Groups) > 0 || k.Prefix != ""):
		return Invalid(`the fields "groups" and "user_prefix" require the role "provisioner"`)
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
func (o *Options) logInKey(k *adminauth.StoredKey) (*actingUser, error) {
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

func checkProvisionerScope(k *adminauth.StoredKey) error {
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

// editUsers calls EditUsers for a change of the named users. For a provisioner, each of them must
// be in its scope, or not exist, both before and after the change.
func (a *api) editUsers(ctx context.Context, names []string, change func(*users.File) error) error {
	scope := callerFromContext(ctx).provisioner
	if scope == nil {
		return a.EditUsers(ctx, change)
	}
	return a.EditUsers(ctx, func(f *users.File) error {
		for _, name := range names {
			if err := a.checkProvisioning(scope, name, f.Find(name)); err != nil {
				return err
			}
		}
		if err := change(f); err != nil {
			return err
		}
		for _, name := range names {
			if u := f.Find(name); u != nil && !scope.Has(u) {
				return forbidden("the user %s must be no superuser, and have only this key's groups (%s) and its tenant (%s)",
					name, cmp.Or(strings.Join(scope.Groups, ", "), "none"), cmp.Or(scope.Tenant, "none"))
			}
		}
		return nil
	})
}

// checkProvisioning returns a *Failure unless the key may change the user u. If u is nil, it must
// be allowed to create that name, because a name alone can grant rights.
func (a *api) checkProvisioning(scope *adminauth.ProvisionerScope, name string, u *users.User) error {
	switch {
	case !strings.HasPrefix(name, scope.Prefix):
		return forbidden("the usernames of this key must begin with %s", scope.Prefix)
	case u != nil && !scope.Has(u):
		return forbidden("the user %s is outside the groups or the tenant of this key", name)
	case u != nil:
	case a.Rules.NamesUser(name):
		return forbidden("the ACL rules name the user %s, so only an admin can create it; the rules must select this key's users by group", name)
	case scope.Prefix == "" && a.Users.HasExternalUsers():
		return forbidden("the name %s may belong to a token, a certificate or an external service; an admin must create this key with --user-prefix", name)
	}
	return nil
}
