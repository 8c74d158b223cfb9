package adminauth

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/platform/clock"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// StoredKey is an API key in the catalog. Times are node times in milliseconds.
type StoredKey struct {
	Name   string    `json:"name"`
	Role   string    `json:"role"`
	Tenant tenant.ID `json:"tenant,omitempty"`
	User   string    `json:"user,omitempty"`        // for userRole
	Groups []string  `json:"groups,omitempty"`      // for provisionerRole
	Prefix string    `json:"user_prefix,omitempty"` // for provisionerRole
	// Hash is the SHA-256 hash of the token. The token has 128 random bits, so the hash needs no
	// salt.
	Hash    string `json:"hash"`
	By      string `json:"by"`
	Created int64  `json:"created"`
	Expires int64  `json:"expires,omitempty"`
}

const (
	// keysDocument holds a JSON array of StoredKey. Each text of its Tail is a further StoredKey.
	keysDocument = catalog.APIKeys
	keyPrefix    = "mrk_" // lets secret scanners recognize a token
	maxKeys      = 50_000
)

func decodeKeys(d catalog.ConfigDocument) (all []StoredKey, err error) {
	err = json.Unmarshal([]byte(cmp.Or(d.Text, "[]")), &all)
	return appendKeys(all, d.Tail, err)
}

// appendKeys decodes texts of a document's Tail, unless err is not nil.
func appendKeys(all []StoredKey, tail []string, err error) ([]StoredKey, error) {
	for _, text := range tail {
		var k StoredKey
		err = cmp.Or(err, json.Unmarshal([]byte(text), &k))
		all = append(all, k)
	}
	return all, err
}

// KeyCache holds the decoded keys. The zero value is ready, and safe for concurrent use.
type KeyCache struct {
	mu      sync.Mutex
	version uint64
	tail    int         // length of the document's Tail
	keys    []StoredKey // only appended to
	byHash  map[string]StoredKey
	err     error
}

// refresh brings the cache up to the node's version of the document. The caller must hold mu.
func (c *KeyCache) refresh(con *replicas.Controller) {
	d := con.Document(keysDocument)
	known := len(c.keys)
	switch added := len(d.Tail) - c.tail; {
	case c.byHash != nil && d.Version == c.version:
		return
	case c.byHash != nil && uint64(added) == d.Version-c.version: // every write since has appended
		c.keys, c.err = appendKeys(c.keys, d.Tail[c.tail:], c.err)
	default:
		c.keys, c.err = decodeKeys(d)
		c.byHash, known = map[string]StoredKey{}, 0
	}
	c.version, c.tail = d.Version, len(d.Tail)
	for _, k := range c.keys[known:] {
		c.byHash[k.Hash] = k
	}
}

// List returns all keys, in no particular order. The caller must not modify the result.
func (c *KeyCache) List(con *replicas.Controller) ([]StoredKey, error) {
	keys, _, err := c.listWithVersion(con)
	return keys, err
}

func (c *KeyCache) listWithVersion(con *replicas.Controller) ([]StoredKey, uint64, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refresh(con)
	return slices.Clip(c.keys), c.version, c.err
}

func hashKey(token string) string {
	sum := HashToken(token)
	return hex.EncodeToString(sum[:])
}

// ParseRole returns the role with the given name, or Anyone if there is none.
func ParseRole(name string) Role { return Role(max(0, slices.Index(roleNames[:], name))) }

// Find returns the API key of a token, or nil if there is none or it has expired at the node time
// now.
func (c *KeyCache) Find(con *replicas.Controller, token string, now int64) *StoredKey {
	if !strings.HasPrefix(token, keyPrefix) {
		return nil
	}
	hash := hashKey(token)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.refresh(con)
	k, found := c.byHash[hash]
	// An invalid document has no key.
	if !found || c.err != nil || k.Expires != 0 && now >= k.Expires {
		return nil
	}
	return &k
}

// NewKeyToken returns a random token, and its hash for StoredKey.
func NewKeyToken() (token, hash string) {
	token = keyPrefix + rand.Text()
	return token, hashKey(token)
}

// UpdateKeys calls edit to change the list of API keys, and replicates the result. It waits until
// this node has applied the change.
func UpdateKeys(ctx context.Context, con *replicas.Controller, edit func([]StoredKey) ([]StoredKey, error)) error {
	d, err := con.UpdateDocument(ctx, keysDocument, func(now catalog.ConfigDocument) (catalog.ConfigDocument, error) {
		all, err := decodeKeys(now)
		if err == nil {
			all, err = edit(all)
		}
		slices.SortFunc(all, func(a, b StoredKey) int { return cmp.Compare(a.Name, b.Name) })
		text, _ := json.Marshal(all) // cannot fail for this type
		return catalog.ConfigDocument{Text: string(text)}, err
	})
	for err == nil && con.Document(keysDocument).Version < d.Version && clock.Sleep(ctx, time.Millisecond) {
	}
	return err
}

// Add appends a key to the document, so that the cost does not depend on the number of keys.
func (c *KeyCache) Add(ctx context.Context, con *replicas.Controller, k StoredKey) error {
	text, _ := json.Marshal(k) // cannot fail for this type
	for {
		all, version, err := c.listWithVersion(con)
		i := slices.IndexFunc(all, func(other StoredKey) bool { return other.Name == k.Name })
		switch {
		case err != nil:
			return err
		case i >= 0 && all[i].Hash == k.Hash: // an attempt with an unknown outcome has succeeded
			return nil
		case i >= 0:
			return &adminapi.Failure{Message: "API key " + k.Name + " already exists; revoke it first, or choose another name", Code: "exists", Status: http.StatusConflict}
		case len(all) >= maxKeys:
			return &adminapi.Failure{Message: fmt.Sprintf("there are already %d API keys; revoke unused ones", maxKeys), Code: "conflict", Status: http.StatusConflict}
		}
		added := catalog.ConfigDocument{Text: string(text), Version: version + 1}
		err = con.WriteDocument(ctx, catalog.WriteConfigDocument{Name: keysDocument, ConfigDocument: added, Append: true})
		if !errors.Is(err, catalog.ErrOutdated) || ctx.Err() != nil {
			return err
		}
	}
}
