package main

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/millrace-mq/millrace/internal/admin"
	"github.com/millrace-mq/millrace/internal/replicas"
)

const clusterPath = "/api/v1/cluster"

var errNoNode = errors.New("there is no node")

// node finds a node of the cluster by its number or its name.
func (q *queueOptions) node(word string) (*admin.ClusterNode, error) {
	var s admin.Cluster
	if err := q.call(q.ctx, http.MethodGet, clusterPath, nil, &s); err != nil {
		return nil, err
	}
	var found *admin.ClusterNode
	for i := range s.Nodes {
		n := &s.Nodes[i]
		if strconv.FormatUint(n.Number, 10) == word {
			return n, nil
		}
		if n.Name == word {
			if found != nil {
				return nil, fmt.Errorf("nodes %d and %d are both called %s: say which by its number", found.Number, n.Number, word)
			}
			found = n
		}
	}
	if found == nil {
		return nil, fmt.Errorf("%w %s; see millrace cluster status", errNoNode, word)
	}
	return found, nil
}

func nodePath(n *admin.ClusterNode, below string) string {
	return fmt.Sprint(clusterPath, "/nodes/", n.Number, below)
}

// movesPause is the time between two looks at what is left to be moved.
const movesPause = 200 * time.Millisecond

// moved waits until everything is where it is to be, and shows how far that is. Who interrupts it
// changes nothing: the nodes go on.
func (q *queueOptions) moved() error {
	p := newProgressLine(q.errs, "")
	defer p.end()
	for {
		var m replicas.PendingMoves
		if err := q.call(q.ctx, http.MethodGet, clusterPath+"/moves", nil, &m); err != nil {
			return err
		}
		if m == (replicas.PendingMoves{}) {
			return nil
		}
		p.note("left to move: %d leaderships, %d replicas", m.Leaderships, m.Replicas)
		select {
		case <-q.ctx.Done():
			return errors.New("the nodes go on by themselves")
		case <-time.After(movesPause):
		}
	}
}

// move makes a request that has something moved, and waits for that.
func (q *queueOptions) move(method, path string) error {
	if err := q.call(q.ctx, method, path, nil, nil); err != nil {
		return err
	}
	return q.moved()
}

func clusterRebalanceCommand() *cobra.Command {
	var q queueOptions
	return q.run(&cobra.Command{
		Use:   "rebalance",
		Short: "Spread replicas and leaderships evenly over the nodes",
		Long: `Spread replicas and leaderships evenly over the nodes, and wait until that is done. It happens by itself when nodes join, leave, or are back; this also
ends what "millrace cluster transfer" has asked for.`,
		Example: "  millrace cluster rebalance",
		Args:    takes(0, 0),
	}, func([]string) error {
		if err := q.move(http.MethodPost, clusterPath+"/rebalance"); err != nil {
			return err
		}
		return q.say(map[string]bool{"balanced": true}, "replicas and leaderships are spread evenly")
	})
}

func clusterTransferCommand() *cobra.Command {
	var q queueOptions
	return q.run(&cobra.Command{
		Use:   "transfer QUEUE/PARTITION|NODE [NODE]",
		Short: "Have a node lead a partition, or all that another one leads",
		Long: `Have a node lead a partition, or all that another one leads: those that it has replicas of. Without a second NODE all others take them in turn. Nodes are
called by number or name, as in "millrace cluster status". It lasts until leaderships are evened out: by "millrace cluster rebalance", and when nodes join or leave.`,
		Example: `  millrace cluster transfer orders/0 n2
  millrace cluster transfer n3 n1`,
		Args: takes(1, 2),
	}, func(args []string) error {
		body, what := map[string]any{}, args[0]
		if queue, number, ok := strings.Cut(args[0], "/"); ok {
			partition, err := strconv.Atoi(number)
			if err != nil || len(args) < 2 {
				return fmt.Errorf("%s: write QUEUE/PARTITION and the NODE that is to lead it, such as orders/0 n2", strings.Join(args, " "))
			}
			body["queue"], body["partition"] = queue, partition
		} else {
			from, err := q.node(args[0])
			if err != nil {
				return err
			}
			body["from"], what = from.Number, "all that "+from.Name+" led"
		}
		heir := "others"
		if len(args) > 1 {
			to, err := q.node(args[1])
			if err != nil {
				return err
			}
			body["node"], heir = to.Number, to.Name
		}
		if err := q.call(q.ctx, http.MethodPost, clusterPath+"/transfer", body, nil); err != nil {
			return fmt.Errorf("%s: %w", args[0], err)
		}
		if err := q.moved(); err != nil {
			return err
		}
		return q.say(body, "%s: led by %s now", what, heir)
	})
}

