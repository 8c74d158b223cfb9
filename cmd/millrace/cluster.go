package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/cluster/catalog"
	"github.com/millrace-mq/millrace/internal/cluster/mesh"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

func clusterCommand() *cobra.Command {
	c := &cobra.Command{
		Use:   "cluster",
		Short: "Set up and manage a high-availability cluster",
		Long: `Create TLS certificates for a cluster, check its status, and manage its nodes.

To add a node, start it with "millrace serve --join". See docs/high-availability/clustering.md for node
discovery, and docs/high-availability/failover.md for failover.`,
		Example: `  millrace cluster init certs
  millrace cluster status
  millrace cluster drain n3`,
		Args: argRange(0, 0),
		RunE: func(c *cobra.Command, _ []string) error { return c.Help() },
	}
	c.AddCommand(
		clusterInitCommand(), clusterStatusCommand(), clusterCheckCommand(), clusterRebalanceCommand(), clusterTransferCommand(),
		clusterDrainCommand(), clusterUndrainCommand(), clusterReplaceCommand(), clusterRemoveCommand(), clusterRepairCommand(), clusterRecoverCommand(), clusterPromoteCommand(),
	)
	return c
}

func clusterInitCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "init DIRECTORY",
		Short: "Create a CA and a node certificate for a new cluster",
		Long: `Create a certificate authority (CA) for a new cluster and a TLS certificate that all nodes
can share. The certificates are valid for ten years. If DIRECTORY already contains a CA,
the command issues a new node certificate from it.

Each node needs ` + mesh.FileCert + `, ` + mesh.FileKey + ` and ` + mesh.FileCA + `. Store ` + mesh.FileCAKey + ` securely and do not
copy it to the nodes: anyone who has it can add nodes to the cluster.`,
		Example: "  millrace cluster init certs",
		Args:    argRange(1, 1),
		RunE: func(c *cobra.Command, args []string) error {
			if err := mesh.MakeCertificates(args[0], time.Now()); err != nil {
				return err
			}
			fmt.Fprintf(c.OutOrStdout(), `Copy the directory to each node, except for %[5]s, and start the node with these settings:

cluster:
  address: :7946
  join: [HOST1:7946, HOST2:7946, HOST3:7946]
  tls:
    cert: %[1]s/%[2]s
    key: %[1]s/%[3]s
    ca: %[1]s/%[4]s
`, args[0], mesh.FileCert, mesh.FileKey, mesh.FileCA, mesh.FileCAKey)
			return nil
		},
	}
}

func clusterStatusCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use:   "status",
		Short: "Show the cluster's nodes and fault tolerance, as seen by the queried node",
		Args:  argRange(0, 0),
	}, func([]string) error {
		var s adminapi.Cluster
		if err := q.call(q.ctx, http.MethodGet, clusterPath+"?fault_tolerance=true", nil, &s); err != nil {
			return err
		}
		if q.json() {
			return json.NewEncoder(q.out).Encode(&s)
		}
		return printClusterStatus(q.out, &s)
	})
}

// printClusterStatus prints a table of the nodes and the cluster's fault tolerance. Zones are shown
// only if at least one node has a zone.
func printClusterStatus(out io.Writer, s *adminapi.Cluster) error {
	hasZones := slices.ContainsFunc(s.Nodes, func(n adminapi.ClusterNode) bool { return n.Zone != "" })
	head := []string{"NODE", "NAME", "ADDRESS", "STATE", "REPLICAS", "LEADERS"}
	if hasZones {
		head = append(head, "ZONE")
	}
	rows := make([][]string, len(s.Nodes))
	for i, n := range s.Nodes {
		rows[i] = []string{strconv.FormatUint(n.Number, 10), n.Name, n.Address, describeNodeState(&n), strconv.Itoa(n.Replicas), strconv.Itoa(n.Leads), cmp.Or(n.Zone, "-")}[:len(head)]
	}
	if err := newTextTable(out, head...).write(rows); err != nil {
		return err
	}
	fmt.Fprintf(out, "\nReplication factor: %d\n", s.ReplicationFactor)
	printStandbys(out, s.Standbys)
	if s.WithoutQuorum > 0 {
		fmt.Fprintf(out, "Raft groups without a quorum: %d\n", s.WithoutQuorum)
	}
	if m := s.Moves; m.Leaderships+m.Replicas > 0 {
		fmt.Fprintf(out, "Pending: %d leadership transfers, %d replica moves\n", m.Leaderships, m.Replicas)
	}
	t := s.Tolerance
	if t == nil {
		fmt.Fprintf(out, "Node failures tolerated now: unknown (%s)\n", s.ToleranceError)
		return nil
	}
	limit := ""
	if t.Nodes < s.ReplicationFactor/2 {
		limit = " (limited by " + describeRaftGroup(t.LimitedBy) + ")"
	}
	fmt.Fprintf(out, "Node failures tolerated now: %d%s\n", t.Nodes, limit)
	if hasZones {
		fmt.Fprintf(out, "Zone failures tolerated now: %d\n", t.Zones)
	}
	return nil
}

func describeNodeState(n *adminapi.ClusterNode) string {
	state := "down"
	if n.Up {
		state = "up"
	}
	if n.Up && n.NotServing {
		state += ", not serving"
	}
	if n.Drained {
		state += ", drained"
	}
	if n.DiskLow {
		state += ", low disk"
	}
	if n.DiskSlow {
		state += ", slow disk"
	}
	if n.LinkSlow {
		state += fmt.Sprintf(", slow link (%.0f ms)", n.RoundTrip)
	}
	if n.Lagging {
		state += ", lagging"
	}
	return state
}

// describeRaftGroup says what the Raft group with the given name replicates.
func describeRaftGroup(group string) string {
	switch queue, _, _ := strings.Cut(group, "/"); {
	case group == "catalog":
		return "the cluster metadata"
	case strings.HasPrefix(group, "sessions "):
		return "persistent sessions"
	case queue == catalog.History:
		return "the message history"
	default:
		return "the queue " + queue
	}
}
