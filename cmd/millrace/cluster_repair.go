package main

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

func clusterRepairCommand() *cobra.Command {
	var q adminCommand
	var dryRun, yes bool
	c := &cobra.Command{
		Use:   "repair [NODE...]",
		Short: "Remove permanently lost nodes and rebuild the Raft groups that lost their quorum",
		Long: `Repair a running cluster that has permanently lost a minority of its nodes, such as two of
five. The command lists the queue partitions and session shards without a quorum, and asks
for confirmation. It then removes the nodes and rebuilds each of these Raft groups from its
newest surviving replica.

Writes that only the lost nodes had stored are lost, and the cluster refuses these nodes if
they return. If you can restart a lost node, do that instead. Name all lost nodes; every
other node must be running. To continue an interrupted repair, omit the removed nodes.

With -o json, the command prints the plan and then the result, each on one line. If half of
the nodes or more are lost, use "millrace cluster recover".`,
		Example: "  millrace cluster repair n4 n5 --dry-run\n  millrace cluster repair n4 n5",
	}
	c.Flags().BoolVar(&dryRun, "dry-run", false, "show what may be lost, and change nothing")
	c.Flags().BoolVarP(&yes, "yes", "y", false, "skip the confirmation prompt")
	return q.bind(c, func(args []string) error {
		var request adminapi.RepairRequest
		for _, word := range args {
			n, err := q.lookUpNode(word, true)
			if errors.Is(err, errNoNode) {
				return fmt.Errorf("%w; to continue an interrupted repair, run the command again without the nodes that were already removed", err)
			} else if err != nil {
				return err
			}
			request.Nodes = append(request.Nodes, n.Number)
		}
		var plan, result adminapi.RepairResult
		if err := q.call(q.ctx, http.MethodPost, clusterPath+"/repair", &request, &plan); err != nil {
			return err
		}
		if err := q.printRepairPlan(&plan); err != nil || dryRun || len(args)+len(plan.Groups) == 0 {
			return err
		}
		nodes := pluralize(len(args), "node")
		if err := confirm(c, yes, "this permanently removes %s from the cluster, along with any data that has no replica on the remaining nodes", nodes); err != nil {
			return err
		}
		request.Apply = true
		if err := q.call(q.ctx, http.MethodPost, clusterPath+"/repair", &request, &result); err != nil {
			return err
		}
		if err := q.printResult(&result, "removed %s and rebuilt %s", nodes, pluralize(len(result.Groups), "Raft group")); err != nil {
			return err
		}
		return q.waitForMoves()
	})
}

func (a *adminCommand) printRepairPlan(plan *adminapi.RepairResult) error {
	if a.json() || len(plan.Groups) == 0 {
		return a.printResult(plan, "every Raft group has a quorum; none needs to be rebuilt")
	}
	var rows [][]string
	for _, g := range plan.Groups {
		loss := fmt.Sprint("any writes after log entry ", g.LastIndex)
		if g.Loss == replicas.LossAll {
			loss = "ALL DATA (restarts empty)"
		}
		rows = append(rows, []string{g.Log, strconv.Itoa(g.Survivors), cmp.Or(g.Source, "-"), loss})
	}
	return newTextTable(a.out, "RAFT GROUP", "SURVIVORS", "SOURCE", "LOSS").write(rows)
}