func clusterDrainCommand() *cobra.Command {
	var q queueOptions
	return q.run(&cobra.Command{
		Use:   "drain NODE",
		Short: "Have a node lead nothing, so that it can be stopped for a while",
		Long: `Have a node lead nothing, and wait until others lead in its place. It keeps its replicas, and gets no new ones unless there are too few other nodes. That lasts, also over
restarts, until "millrace cluster undrain".

A node that is only restarted needs none of this: when it is asked to stop it hands over by itself, and gets its leaderships back when it has caught up.`,
		Example: "  millrace cluster drain n3",
		Args:    takes(1, 1),
	}, func(args []string) error {
		n, err := q.node(args[0])
		if err == nil {
			err = q.move(http.MethodPut, nodePath(n, "/drain"))
		}
		if err != nil {
			return err
		}
		if n, err = q.node(strconv.FormatUint(n.Number, 10)); err != nil {
			return err
		}
		left := ""
		if n.Leads > 0 {
			left = fmt.Sprintf(", but for %d partitions that no other node could lead: they stand still while it is down", n.Leads)
		}
		return q.say(n, "node %s is drained%s", n.Name, left)
	})
}

func clusterUndrainCommand() *cobra.Command {
	var q queueOptions
	return q.run(&cobra.Command{
		Use:     "undrain NODE",
		Short:   "Have a drained node lead its share again",
		Example: "  millrace cluster undrain n3",
		Args:    takes(1, 1),
	}, func(args []string) error {
		n, err := q.node(args[0])
		if err == nil {
			err = q.move(http.MethodDelete, nodePath(n, "/drain"))
		}
		if err != nil {
			return err
		}
		return q.say(map[string]uint64{"undrained": n.Number}, "node %s leads its share again", n.Name)
	})
}

func clusterRemoveCommand() *cobra.Command {
	var q queueOptions
	return q.run(&cobra.Command{
		Use:   "remove NODE",
		Short: "Take a node out of a cluster, once others have what it keeps",
		Long: `Take a node out of a cluster, once others have what it keeps. It may be dead; if a new one is to take its place, see "millrace cluster replace". Ask another node than
the one that is to go.`,
		Example: "  millrace cluster remove n3",
		Args:    takes(1, 1),
	}, func(args []string) error {
		n, err := q.node(args[0])
		if err == nil {
			err = q.remove(n, "")
		}
		if err != nil {
			return err
		}
		return q.say(map[string]uint64{"removed": n.Number}, "removed node %s", n.Name)
	})
}

func clusterReplaceCommand() *cobra.Command {
	var q queueOptions
	return q.run(&cobra.Command{
		Use:   "replace OLD NEW",
		Short: "Put a new node in the place of one that is lost",
		Long: `Put a new node in the place of one that is lost, or is to go: NEW gets what OLD keeps, and then OLD is no node of the cluster any more. Start the new node before, with an empty folder and
cluster.join: it joins by itself.`,
		Example: "  millrace cluster replace n3 n4",
		Args:    takes(2, 2),
	}, func(args []string) error {
		from, err := q.node(args[0])
		if err != nil {
			return err
		}
		to, err := q.node(args[1])
		if err == nil {
			err = q.remove(from, fmt.Sprint("?heir=", to.Number))
		}
		if err != nil {
			return err
		}
		return q.say(map[string]uint64{"removed": from.Number, "heir": to.Number}, "node %s has taken the place of %s", to.Name, from.Name)
	})
}

// remove takes a node out, and shows how far that is. A request ends before a large move does: it
// is made again as long as something moves.
func (q *queueOptions) remove(n *admin.ClusterNode, parameters string) error {
	ctx := q.ctx
	for before := -1; ; {
		watching, stop := context.WithCancel(ctx)
		done := make(chan struct{})
		go func() { // ends with watching
			defer close(done)
			q := *q
			q.ctx = watching
			_ = q.moved() // the request itself says what is wrong
		}()
		err := q.call(ctx, http.MethodDelete, nodePath(n, parameters), nil, nil)
		stop()
		<-done
		var f *apiError
		if err == nil || !errors.As(err, &f) || f.Code != "conflict" {
			return err
		}
		var m replicas.PendingMoves
		if q.call(ctx, http.MethodGet, clusterPath+"/moves", nil, &m) != nil || m.Replicas == 0 || m.Replicas == before {
			return err
		}
		before = m.Replicas
	}
}
