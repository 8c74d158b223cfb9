package main

import (
	"context"
	"fmt"
	"log"
	"slices"

	"github.com/millrace-mq/millrace/internal/cli/bench"
)

// compare prints the CPU cost per message on three nodes for an older build and the current build.
// The builds alternate, with a new cluster in each round, so that background load affects both
// equally.
func compare(ctx context.Context, o options, before string) error {
	rows := []string{"subscriber on the same node", "subscriber on another node", "persistent session, client on the shard owner", "persistent session, client on another node"}
	builds := []string{before, o.binary}
	var found [4][2][]float64 // measurements, indexed by row and build
	for round := range o.rounds {
		for build, binary := range builds {
			log.Printf("round %d of %d: %s", round+1, o.rounds, binary)
			o.binary = binary
			err := withCluster(ctx, &o, 3, "100", func(r *testCluster) error {
				kept, err := r.createDurableSessions(ctx)
				if err != nil {
					return err
				}
				for row, to := range [][]receiver{receivers(0), receivers(100), receiversOnNode(kept, 0), receiversOnNode(kept, 1)} {
					us, err := r.measureMessageCost(ctx, to)
					if err != nil {
						return err
					}
					found[row][build] = append(found[row][build], us)
				}
				return nil
			})
			if err != nil {
				return fmt.Errorf("%s: %w", binary, err)
			}
		}
	}
	fmt.Println("| CPU µs per message, median (range) | before | now | change |\n| --- | ---: | ---: | ---: |")
	for row, name := range rows {
		was, is := found[row][0], found[row][1]
		fmt.Printf("| %s | %s | %s | %+.0f %% |\n", name, spread(was), spread(is), 100*(bench.Median(is)/bench.Median(was)-1))
	}
	return nil
}

// spread formats the median and range of a list of values.
func spread(of []float64) string {
	return fmt.Sprintf("%.1f (%.1f-%.1f)", bench.Median(of), slices.Min(of), slices.Max(of))
}
