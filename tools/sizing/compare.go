package main

import (
	"context"
	"fmt"
	"log"
	"slices"

	"github.com/millrace-mq/millrace/internal/bench"
)

// compare prints what messages cost three nodes with an earlier build and with this one. The builds
// take turns, with a new cluster for each round, so that a busy minute falls on both.
func compare(ctx context.Context, o options, before string) error {
	rows := []string{"to a client of the same node", "to another node", "to a kept session at its owner", "to a kept session elsewhere"}
	builds := []string{before, o.binary}
	var found [4][2][]float64 // by row and build
	for round := range o.rounds {
		for build, binary := range builds {
			log.Printf("round %d of %d: %s", round+1, o.rounds, binary)
			o.binary = binary
			err := with(ctx, &o, 3, "100", func(r *testCluster) error {
				kept, err := r.kept(ctx)
				if err != nil {
					return err
				}
				for row, to := range [][]receiver{receivers(0), receivers(100), at(kept, 0), at(kept, 1)} {
					us, err := r.messages(ctx, to)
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
	fmt.Println("| microseconds, median and range | before | now | change |\n| --- | ---: | ---: | ---: |")
	for row, name := range rows {
		was, is := found[row][0], found[row][1]
		fmt.Printf("| %s | %s | %s | %+.0f %% |\n", name, spread(was), spread(is), 100*(bench.Median(is)/bench.Median(was)-1))
	}
	return nil
}

// spread gives the median and the range.
func spread(of []float64) string {
	return fmt.Sprintf("%.1f (%.1f-%.1f)", bench.Median(of), slices.Min(of), slices.Max(of))
}
