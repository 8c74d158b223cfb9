package quota

import (
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

func TestQuotasOfOtherTenantsAreSkipped(t *testing.T) {
	var all []*Quota
	for _, tenants := range [][]string{{"a"}, nil, {"b", "a"}, {"b"}, {"c*"}} {
		all = append(all, new(Quota))
		all[len(all)-1].Tenants = tenants
	}
	for id, want := range map[tenant.ID][]int{"a": {0, 1, 2, 4}, "b": {1, 2, 3, 4}, "cd": {1, 4}, "": {1, 4}} {
		var got []int
		for i := range newQuotaList(all).forTenant(id) {
			got = append(got, i)
		}
		if !slices.Equal(got, want) {
			t.Errorf("tenant %q: got %v, want %v", id, got, want)
		}
	}
}
