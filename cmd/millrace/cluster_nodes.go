package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/platform/clock"
)

const clusterPath = "/api/v1/cluster"

var errNoNode = errors.New("unknown node")

// findNode returns the cluster node with the given number or name.
func (a *adminCommand) findNode(word string) (*adminapi.ClusterNode, error) {
	return a.lookUpNode(word, false)
}

// lookUpNode returns the cluster node with the given number or name. A node that is down can have
// the same name as its running replacement. In that case, lookUpNode returns the node that is down
// if preferDown is true, and an error otherwise.
func (a *adminCommand) lookUpNode(word string, preferDown bool) (*adminapi.ClusterNode, error) {
	var s adminapi.Cluster
	if err := a.call(a.ctx, http.MethodGet, clusterPath, nil, &s); err != nil {
		return nil, err
	}
	skipUp := preferDown && slices.ContainsFunc(s.Nodes, func(n adminapi.ClusterNode) bool { return n.Name == word && !n.Up })
	var found *adminapi.ClusterNode
	for i := range s.Nodes {
		n := &s.Nodes[i]
		if strconv.FormatUint(n.Number, 10) == word {
			return n, nil
		}
		if n.Name == word && (!skipUp || !n.Up) {
			if found != nil {
				return nil, fmt.Errorf("nodes %d and %d are both named %s; specify the node by number", found.Number, n.Number, word)
			}
			found = n
		}
	}
	if found == nil {
		return nil, fmt.Errorf("%w %s; run millrace cluster status to list the nodes", errNoNode, word)
	}
	return found, nil
}

func nodePath(n *adminapi.ClusterNode, below string) string {
	return fmt.Sprint(clusterPath, "/nodes/", n.Number, below)
}

// movesPollInterval is how often waitForMoves polls the admin API.
const movesPollInterval = 200 * time.Millisecond

// movesReportInterval is how often waitForMoves prints its progress if there is no terminal.
const movesReportInterval = 10 * time.Second

// waitForMoves shows progress until no leadership transfers or replica moves are pending. It fails
// if a move stays blocked while no other move completes. It never cancels the moves, which continue
// in the background if it fails.
func (a *adminCommand) waitForMoves() error {
	p := newProgressLine(a.errs, "")
	defer p.erase()
	var timer replicas.BlockTimer
	var previous replicas.PendingMoves
	for reported := time.Now(); ; {
		var m replicas.PendingMoves
		if err := a.call(a.ctx, http.MethodGet, clusterPath+"/moves", nil, &m); err != nil {
			return err
		}
		if m == (replicas.PendingMoves{}) {
			return nil
		}
		if m != previous {
			previous, timer = m, replicas.BlockTimer{}
		}
		if timer.HasExpired(m.Blocked) {
			return fmt.Errorf("%s. The operation will continue in the background once you fix this problem", m.Blocked)
		}
		const pending = "pending: %d leadership transfers, %d replica moves"
		p.showText(pending, m.Leaderships, m.Replicas)
		if !p.terminal && time.Since(reported) >= movesReportInterval {
			p.printLine(pending, m.Leaderships, m.Replicas)
			reported = time.Now()
		}
		if !clock.Sleep(a.ctx, movesPollInterval) {
			return errors.New("the command was interrupted, but the operation continues in the background")
		}
	}
}

// callAndWait sends a request that moves leaders or replicas, and waits until the moves are
// complete.
func (a *adminCommand) callAndWait(method, path string) error {
	if err := a.call(a.ctx, method, path, nil, nil); err != nil {
		return err
	}
	return a.waitForMoves()
}

func clusterRebalanceCommand() *cobra.Command {
	var q adminCommand
	var expected int
	c := q.bind(&cobra.Command{
		Use:   "rebalance",
		Short: "Rebalance replicas and leaders across the nodes",
		Long: `Distribute replicas and leaders evenly across the nodes, and wait for completion.

The cluster rebalances automatically when a node joins, leaves or recovers. This command
also undoes manual placements made with "millrace cluster transfer".`,
		Example: "  millrace cluster rebalance\n  millrace cluster rebalance --expect-nodes 3",
		Args:    argRange(0, 0),
	}, func([]string) error {
		if err := q.checkNodeCount(expected); err != nil {
			return err
		}
		if err := q.callAndWait(http.MethodPost, clusterPath+"/rebalance"); err != nil {
			return err
		}
		return q.printResult(map[string]bool{"balanced": true}, "replicas and leaders are balanced")
	})
	c.Flags().IntVar(&expected, "expect-nodes", 0, "fail unless the cluster has this `number` of running members")
	return c
}

