package admin

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

// The past of a node that is down or has restarted comes from another node's copy.
func TestSeriesKeepThePastOfFailedNodes(t *testing.T) {
	gap := adminapi.Point(math.NaN())
	series := func(first int64, points ...adminapi.Point) *adminapi.History {
		return &adminapi.History{Start: adminapi.Date(time.Unix(1e9+10*first, 0)), Step: 10, Series: map[string][]adminapi.Point{"clients": points}}
	}
	all := []nodeResponse[adminapi.History]{{"n1", series(0, 1, 1, 1, 1)}, {"restarted", series(3, 20)}}
	copies := map[string]*adminapi.History{"restarted": series(0, 10, gap, gap, 99), "down": series(0, 100, 100, gap, gap)}
	for only, want := range map[string]string{
		"":          "map[clients:[111 101 1 21] nodes:[3 2 1 2]] [down] true",
		"restarted": "map[clients:[10 NaN NaN 20] nodes:[1 0 0 1]] [] true",
		"down":      "map[clients:[100 100 NaN NaN] nodes:[1 1 0 0]] [down] true",
		"unknown":   "map[clients:[NaN NaN NaN NaN] nodes:[0 0 0 0]] [] false",
	} {
		h, found := mergeNodeSeries(all, []string{"down"}, only, func(keeper, peer string) *adminapi.History {
			if keeper != "n1" {
				t.Errorf("%s was asked for its copy of %s", keeper, peer)
			}
			return copies[peer]
		})
		if got := fmt.Sprint(h.Series, h.Missing, found); got != want {
			t.Errorf("node %q: got %s, want %s", only, got, want)
		}
	}
}
