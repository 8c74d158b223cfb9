package adminauth

import (
	"context"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// UserKeys finds the API keys that act as users. The zero value is ready, and safe for concurrent
// use.
type UserKeys struct{ cache KeyCache }

// RevokeOrphans revokes the keys whose users no longer exist, so that a later user of the same name
// does not inherit them. current must return the users as of its call or later. It may return nil
// if it cannot.
func (u *UserKeys) RevokeOrphans(ctx context.Context, con *replicas.Controller, current func() *users.File) error {
	keys, _ := u.cache.List(con) // an invalid document has no usable key
	if !slices.ContainsFunc(keys, func(k StoredKey) bool { return k.User != "" }) {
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
	return UpdateKeys(ctx, con, func(keys []StoredKey) ([]StoredKey, error) {
		return slices.DeleteFunc(keys, func(k StoredKey) bool { return orphans[k.Hash] }), nil
	})
}

// ProvisionerScope selects the users that a key manages. A nil scope has all users.
type ProvisionerScope struct {
	Groups []string
	Tenant tenant.ID
	Prefix string // of the usernames
}

// Has reports whether the key manages u. Under a key that names groups, a user without any group is
// someone else's, such as a back end that the ACL rules name.
func (s *ProvisionerScope) Has(u *users.User) bool {
	if s == nil {
		return true
	}
	hasOtherGroup := slices.ContainsFunc(u.Groups, func(g string) bool { return !slices.Contains(s.Groups, g) })
	isInGroups := !hasOtherGroup && (len(u.Groups) > 0 || len(s.Groups) == 0)
	return isInGroups && !u.Superuser && u.Tenant == string(s.Tenant) && strings.HasPrefix(u.Name, s.Prefix)
}

// AddDefaults gives the rows of a batch the scope's tenant, if it lacks that column.
func (s *ProvisionerScope) AddDefaults(b *users.Batch) {
	if s == nil || s.Tenant == "" || slices.Contains(b.Columns, "tenant") {
		return
	}
	b.Columns = append(b.Columns, "tenant")
	for i := range b.Rows {
		b.Rows[i].Tenant = string(s.Tenant)
	}
}
