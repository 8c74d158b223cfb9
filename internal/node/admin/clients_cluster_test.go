package admin

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

// Pages are full and in order however the clients are spread. With an even spread, the nodes return
// few clients in vain.
func TestMergedClientPages(t *testing.T) {
	const total, limit = 9000, 1000
	for name, c := range map[string]struct {
		nodeOf     func(i int) int
		missing    []string
		maxFetched int
	}{
		"even":         {func(i int) int { return i % 3 }, nil, total * 5 / 4},
		"one node":     {func(int) int { return 1 }, nil, total * 5 / 4},
		"ranges":       {func(i int) int { return i / 700 % 3 }, nil, total * 3},
		"missing node": {func(i int) int { return i % 2 }, []string{"n3"}, total * 5 / 4},
	} {
		var ids, got []string
		for i := range total {
			ids = append(ids, fmt.Sprintf("c%04d", i))
		}
		fetched := 0
		fetch := func(after string, limit int) ([][]adminapi.Client, []string, error) {
			lists := make([][]adminapi.Client, 3)
			for i, id := range ids {
				if n := c.nodeOf(i); id > after && len(lists[n]) < limit {
					lists[n] = append(lists[n], adminapi.Client{ID: id})
					fetched++
				}
			}
			return lists, c.missing, nil
		}
		for after, more := "", true; more; more = after != "" {
			page, err := mergeClients(3, after, limit, fetch)
			if err != nil || !slices.Equal(page.Missing, c.missing) || c.missing == nil && len(page.Items) != limit {
				t.Fatalf("%s: %d clients after %q, missing %v: %v", name, len(page.Items), after, page.Missing, err)
			}
			for _, client := range page.Items {
				got = append(got, client.ID)
			}
			after = page.Next
		}
		if !slices.Equal(got, ids) || fetched > c.maxFetched {
			t.Errorf("%s: fetched %d clients to list %d of %d", name, fetched, len(got), total)
		}
	}
}

// A batch preserves every field of Client, and a truncated batch is rejected.
func TestClientBatchRoundTrip(t *testing.T) {
	want := adminapi.Page[adminapi.Client]{Items: make([]adminapi.Client, 2), Next: "next", Missing: []string{"n2"}}
	client := reflect.ValueOf(&want.Items[0]).Elem()
	for i := range client.NumField() {
		switch f := client.Field(i); f.Kind() {
		case reflect.String:
			f.SetString(fmt.Sprint("field ", i))
		case reflect.Bool:
			f.SetBool(true)
		default:
			f.Set(reflect.ValueOf(1000 + i).Convert(f.Type()))
		}
	}
	b := adminapi.EncodeClientBatch(&want)
	if got, err := adminapi.DecodeClientBatch(b); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
	for n := range b {
		if _, err := adminapi.DecodeClientBatch(b[:n]); err == nil {
			t.Errorf("accepted %d of %d bytes", n, len(b))
		}
	}
}

// If several nodes list a client, its connection comes first, then its session, then the newest
// disconnect.
func TestMergePrefersTheCurrentState(t *testing.T) {
	order := []adminapi.Client{{Connected: true, Since: "2"}, {Connected: true, Since: "1"}, {SessionExpiry: 60, Since: "3"}, {Since: "5"}, {Since: "4"}}
	for i, better := range order {
		for _, worse := range order[i+1:] {
			for _, lists := range [][][]adminapi.Client{{{better}, {worse}}, {{worse}, {better}}} {
				if got, _ := appendMerged(nil, lists, 2, 2); len(got) != 1 || got[0] != better {
					t.Errorf("%+v were merged to %+v", lists, got)
				}
			}
		}
	}
}
