package chaos

import (
	"context"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
)

// compareReplicas compares the replicas of all Raft logs. After the first call, it compares only
// the entries added since the previous comparison.
func (run *Run) compareReplicas(ctx context.Context) error {
	node := run.randomNode()
	query := url.Values{}
	if len(run.comparedUpTo) > 0 {
		query.Set("since", strings.Join(slices.Collect(maps.Values(run.comparedUpTo)), ","))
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
			return ignoreIfDone(ctx, fmt.Errorf("failed to compare replicas: %w", err))
		}
		for _, l := range page.Items {
			run.compared += l.Entries
			if l.Place != "" {
				run.comparedUpTo[l.Log] = l.Place
			}
			for _, r := range l.Replicas {
				if r.Differs > 0 {
					run.unequal = append(run.unequal, fmt.Sprintf("Raft log %s: the replica on node %d differs from the leader's, starting at entry %d", l.Log, r.Node, r.Differs))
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

// Report adds the results of the replica comparisons to r and returns r.
func (run *Run) Report(r *Result) *Result {
	r.Compared, r.ReplicaDiffs = run.compared, run.unequal
	return r
}
