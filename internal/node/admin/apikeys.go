package admin

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// APIKey describes a named bearer token.
type APIKey struct {
	Name    string `json:"name"`
	Role    string `json:"role" enum:"viewer,operator,admin"`
	Tenant  string `json:"tenant,omitempty" doc:"Tenant to which the key is limited."`
	By      string `json:"by" doc:"Caller who created the key."`
	Created string `json:"created" format:"date-time"`
	Expires string `json:"expires,omitempty" format:"date-time" doc:"Time when the key stops working. Omitted if it does not expire."`
	Token   string `json:"token,omitempty" doc:"The secret. It is returned only when the key is created, and cannot be recovered."`
}

// NewAPIKey is the body of a request to create an API key.
type NewAPIKey struct {
	Role     string      `json:"role" enum:"viewer,operator,admin"`
	Tenant   TenantField `json:"tenant,omitempty" doc:"Limit the key to this tenant, and to the operations that docs/security/tenants.md lists."`
	Duration string      `json:"duration,omitempty" doc:"Lifetime of the key, such as 90d. Omit it for a key that does not expire."`
}

// KeyParams holds the path parameter that identifies an API key.
type KeyParams struct {
	Key string `path:"key" doc:"Name of the key."`
}

// storedKey is an API key in the catalog. Times are node times in milliseconds.
type storedKey struct {
	Name   string    `json:"name"`
	Role   string    `json:"role"`
	Tenant tenant.ID `json:"tenant,omitempty"`
	// Hash is the SHA-256 hash of the token. The token has 128 random bits, so the hash needs no
	// salt.
	Hash    string `json:"hash"`
	By      string `json:"by"`
	Created int64  `json:"created"`
	Expires int64  `json:"expires,omitempty"`
}

const (
	keysDocument = catalog.APIKeys // holds a JSON array of storedKey
	keyPrefix    = "mrk_"          // lets secret scanners recognize a token
	maxKeys      = 1000
)

var keyName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,63}$`)

func (a *api) registerKeyEndpoints() {
	const k = prefix + "keys"
	registerJSON(a, endpoint{request: "GET " + k, role: Admin, summary: "List the API keys, sorted by name"}, a.listKeys)
	registerJSON(a, endpoint{request: "POST " + k + "/{key}", role: Admin, status: http.StatusCreated, summary: "Create an API key and return its token"}, a.createKey)
	registerAction(a, endpoint{request: "DELETE " + k + "/{key}", role: Admin, summary: "Revoke an API key on all nodes"}, a.revokeKey)
}

func decodeKeys(d catalog.ConfigDocument) (all []storedKey, err error) {
	err = json.Unmarshal([]byte(cmp.Or(d.Text, "[]")), &all)
	return all, err
}

func hashKey(token string) string {
	sum := hashToken(token)
	return hex.EncodeToString(sum[:])
}

// parseRole returns the role with the given name, or Anyone if there is none.
func parseRole(name string) Role { return Role(max(0, slices.Index(roleNames[:], name))) }

// applyKey fills in c and returns true if token belongs to an API key that has not expired.
func (o *Options) applyKey(c *caller, token string) bool {
	if o.Replicas == nil || !strings.HasPrefix(token, keyPrefix) {
		return false
	}
	all, _ := decodeKeys(o.Replicas.Document(keysDocument)) // an invalid document grants nothing
	hash := hashKey(token)
	for _, k := range all {
		if k.Hash == hash && (k.Expires == 0 || o.Clock.Now() < k.Expires) {
			c.name, c.role, c.tenant, c.authMethod = "key "+k.Name, parseRole(k.Role), k.Tenant, "key"
			return true
		}
	}
	return false
}

// updateKeys calls edit to change the list of API keys, and replicates the result. It waits until
// this node has applied the change.
func (a *api) updateKeys(ctx context.Context, edit func([]storedKey) ([]storedKey, error)) error {
	d, err := a.Replicas.UpdateDocument(ctx, keysDocument, func(now catalog.ConfigDocument) (catalog.ConfigDocument, error) {
		all, err := decodeKeys(now)
		if err == nil {
			all, err = edit(all)
		}
		slices.SortFunc(all, func(a, b storedKey) int { return cmp.Compare(a.Name, b.Name) })
		text, _ := json.Marshal(all) // cannot fail for this type
		return catalog.ConfigDocument{Text: string(text)}, err
	})
	for err == nil && a.Replicas.Document(keysDocument).Version < d.Version && clock.Sleep(ctx, time.Millisecond) {
	}
	return err
}

func (a *api) describeKey(k *storedKey) APIKey {
	return APIKey{Name: k.Name, Role: k.Role, Tenant: string(k.Tenant), By: k.By, Created: a.date(k.Created), Expires: a.optionalDate(k.Expires)}
}

func (a *api) listKeys(_ context.Context, in *Paging) (Page[APIKey], error) {
	stored, err := decodeKeys(a.Replicas.Document(keysDocument))
	all := make([]APIKey, len(stored))
	for i := range stored {
		all[i] = a.describeKey(&stored[i])
	}
	return paginate(all, in, func(k APIKey) string { return k.Name }), err
}

func (a *api) createKey(ctx context.Context, in *struct {
	KeyParams
	Body NewAPIKey
}) (out APIKey, err error) {
	c, token := callerFromContext(ctx), keyPrefix+rand.Text()
	k := storedKey{Name: in.Key, Role: in.Body.Role, Hash: hashKey(token), By: c.displayName(), Created: a.Clock.Now()}
	if !keyName.MatchString(k.Name) {
		return out, Invalid("invalid key name %q: use 1 to 64 characters from A-Z a-z 0-9 . _ -, starting with a letter or digit", k.Name)
	}
	if parseRole(k.Role) == Anyone {
		return out, Invalid(`invalid field "role": %q is not viewer, operator or admin`, k.Role)
	}
	if in.Body.Tenant != "" {
		k.Tenant = tenant.ID(in.Body.Tenant)
		if err := k.Tenant.Check(); err != nil {
			return out, Invalid(`invalid field "tenant": %v`, err)
		}
		c.addAuditField("key_tenant", string(k.Tenant))
	}
	if k.Expires, err = a.parseExpiry(in.Body.Duration); err != nil {
		return out, err
	}
	c.addAuditField("key_role", k.Role)
	err = a.updateKeys(ctx, func(all []storedKey) ([]storedKey, error) {
		switch {
		case slices.Contains(all, k): // an attempt with an unknown outcome has succeeded
			return all, nil
		case slices.ContainsFunc(all, func(other storedKey) bool { return other.Name == k.Name }):
			return nil, &Failure{Message: "API key " + k.Name + " already exists; revoke it first, or choose another name", Code: "exists", status: http.StatusConflict}
		case len(all) >= maxKeys:
			return nil, Conflict(fmt.Errorf("there are already %d API keys; revoke unused ones", maxKeys))
		}
		return append(all, k), nil
	})
	out = a.describeKey(&k)
	out.Token = token
	return out, err
}

func (a *api) revokeKey(ctx context.Context, in *KeyParams) error {
	found := false
	return a.updateKeys(ctx, func(all []storedKey) ([]storedKey, error) {
		rest := slices.DeleteFunc(slices.Clone(all), func(k storedKey) bool { return k.Name == in.Key })
		found = found || len(rest) < len(all)
		if !found {
			return nil, NotFound("API key %s not found", in.Key)
		}
		return rest, nil
	})
}