// checkNodeCount returns an error unless the cluster has the expected number of running members. It
// waits briefly for nodes that are starting. 0 means any number.
func (a *adminCommand) checkNodeCount(expected int) error {
	for end := time.Now().Add(15 * time.Second); expected > 0; {
		var s adminapi.Cluster
		if err := a.call(a.ctx, http.MethodGet, clusterPath, nil, &s); err != nil {
			return err
		}
		up := len(slices.DeleteFunc(s.Nodes, func(n adminapi.ClusterNode) bool { return !n.Up }))
		if up == expected {
			break
		} else if up > expected || time.Now().After(end) || !clock.Sleep(a.ctx, 200*time.Millisecond) {
			return fmt.Errorf("the cluster has %s instead of %d; see `millrace cluster status`, and the logs of the other nodes", pluralize(up, "running member"), expected)
		}
	}
	return nil
}

func clusterTransferCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use:   "transfer QUEUE/PARTITION|NODE [NODE]",
		Short: "Transfer partition leadership to another node",
		Long: `Transfer the leadership of one partition, or of all partitions led by the first NODE, to
the second NODE. The target takes over only partitions of which it has a replica. If you omit
the second NODE, leadership is distributed among all other nodes.

Specify nodes by the number or name shown by "millrace cluster status". The transfer lasts
until you run "millrace cluster rebalance", or until a node joins or leaves.`,
		Example: `  millrace cluster transfer orders/0 n2
  millrace cluster transfer n3 n1`,
		Args: argRange(1, 2),
	}, func(args []string) error {
		body, what := map[string]any{}, args[0]
		if queue, number, ok := strings.Cut(args[0], "/"); ok {
			partition, err := strconv.Atoi(number)
			if err != nil || len(args) < 2 {
				return fmt.Errorf("invalid arguments %s: expected QUEUE/PARTITION and the target NODE, such as orders/0 n2", strings.Join(args, " "))
			}
			body["queue"], body["partition"] = queue, partition
		} else {
			from, err := q.findNode(args[0])
			if err != nil {
				return err
			}
			body["from"], what = from.Number, "partitions led by "+from.Name
		}
		heir := "other nodes"
		if len(args) > 1 {
			to, err := q.findNode(args[1])
			if err != nil {
				return err
			}
			if !to.Up || to.DiskLow || to.DiskSlow {
				return fmt.Errorf("node %s cannot take over leadership (state: %s); choose another node", to.Name, describeNodeState(to))
			}
			body["node"], heir = to.Number, to.Name
		}
		if err := q.call(q.ctx, http.MethodPost, clusterPath+"/transfer", body, nil); err != nil {
			return fmt.Errorf("%s: %w", args[0], err)
		}
		if err := q.waitForMoves(); err != nil {
			return err
		}
		return q.printResult(body, "%s: leadership transferred to %s", what, heir)
	})
}

func clusterDrainCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use:   "drain NODE",
		Short: "Move leadership off a node before maintenance",
		Long: `Move all leadership off a node, and wait until other nodes have taken over. The node keeps
its replicas. It receives no new replicas unless there are too few other nodes. The node
stays drained across restarts until you run "millrace cluster undrain".

If node.drain_rate is set, the node also disconnects its clients at that rate. The command does
not wait for this.

You do not need to drain a node for a rolling restart. A node transfers leadership during a
graceful shutdown, and takes it back after it has caught up.`,
		Example: "  millrace cluster drain n3",
		Args:    argRange(1, 1),
	}, func(args []string) error {
		n, err := q.findNode(args[0])
		if err == nil {
			err = q.callAndWait(http.MethodPut, nodePath(n, "/drain"))
		}
		if err != nil {
			return err
		}
		if n, err = q.findNode(strconv.FormatUint(n.Number, 10)); err != nil {
			return err
		}
		left := ""
		if n.Leads > 0 {
			left = fmt.Sprintf(", but still leads %d partitions that no other node can take over; these partitions will be unavailable while the node is down", n.Leads)
		}
		return q.printResult(n, "node %s is drained%s", n.Name, left)
	})
}

func clusterUndrainCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use:     "undrain NODE",
		Short:   "Allow a drained node to lead partitions again",
		Example: "  millrace cluster undrain n3",
		Args:    argRange(1, 1),
	}, func(args []string) error {
		n, err := q.findNode(args[0])
		if err == nil {
			err = q.callAndWait(http.MethodDelete, nodePath(n, "/drain"))
		}
		if err != nil {
			return err
		}
		return q.printResult(map[string]uint64{"undrained": n.Number}, "node %s is no longer drained", n.Name)
	})
}

func clusterRemoveCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use:   "remove NODE",
		Short: "Decommission a node and remove it from the cluster",
		Long: `Move a node's replicas to other nodes, then remove it from the cluster. The node can be up
or down. Point --admin at a node that stays in the cluster. NODE can also be the name of a
standby; to remove a node with the same name, give its number.

To move the replicas to a new node instead, use "millrace cluster replace".`,
		Example: "  millrace cluster remove n3",
		Args:    argRange(1, 1),
	}, func(args []string) error {
		if err := q.removeStandby(args[0]); !errors.Is(err, errNoNode) {
			return err
		}
		n, err := q.findNode(args[0])
		if err != nil {
			return err
		}
		var before adminapi.Cluster
		if err := q.call(q.ctx, http.MethodGet, clusterPath, nil, &before); err != nil {
			return err
		}
		if text := describeLostTolerance(len(before.Nodes), before.ReplicationFactor); text != "" {
			fmt.Fprintln(q.errs, "warning:", text)
		}
		if err := q.removeNode(n, ""); err != nil {
			return err
		}
		return q.printResult(map[string]uint64{"removed": n.Number}, "removed node %s", n.Name)
	})
}

// describeLostTolerance returns a warning if a cluster of the given size tolerates fewer node
// failures after the removal of one node, and "" otherwise.
func describeLostTolerance(nodes, replicationFactor int) string {
	tolerance := func(nodes int) int { return (min(nodes, replicationFactor) - 1) / 2 }
	left := tolerance(nodes - 1)
	if left >= tolerance(nodes) {
		return ""
	}
	return fmt.Sprintf("with %d nodes left, the number of node failures that the cluster tolerates falls to %d", nodes-1, left)
}

func clusterReplaceCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use:   "replace OLD NEW",
		Short: "Replace a failed or retiring node with a new one",
		Long: `Move the replicas of node OLD to node NEW, then remove OLD from the cluster.

Before you run this command, start the new node with an empty data directory and with
cluster.join set, so that it joins the cluster.`,
		Example: "  millrace cluster replace n3 n4",
		Args:    argRange(2, 2),
	}, func(args []string) error {
		from, err := q.findNode(args[0])
		if err != nil {
			return err
		}
		to, err := q.findNode(args[1])
		if err == nil {
			err = q.removeNode(from, fmt.Sprint("?heir=", to.Number))
		}
		if err != nil {
			return err
		}
		return q.printResult(map[string]uint64{"removed": from.Number, "heir": to.Number}, "node %s replaced node %s", to.Name, from.Name)
	})
}

// removeNode removes a node from the cluster and shows progress. Moving large replicas can take
// longer than the request timeout, so it repeats the request as long as the number of pending
// replica moves keeps changing.
func (a *adminCommand) removeNode(n *adminapi.ClusterNode, parameters string) error {
	ctx := a.ctx
	for before := -1; ; {
		watching, stop := context.WithCancel(ctx)
		done := make(chan struct{})
		go func() { // exits when watching is canceled
			defer close(done)
			q := *a
			q.ctx = watching
			_ = q.waitForMoves() // progress only; the DELETE request reports errors
		}()
		err := a.call(ctx, http.MethodDelete, nodePath(n, parameters), nil, nil)
		stop()
		<-done
		if f, ok := errors.AsType[*apiError](err); !ok || f.Code != "conflict" {
			return err
		}
		var m replicas.PendingMoves
		if a.call(ctx, http.MethodGet, clusterPath+"/moves", nil, &m) != nil || m.Replicas == 0 || m.Replicas == before || m.Blocked != "" {
			return err
		}
		before = m.Replicas
	}
}
