package main

import (
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace"
)

func clusterRecoverCommand() *cobra.Command {
	var s configFlags
	var incomplete bool
	c := &cobra.Command{
		Use:   "recover",
		Short: "Recover from permanent quorum loss using one surviving node",
		Long: `Disaster recovery for a cluster that has permanently lost a majority of its nodes and cannot
reach quorum. The command converts the data directory of one stopped node into the first
node of a new cluster. New nodes then join it with empty data directories.

Writes that the lost nodes acknowledged but had not replicated to this node are lost. If you
can restart any of the lost nodes, do that instead. If a majority of the nodes survives,
use "millrace cluster repair".

Run this command on only one node, and copy its data directory first.`,
		Example: `  millrace cluster recover --data millrace-data`,
		Args:    argRange(0, 0),
		RunE: func(c *cobra.Command, _ []string) error {
			conf, err := s.load()
			if err != nil {
				return err
			}
			dir := conf.Node.DataDir
			err = millrace.Recover(dir, incomplete)
			if errors.Is(err, millrace.ErrIncomplete) {
				return fmt.Errorf("%s: %w; use the data directory of a node that has the missing data, or pass --incomplete to accept the loss", dir, err)
			}
			if err != nil {
				return dataDirError(dir, err)
			}
			fmt.Fprintf(c.OutOrStdout(), "recovered %s as the first node of a new cluster; start this node first. Then start each other node, and any standby, with an empty data directory, and set its cluster.join to the recovered node's address\n", dir)
			if incomplete {
				fmt.Fprintln(c.OutOrStdout(), "a queue that lost all its partitions has no consumer groups; let every group subscribe before you publish to it again")
			}
			return nil
		},
	}
	s.addLocationFlags(c.Flags())
	c.Flags().BoolVar(&incomplete, "incomplete", false, "accept the loss of queues and sessions that were stored only on the lost nodes")
	return c
}
