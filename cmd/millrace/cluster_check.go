package main

import (
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/replicas"
)

func clusterCheckCommand() *cobra.Command {
	var q queueOptions
	return q.run(&cobra.Command{
		Use:   "check",
		Short: "Compare what the nodes keep, byte by byte",
		Long: `Compare the replicas of all queues and sessions, byte by byte, while the nodes run: the entries of each log that all its replicas have. It reads what they keep from their disks.
Retained messages are on all nodes: it names the topics for which one has something else than the newest.
The status is 1 if one is not as the leader of the log has it, or could not be compared. What a node has not got yet is named, and is no fault.`,
		Example: "  millrace cluster check",
		Args:    takes(0, 0),
	}, func([]string) error {
		r, err := q.compared()
		if err != nil {
			return err
		}
		if q.json() {
			err = writeJSON(q.out, r)
		} else {
			r.write(&q)
		}
		if r.Wrong > 0 {
			err = errors.Join(err, fmt.Errorf("%d of %d logs are not the same on all nodes, or could not be compared", r.Wrong, len(r.Logs)))
		}
		if !r.retainedSame() {
			err = errors.Join(err, errors.New("retained messages are not the same on all nodes, or could not be compared"))
		}
		return err
	})
}

// clusterCheckResult is what came of comparing all logs.
type clusterCheckResult struct {
	Logs    []replicas.ReplicaComparison `json:"logs"`
	Entries uint64                       `json:"entries"`
	Bytes   int64                        `json:"bytes"`
	Wrong   int                          `json:"wrong"` // logs
	// Retained is what came of comparing retained messages.
	Retained admin.RetainedCheck `json:"retained"`
}

func (r *clusterCheckResult) retainedSame() bool {
	return r.Retained.Parts+len(r.Retained.Problems) == 0
}

// compared asks for page after page.
func (q *queueOptions) compared() (*clusterCheckResult, error) {
	r := &clusterCheckResult{Logs: []replicas.ReplicaComparison{}}
	p := newProgressLine(q.errs, "")
	defer p.end()
	for path := clusterPath + "/check"; ; {
		var page admin.Page[replicas.ReplicaComparison]
		if err := q.call(q.ctx, http.MethodGet, path, nil, &page); err != nil {
			return nil, err
		}
		for i := range page.Items {
			r.add(&page.Items[i])
		}
		if page.Next == "" {
			break
		}
		p.note("compared %s of %d logs", readable(r.Bytes), len(r.Logs))
		path = clusterPath + "/check?after=" + url.QueryEscape(page.Next)
	}
	for i := range r.Logs {
		if !r.Logs[i].Same() {
			r.Wrong++
		}
	}
	return r, q.call(q.ctx, http.MethodGet, clusterPath+"/check/retained", nil, &r.Retained)
}

// add takes a log, or more of the last one.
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

func (r *clusterCheckResult) write(q *queueOptions) {
	for i := range r.Logs {
		l := &r.Logs[i]
		if l.Problem != "" {
			fmt.Fprintf(q.out, "%s: not compared: %s\n", l.Log, l.Problem)
		}
		for _, c := range l.Replicas {
			if c.Differs > 0 {
				fmt.Fprintf(q.out, "%s: node %d has something else than the leader from entry %d on\n", l.Log, c.Node, c.Differs)
			} else if c.Lacks > 0 {
				fmt.Fprintf(q.out, "%s: node %d has %d entries less so far\n", l.Log, c.Node, c.Lacks)
			}
		}
	}
	fmt.Fprintf(q.out, "compared %d logs: %d entries, %s\n", len(r.Logs), r.Entries, readable(r.Bytes))
	for _, p := range r.Retained.Problems {
		fmt.Fprintf(q.out, "retained messages: %s\n", p)
	}
	for _, d := range r.Retained.Differ {
		for _, node := range d.Nodes {
			fmt.Fprintf(q.out, "retained %s: node %d has not got the newest message\n", d.Topic, node)
		}
	}
	if r.Retained.Parts > admin.ComparedParts {
		fmt.Fprintln(q.out, "retained messages: there are more such topics")
	}
	if r.Wrong == 0 && r.retainedSame() {
		fmt.Fprintln(q.out, "the nodes keep the same")
	}
}
