package admin

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// APIKey describes a named bearer token.
type APIKey struct {
	Name    string   `json:"name"`
	Role    string   `json:"role" enum:"viewer,operator,admin,user,provisioner"`
	User    string   `json:"user,omitempty" doc:"User as whom the key acts."`
	Groups  []string `json:"groups,omitempty" doc:"Groups whose users the key provisions."`
	Tenant  string   `json:"tenant,omitempty" doc:"Tenant to which the key is limited."`
	By      string   `json:"by" doc:"Caller who created the key."`
	Created string   `json:"created" format:"date-time"`
	Expires string   `json:"expires,omitempty" format:"date-time" doc:"Time when the key stops working. Omitted if it does not expire."`
	Token   string   `json:"token,omitempty" doc:"The secret. It is returned only when the key is created, and cannot be recovered."`
}

// NewAPIKey is the body of a request to create an API key.
type NewAPIKey struct {
	Role     string      `json:"role" enum:"viewer,operator,admin,user,provisioner" doc:"A key with the role 'user' publishes and reads as a user does over MQTT. One with the role 'provisioner' only manages users."`
	User     string      `json:"user,omitempty" doc:"For the role 'user': the built-in user as whom the key acts."`
	Groups   []string    `json:"groups,omitempty" doc:"For the role 'provisioner': the groups that its users may have. Each of them must have at least one."`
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
	User   string    `json:"user,omitempty"`   // for userRole
	Groups []string  `json:"groups,omitempty"` // for provisionerRole
	// Hash is the SHA-256 hash of the token. The token has 128 random bits, so the hash needs no
	// salt.
	Hash    string `json:"hash"`
	By      string `json:"by"`
	Created int64  `json:"created"`
	Expires int64  `json:"expires,omitempty"`
}

const (
	// keysDocument holds a JSON array of storedKey. Each text of its Tail is a further storedKey.
	keysDocument = catalog.APIKeys
	keyPrefix    = "mrk_" // lets secret scanners recognize a token
	maxKeys      = 50_000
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
	return appendKeys(all, d.Tail, err)
}

// appendKeys decodes texts of a document's Tail, unless err is not nil.
func appendKeys(all []storedKey, tail []string, err error) ([]storedKey, error) {
	for _, text := range tail {
		var k storedKey
		err = cmp.Or(err, json.Unmarshal([]byte(text), &k))
		all = append(all, k)
	}
	return all, err
}

// keyCache holds the decoded keys. The zero value is ready, and safe for concurrent use.
type keyCache struct {
	mu      sync.Mutex
	version uint64
	tail    int         // length of the document's Tail
	keys    []storedKey // only appended to
	byHash  map[string]storedKey
	err     error
}

// refresh brings the cache up to the node's version of the document. The caller must hold mu.
func (c *keyCache) refresh(con *replicas.Controller) {
	d := con.Document(keysDocument)
	known := len(c.keys)
	switch added := len(d.Tail) - c.tail; {
	case c.byHash != nil && d.Version == c.version:
		return
	case c.byHash != nil && uint64(added) == d.Version-c.version: // every write since has appended
		c.keys, c.err = appendKeys(c.keys, d.Tail[c.tail:], c.err)
	default:
		c.keys, c.err = decodeKeys(d)
		c.byHash, known = map[string]storedKey{}, 0
	}
	c.version, c.tail = d.Version, len(d.Tail)
	for _, k := range c.keys[known:] {
		c.byHash[k.Hash] = k
	}
}

// list returns all keys, in no particular order. The caller must not modify the result.
func (c *keyCache) list(con *replicas.Controller) ([]storedKey, error) {
	keys, _, err := c.listWithVersion(con)
	return keys, err
}

func (c *keyCache) listWithVersion(con *replicas.Controller) ([]storedKey, uint64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refresh(con)
	return slices.Clip(c.keys), c.version, c.err
}

// find returns the key with the given hash. An invalid document has none.
func (c *keyCache) find(con *replicas.Controller, hash string) (k storedKey, found bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refresh(con)
	k, found = c.byHash[hash]
	return k, found && c.err == nil
}

func hashKey(token string) string {
	sum := hashToken(token)
	return hex.EncodeToString(sum[:])
}

// parseRole returns the role with the given name, or Anyone if there is none.
func parseRole(name string) Role { return Role(max(0, slices.Index(roleNames[:], name))) }

// findKey returns the API key of a token, or nil if there is none or it has expired.
func (o *Options) findKey(token string) *storedKey {
	if o.Replicas == nil || !strings.HasPrefix(token, keyPrefix) {
		return nil
	}
	k, found := o.keys.find(o.Replicas, hashKey(token))
	if !found || k.Expires != 0 && o.Clock.Now() >= k.Expires {
		return nil
	}
	return &k
}

