package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/cluster"
)

func clusterCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "cluster",
		Short: "Make certificates for a cluster, and look after one",
		Long: `Make certificates for a cluster, and look after one. docs/clustering.md tells how nodes find each other, and what
survives the loss of one. A new node joins by itself: start it with --join.`,
		Example: `  millrace cluster init certs
  millrace cluster status
  millrace cluster drain n3`,
		Args: takes(0, 0),
		RunE: func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(
		clusterInitCommand(), clusterStatusCommand(), clusterCheckCommand(), clusterRebalanceCommand(), clusterTransferCommand(),
		clusterDrainCommand(), clusterUndrainCommand(), clusterReplaceCommand(), clusterRemoveCommand(), clusterRecoverCommand(),
	)
	return c
}

func clusterInitCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "init FOLDER",
		Short: "Make an authority for a new cluster, and a certificate that all its nodes can use",
		Long: `Make an authority for a new cluster, and a certificate that all its nodes can use, good for ten years.
With an authority in the folder already, it gets a new certificate for a node.

Nodes need ` + cluster.FileCert + `, ` + cluster.FileKey + ` and ` + cluster.FileCA + `. Keep ` + cluster.FileCAKey + ` elsewhere: whoever has it can add nodes.`,
		Example: "  millrace cluster init certs",
		Args:    takes(1, 1),
		RunE: func(c *cobra.Command, args []string) error {
			if err := cluster.MakeCertificates(args[0], time.Now()); err != nil {
				return err
			}
			fmt.Fprintf(c.OutOrStdout(), `Copy the folder to each node, without %[5]s, and start it with these settings:

cluster:
  address: :7946
  join: [HOST1:7946, HOST2:7946, HOST3:7946]
  tls:
    cert: %[1]s/%[2]s
    key: %[1]s/%[3]s
    ca: %[1]s/%[4]s
`, args[0], cluster.FileCert, cluster.FileKey, cluster.FileCA, cluster.FileCAKey)
			return nil
		},
	}
}

func clusterStatusCommand() *cobra.Command {
	var q queueOptions
	return q.run(&cobra.Command{
		Use:   "status",
		Short: "List the nodes of a cluster, as one of them sees them",
		Args:  takes(0, 0),
	}, func([]string) error {
		var s admin.Cluster
		if err := q.call(q.ctx, http.MethodGet, "/api/v1/cluster", nil, &s); err != nil {
			return err
		}
		if q.json() {
			return json.NewEncoder(q.out).Encode(&s)
		}
		rows := make([][]string, len(s.Nodes))
		for i, n := range s.Nodes {
			state := "down"
			if n.Up {
				state = "up"
			}
			if n.Drained {
				state += ", drained"
			}
			rows[i] = []string{strconv.FormatUint(n.Number, 10), n.Name, n.Address, state, strconv.Itoa(n.Replicas), strconv.Itoa(n.Leads)}
		}
		return newTextTable(q.out, "NODE", "NAME", "ADDRESS", "STATE", "REPLICAS", "LEADS").write(rows)
	})
}
