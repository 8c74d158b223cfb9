package admin

import (
	"cmp"
	"context"
	"net/http"
	"regexp"
	"slices"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/node/adminauth"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// KeyParams holds the path parameter that identifies an API key.
type KeyParams struct {
	Key string `path:"key" doc:"Name of the key."`
}

var keyName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)

func (a *api) registerKeyEndpoints() {
	const k = prefix + "keys"
	registerJSON(a, endpoint{request: "GET " + k, role: adminauth.Admin, summary: "List the API keys, sorted by name"}, a.listKeys)
	registerJSON(a, endpoint{request: "POST " + k + "/{key}", role: adminauth.Admin, status: http.StatusCreated, summary: "Create an API key and return its token"}, a.createKey)
	registerAction(a, endpoint{request: "DELETE " + k + "/{key}", role: adminauth.Admin, summary: "Revoke an API key on all nodes"}, a.revokeKey)
}

// applyKey fills in c from its API key. It returns a *Failure if the key's user may not log in.
func (o *Options) applyKey(c *caller, k *adminauth.StoredKey) (err error) {
	c.name, c.role, c.tenant, c.authMethod = "key "+k.Name, adminauth.ParseRole(k.Role), k.Tenant, "key"
	switch k.Role {
	case userRole:
		if c.user, err = o.logInKey(k); err != nil {
			return &adminapi.Failure{Message: "the key's user cannot log in: " + err.Error(), Code: "login", Status: http.StatusUnauthorized}
		}
		c.role = adminauth.Operator
	case provisionerRole:
		c.role, c.provisioner = adminauth.Admin, &adminauth.ProvisionerScope{Groups: k.Groups, Tenant: k.Tenant, Prefix: k.Prefix}
	}
	return nil
}

func (a *api) describeKey(k *adminauth.StoredKey) adminapi.APIKey {
	return adminapi.APIKey{Name: k.Name, Role: k.Role, User: k.User, Groups: k.Groups, Prefix: k.Prefix, Tenant: string(k.Tenant), By: k.By, Created: a.date(k.Created), Expires: a.optionalDate(k.Expires)}
}

func (a *api) listKeys(_ context.Context, in *Paging) (adminapi.Page[adminapi.APIKey], error) {
	stored, err := a.keys.List(a.Replicas)
	all := make([]adminapi.APIKey, len(stored))
	for i := range stored {
		all[i] = a.describeKey(&stored[i])
	}
	slices.SortFunc(all, func(a, b adminapi.APIKey) int { return cmp.Compare(a.Name, b.Name) })
	return paginate(all, in, func(k adminapi.APIKey) string { return k.Name }), err
}

func (a *api) createKey(ctx context.Context, in *struct {
	KeyParams
	Body adminapi.NewAPIKey
}) (out adminapi.APIKey, err error) {
	c := callerFromContext(ctx)
	token, hash := adminauth.NewKeyToken()
	k := adminauth.StoredKey{Name: in.Key, Role: in.Body.Role, User: in.Body.User, Groups: in.Body.Groups, Prefix: in.Body.Prefix, Hash: hash, By: c.displayName(), Created: a.Clock.Now()}
	if !keyName.MatchString(k.Name) {
		return out, Invalid("invalid key name %q: use 1 to 64 characters from A-Z a-z 0-9 . _ -, starting with a letter or digit", k.Name)
	}
	if in.Body.Tenant != "" {
		k.Tenant = tenant.ID(in.Body.Tenant)
		if err := k.Tenant.Check(); err != nil {
			return out, Invalid(`invalid field "tenant": %v`, err)
		}
		c.addAuditField("key_tenant", string(k.Tenant))
	}
	if err := a.checkKeyScope(c, &k); err != nil {
		return out, err
	}
	if k.Expires, err = a.parseExpiry(in.Body.Duration); err != nil {
		return out, err
	}
	c.addAuditField("key_role", k.Role)
	out = a.describeKey(&k)
	out.Token = token
	return out, a.keys.Add(ctx, a.Replicas, k)
}

func (a *api) revokeKey(ctx context.Context, in *KeyParams) error {
	found := false
	return adminauth.UpdateKeys(ctx, a.Replicas, func(all []adminauth.StoredKey) ([]adminauth.StoredKey, error) {
		rest := slices.DeleteFunc(slices.Clone(all), func(k adminauth.StoredKey) bool { return k.Name == in.Key })
		found = found || len(rest) < len(all)
		if !found {
			return nil, NotFound("API key %s not found", in.Key)
		}
		return rest, nil
	})
}
