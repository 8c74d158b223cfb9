package quota

import (
	"iter"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// quotaList holds the quotas in matching order. It is immutable.
type quotaList struct {
	all []*Quota
	// general omits the quotas that name only exact tenants. byTenant holds, for each of those
	// tenants, the positions of its quotas in all.
	general        []int
	byTenant       map[tenant.ID][]int
	limitsSessions bool
}

func newQuotaList(all []*Quota) *quotaList {
	l := &quotaList{all: all, byTenant: map[tenant.ID][]int{}}
	for i, one := range all {
		l.limitsSessions = l.limitsSessions || one.Storage.LimitsSessions()
		if len(one.Tenants) == 0 || slices.ContainsFunc(one.Tenants, func(t string) bool { return strings.Contains(t, "*") }) {
			l.general = append(l.general, i)
			continue
		}
		for _, t := range one.Tenants {
			l.byTenant[tenant.ID(t)] = append(l.byTenant[tenant.ID(t)], i)
		}
	}
	return l
}

// forTenant yields, in matching order, the quotas that can apply to a tenant, which may be "".
func (l *quotaList) forTenant(t tenant.ID) iter.Seq2[int, *Quota] {
	return func(yield func(int, *Quota) bool) {
		for general, own := l.general, l.byTenant[t]; len(general)+len(own) > 0; {
			var i int
			if len(own) == 0 || len(general) > 0 && general[0] < own[0] {
				i, general = general[0], general[1:]
			} else {
				i, own = own[0], own[1:]
			}
			if !yield(i, l.all[i]) {
				return
			}
		}
	}
}
