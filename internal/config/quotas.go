package config

import (
	"cmp"
	"fmt"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
)

// This file reports quotas that can never apply. It follows the matching order of package quota.

var tenantPattern = regexp.MustCompile(`^[A-Za-z0-9._*-]+$`)

// checkQuotaSelectors reports selectors that no client can match, or that contradict the limits.
func checkQuotaSelectors(ps *errorCollector, key string, q *Quota) {
	for _, id := range q.Clients {
		if rest, isGlobal := strings.CutPrefix(id, "$tenants/"); isGlobal {
			t, local, _ := strings.Cut(rest, "/")
			ps.add(key+".clients", fmt.Sprintf("%q can never match, because a quota sees the ID that the client sends; write 'tenants: [%q]' and 'clients: [%q]'", id, t, cmp.Or(local, "*")))
		}
	}
	for _, name := range q.Tenants {
		if !tenantPattern.MatchString(name) {
			ps.add(key+".tenants", fmt.Sprintf("%q can never match, because a tenant's name consists of A-Z a-z 0-9 . _ -; write one name per list item", name))
		}
	}
	if q.Anonymous && len(q.Users) > 0 {
		ps.add(key, "the quota can never match, because an anonymous client has no user; remove 'anonymous' or 'users'")
	}
	if q.limitsTenantStorage() && !q.selectsWholeTenants() {
		ps.add(key+".tenant", "limits on retained messages, sessions, subscriptions and queued bytes apply to a whole tenant; move them to a quota whose only selector is 'tenants'")
	}
}

// rejectEmptySelectors reports selectors that are present but empty, because they look as if they
// matched no client. It accepts a quota that lists all selectors, as `millrace config print` does.
func rejectEmptySelectors(ps *errorCollector, key string, q *Quota) {
	var empty []string
	listsAll := true
	for _, f := range fields(reflect.ValueOf(*q)) {
		selector := joinKey(key, f.key)
		switch {
		case f.value.Kind() != reflect.Slice:
		case !ps.isPresent(selector):
			listsAll = false
		case f.value.Len() == 0:
			empty = append(empty, selector)
		}
	}
	if listsAll {
		return
	}
	for _, selector := range empty {
		ps.add(selector, "an empty list would match every client; remove the quota to limit none, or remove this key to match all")
	}
}

// ListMissingListeners returns the listeners that q names without a wildcard, and that are not
// among the given ones.
func (q *Quota) ListMissingListeners(listeners map[string]Listener) []string {
	return slices.DeleteFunc(slices.Clone(q.Listeners), func(name string) bool {
		_, exists := listeners[name]
		return exists || strings.Contains(name, "*")
	})
}

func (q *Quota) selectsWholeTenants() bool {
	return len(q.Users)+len(q.Groups)+len(q.Clients)+len(q.Listeners) == 0 && !q.Anonymous
}

func (q *Quota) limitsTenantStorage() bool {
	t := &q.Tenant
	return t.MaxRetainedMessages > 0 || t.MaxRetainedBytes > 0 || t.MaxSessions > 0 || t.MaxSubscriptions > 0 || t.MaxQueuedBytes > 0
}

// limitsTenantTraffic reports whether q has other tenant limits, which apply to every client that
// it selects.
func (q *Quota) limitsTenantTraffic() bool {
	t := &q.Tenant
	hasLimits := t.MaxConnections > 0 || t.ConnectRate > 0 || t.MessageRate > 0 || t.ByteRate > 0 || t.MaxQueues > 0 || t.MaxQueueBytes > 0 ||
		t.MaxMessageSize > 0
	return hasLimits && len(q.Clients) == 0
}

// isClientsOwn reports whether q can be a client's own quota. One without any limits can, and
// thereby exempts its clients from later quotas.
func (q *Quota) isClientsOwn() bool {
	return q.Client != ClientQuota{} || q.User != UserQuota{} || q.Together != SharedQuota{} || q.Tenant == TenantQuota{}
}

// generality is 2 for the default quota, 1 for a quota of all tenants, and 0 for any other.
func (q *Quota) generality() int {
	switch {
	case q.IsDefault():
		return 2
	case q.selectsWholeTenants() && slices.Contains(q.Tenants, "*"):
		return 1
	}
	return 0
}

// covers reports whether q certainly selects every client that other selects.
func (q *Quota) covers(other *Quota) bool {
	return coversNames(q.Users, other.Users) && coversNames(q.Groups, other.Groups) && coversNames(q.Tenants, other.Tenants) &&
		(slices.Contains(q.Clients, "*") || coversNames(q.Clients, other.Clients)) &&
		(slices.Contains(q.Listeners, "*") || coversNames(q.Listeners, other.Listeners)) && (!q.Anonymous || other.Anonymous)
}

// coversNames is like covers for one selector. It recognizes a * only at the end of a pattern.
func coversNames(wide, narrow []string) bool {
	isUncovered := func(name string) bool {
		return !slices.ContainsFunc(wide, func(pattern string) bool {
			prefix, isOpen := strings.CutSuffix(pattern, "*")
			return pattern == name || isOpen && strings.HasPrefix(name, prefix)
		})
	}
	return len(wide) == 0 || len(narrow) > 0 && !slices.ContainsFunc(narrow, isUncovered)
}

// checkHiddenQuotas reports quotas whose clients are all selected by an earlier quota with the same
// kind of limits.
func (c *Config) checkHiddenQuotas(ps *errorCollector) {
	names := slices.SortedFunc(maps.Keys(c.Quotas), func(a, b string) int {
		return cmp.Or(cmp.Compare(new(c.Quotas[a]).generality(), new(c.Quotas[b]).generality()), cmp.Compare(a, b))
	})
	list := make([]Quota, len(names))
	for i, name := range names {
		list[i] = c.Quotas[name]
	}
	for i := range list {
		q := &list[i]
		for k := range list[:i] {
			earlier := &list[k]
			competes := earlier.isClientsOwn() && q.isClientsOwn() || earlier.limitsTenantTraffic() && q.limitsTenantTraffic() ||
				earlier.limitsTenantStorage() && q.limitsTenantStorage()
			if competes && !q.IsDefault() && earlier.covers(q) {
				ps.add("quotas."+names[i], fmt.Sprintf("the quota can never apply, because quotas.%s comes first by name and selects all of its clients; rename one of them, so that the narrower one sorts first", names[k]))
				break
			}
		}
	}
}