// applyKey fills in c from its API key. It returns a *Failure if the key's user may not log in.
func (o *Options) applyKey(c *caller, k *storedKey) (err error) {
	c.name, c.role, c.tenant, c.authMethod = "key "+k.Name, parseRole(k.Role), k.Tenant, "key"
	switch k.Role {
	case userRole:
		if c.user, err = o.logInKey(k); err != nil {
			return &Failure{Message: "the key's user cannot log in: " + err.Error(), Code: "login", status: http.StatusUnauthorized}
		}
		c.role = Operator
	case provisionerRole:
		c.role, c.provisioner = Admin, &provisionerScope{k.Groups, k.Tenant}
	}
	return nil
}

// updateKeys calls edit to change the list of API keys, and replicates the result. It waits until
// this node has applied the change.
func updateKeys(ctx context.Context, con *replicas.Controller, edit func([]storedKey) ([]storedKey, error)) error {
	d, err := con.UpdateDocument(ctx, keysDocument, func(now catalog.ConfigDocument) (catalog.ConfigDocument, error) {
		all, err := decodeKeys(now)
		if err == nil {
			all, err = edit(all)
		}
		slices.SortFunc(all, func(a, b storedKey) int { return cmp.Compare(a.Name, b.Name) })
		text, _ := json.Marshal(all) // cannot fail for this type
		return catalog.ConfigDocument{Text: string(text)}, err
	})
	for err == nil && con.Document(keysDocument).Version < d.Version && clock.Sleep(ctx, time.Millisecond) {
	}
	return err
}

func (a *api) describeKey(k *storedKey) APIKey {
	return APIKey{Name: k.Name, Role: k.Role, User: k.User, Groups: k.Groups, Tenant: string(k.Tenant), By: k.By, Created: a.date(k.Created), Expires: a.optionalDate(k.Expires)}
}

func (a *api) listKeys(_ context.Context, in *Paging) (Page[APIKey], error) {
	stored, err := a.keys.list(a.Replicas)
	all := make([]APIKey, len(stored))
	for i := range stored {
		all[i] = a.describeKey(&stored[i])
	}
	slices.SortFunc(all, func(a, b APIKey) int { return cmp.Compare(a.Name, b.Name) })
	return paginate(all, in, func(k APIKey) string { return k.Name }), err
}

func (a *api) createKey(ctx context.Context, in *struct {
	KeyParams
	Body NewAPIKey
}) (out APIKey, err error) {
	c, token := callerFromContext(ctx), keyPrefix+rand.Text()
	k := storedKey{Name: in.Key, Role: in.Body.Role, User: in.Body.User, Groups: in.Body.Groups, Hash: hashKey(token), By: c.displayName(), Created: a.Clock.Now()}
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
	return out, a.addKey(ctx, k)
}

// addKey appends a key to the document, so that the cost does not depend on the number of keys.
func (a *api) addKey(ctx context.Context, k storedKey) error {
	text, _ := json.Marshal(k) // cannot fail for this type
	for {
		all, version, err := a.keys.listWithVersion(a.Replicas)
		i := slices.IndexFunc(all, func(other storedKey) bool { return other.Name == k.Name })
		switch {
		case err != nil:
			return err
		case i >= 0 && all[i].Hash == k.Hash: // an attempt with an unknown outcome has succeeded
			return nil
		case i >= 0:
			return &Failure{Message: "API key " + k.Name + " already exists; revoke it first, or choose another name", Code: "exists", status: http.StatusConflict}
		case len(all) >= maxKeys:
			return Conflict(fmt.Errorf("there are already %d API keys; revoke unused ones", maxKeys))
		}
		added := catalog.ConfigDocument{Text: string(text), Version: version + 1}
		err = a.Replicas.WriteDocument(ctx, catalog.WriteConfigDocument{Name: keysDocument, ConfigDocument: added, Append: true})
		if !errors.Is(err, catalog.ErrOutdated) || ctx.Err() != nil {
			return err
		}
	}
}

func (a *api) revokeKey(ctx context.Context, in *KeyParams) error {
	found := false
	return updateKeys(ctx, a.Replicas, func(all []storedKey) ([]storedKey, error) {
		rest := slices.DeleteFunc(slices.Clone(all), func(k storedKey) bool { return k.Name == in.Key })
		found = found || len(rest) < len(all)
		if !found {
			return nil, NotFound("API key %s not found", in.Key)
		}
		return rest, nil
	})
}
