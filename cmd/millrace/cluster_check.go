package main

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/cluster/replicas"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
)

func clusterCheckCommand() *cobra.Command {
	var q adminCommand
	return q.bind(&cobra.Command{
		Use:   "check",
		Short: "Check that replicas are consistent across nodes",
		Long: `Compare the replicas of all queues and sessions byte by byte while the cluster is running.
The nodes read each Raft log from disk. Only entries that every replica has are compared.

Retained messages are stored on every node. The command lists the topics for which a node
does not have the newest retained message.

The exit status is 1 if a replica differs from its leader or could not be compared. A
replica that is only lagging is reported, but is not an error.`,
		Example: "  millrace cluster check",
		Args:    argRange(0, 0),
	}, func([]string) error {
		r, err := q.checkReplicas()
		if err != nil {
			return err
		}
		if q.json() {
			err = writeJSON(q.out, r)
		} else {
			r.write(&q)
		}
		if r.FailedLogs > 0 {
			err = errors.Join(err, fmt.Errorf("%d of %d Raft logs differ between nodes or could not be compared", r.FailedLogs, len(r.Logs)))
		}
		if !r.retainedSame() {
			err = errors.Join(err, errors.New("retained messages differ between nodes or could not be compared"))
		}
		return err
	})
}

// clusterCheckResult is the result of `millrace cluster check`.
type clusterCheckResult struct {
	Logs    []replicas.ReplicaComparison `json:"logs"`
	Entries uint64                       `json:"entries"`
	Bytes   int64                        `json:"bytes"`
	// Number of Raft logs that differ between replicas or could not be compared.
	FailedLogs int `json:"wrong"`
	// Retained is the result of comparing retained messages between nodes.
	Retained adminapi.RetainedCheck `json:"retained"`
}

func (r *clusterCheckResult) retainedSame() bool {
	return r.Retained.DifferingBuckets+len(r.Retained.Problems) == 0
}

// checkReplicas runs the consistency check through the admin API and merges all pages of the
// result.
func (a *adminCommand) checkReplicas() (*clusterCheckResult, error) {
	r := &clusterCheckResult{Logs: []replicas.ReplicaComparison{}}
	p := newProgressLine(a.errs, "")
	defer p.erase()
	for path := clusterPath + "/check"; ; {
		var page adminapi.Page[replicas.ReplicaComparison]
		if err := a.call(a.ctx, http.MethodGet, path, nil, &page); err != nil {
			return nil, err
		}
		for i := range page.Items {
			r.add(&page.Items[i])
		}
		if page.Next == "" {
			break
		}
		p.showText("compared %s in %d Raft logs", formatBytes(r.Bytes), len(r.Logs))
		path = clusterPath + "/check?after=" + url.QueryEscape(page.Next)
	}
	for i := range r.Logs {
		if !r.Logs[i].Same() {
			r.FailedLogs++
		}
	}
	return r, a.call(a.ctx, http.MethodGet, clusterPath+"/check/retained", nil, &r.Retained)
}

// add appends c, the result of comparing the replicas of one Raft log. The comparison of a log can
// span pages of the admin API's response. If the previous result is for the same log, add merges c
// into it instead.
func (r *clusterCheckResult) add(c *replicas.ReplicaComparison) {
	r.Entries, r.Bytes = r.Entries+c.Entries, r.Bytes+c.Bytes
	if last := len(r.Logs) - 1; last >= 0 && r.Logs[last].Log == c.Log {
		c.Entries, c.Bytes = c.Entries+r.Logs[last].Entries, c.Bytes+r.Logs[last].Bytes
		for i := range c.Replicas {
			old := slices.IndexFunc(r.Logs[last].Replicas, func(o replicas.ComparedReplica) bool { return o.Node == c.Replicas[i].Node })
			if old >= 0 && r.Logs[last].Replicas[old].Differs > 0 {
				c.Replicas[i].Differs = r.Logs[last].Replicas[old].Differs
			}
		}
		r.Logs[last] = *c
		return
	}
	r.Logs = append(r.Logs, *c)
}

func (r *clusterCheckResult) write(q *adminCommand) {
	for i := range r.Logs {
		l := &r.Logs[i]
		if l.Problem != "" {
			fmt.Fprintf(q.out, "%s: not compared: %s\n", l.Log, l.Problem)
		}
		for _, c := range l.Replicas {
			if c.Differs > 0 {
				fmt.Fprintf(q.out, "%s: the replica on node %d differs from the leader starting at Raft log entry %d\n", l.Log, c.Node, c.Differs)
			} else if c.Lag > 0 {
				unit := "entries"
				if c.Lag == 1 {
					unit = "entry"
				}
				fmt.Fprintf(q.out, "%s: node %d is %d %s behind\n", l.Log, c.Node, c.Lag, unit)
			}
		}
	}
	fmt.Fprintf(q.out, "compared %d logs: %d entries, %s\n", len(r.Logs), r.Entries, formatBytes(r.Bytes))
	for _, p := range r.Retained.Problems {
		fmt.Fprintf(q.out, "retained messages: %s\n", p)
	}
	for _, d := range r.Retained.Differ {
		for _, node := range d.Nodes {
			fmt.Fprintf(q.out, "retained topic %s: node %d does not have the newest message\n", d.Topic, node)
		}
	}
	if r.Retained.DifferingBuckets > adminapi.MaxComparedBuckets {
		fmt.Fprintln(q.out, "retained messages: more topics differ than are listed here")
	}
	if r.FailedLogs == 0 && r.retainedSame() {
		fmt.Fprintln(q.out, "all replicas are consistent")
	}
}
