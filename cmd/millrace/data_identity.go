package main

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/node/storage"
)

func dataNewIdentityCommand() *cobra.Command {
	var s configFlags
	c := &cobra.Command{
		Use:   "new-identity",
		Short: "Give a copied data directory its own identity",
		Long: `Give the data directory of a stopped standalone node a new identity. All data stays.

Run it once on each node that was made from a disk image or a copy of another node. Nodes with
the same identity take over each other's bridge sessions, give their messages the same IDs, and
mistake each other's messages for a loop.

Bridges without a client_id start new sessions at their remote brokers afterward.`,
		Example: "  millrace data new-identity --data /var/lib/millrace",
		Args:    argRange(0, 0),
		RunE: func(c *cobra.Command, _ []string) error {
			conf, err := s.load()
			if err != nil {
				return err
			}
			old, assigned, err := storage.AssignNewIdentity(conf.Node.DataDir)
			if err != nil {
				return dataDirError(conf.Node.DataDir, err)
			}
			_, err = fmt.Fprintf(c.OutOrStdout(), "changed the identity of %s from %s to %s\n", conf.Node.DataDir, old, assigned)
			return err
		},
	}
	s.addLocationFlags(c.Flags())
	return c
}
