package chaos

import (
	"context"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
)

// compare holds the replicas of all logs against each other, as they are now: what has come since
// the comparison before, where there was one.
func (s *Run) compare(ctx context.Context) error {
	node := s.any()
	query := url.Values{}
	if len(s.places) > 0 {
		query.Set("since", strings.Join(slices.Collect(maps.Values(s.places)), ","))
	}
	for ctx.Err() == nil {
		var page struct {
			Items []struct {
				Log      string
				Entries  uint64
				Place    string
				Replicas []struct{ Node, Differs uint64 }
			}
			Next string
		}
		if err := get(ctx, "http://"+node.Admin+"/api/v1/cluster/check?"+query.Encode(), &page); err != nil {
			return unlessOver(ctx, fmt.Errorf("comparing what the nodes keep: %w", err))
		}
		for _, l := range page.Items {
			s.compared += l.Entries
			if l.Place != "" {
				s.places[l.Log] = l.Place
			}
			for _, r := range l.Replicas {
				if r.Differs > 0 {
					s.unequal = append(s.unequal, fmt.Sprintf("%s: node %d has something else than the leader from entry %d on", l.Log, r.Node, r.Differs))
				}
			}
		}
		if page.Next == "" {
			return nil
		}
		query.Set("after", page.Next)
	}
	return nil
}

// Report adds to what came of the load what the comparisons of replicas have found.
func (s *Run) Report(r *Result) *Result {
	r.Compared, r.Unequal = s.compared, s.unequal
	return r
}
