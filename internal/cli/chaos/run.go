package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/internal/platform/clock"
)

// Run injects faults into a cluster under load, one at a time. Before each fault it waits until all
// replicas are in sync, because a single fault may already take down as many nodes as the cluster
// can tolerate.
type Run struct {
	Cluster    *Cluster
	Load       *Load
	OnRecovery func(cause string, took time.Duration) // called when an outage ends
	Pause      time.Duration                          // pause between faults
	// Seed determines the faults, their target nodes and their durations. Their start times depend
	// on how quickly the cluster recovers.
	Seed uint64

	rng *rand.Rand

	comparedUpTo map[string]string // position up to which each log's replicas were compared
	compared     uint64            // see Result.Compared
	unequal      []string          // see Result.ReplicaDiffs
}

// Fault is a kind of failure that a Run can inject.
type Fault struct {
	Name   string
	Weight int // relative weight in the random selection
	do     func(s *Run, ctx context.Context) error
}

// Faults lists all available faults.
var Faults = slices.Concat(singleFaults, doubleFaults)

// SelectFaults returns the named faults or, without names, all faults that apply to a cluster of
// the given size. It returns an error if a name is unknown or its fault needs more nodes.
func SelectFaults(nodes int, names ...string) (list []Fault, err error) {
	available := singleFaults
	if nodes >= 5 {
		available = Faults
	}
	if len(names) == 0 {
		return available, nil
	}
	for _, name := range names {
		switch i := slices.IndexFunc(Faults, func(a Fault) bool { return a.Name == name }); {
		case i < 0:
			return nil, fmt.Errorf("unknown fault %q; valid faults are: %s", name, FaultNames())
		case i >= len(available):
			return nil, fmt.Errorf("fault %q would leave a cluster of %d nodes without a quorum; add --nodes 5", name, nodes)
		default:
			list = append(list, Faults[i])
		}
	}
	return list, nil
}

// singleFaults lists the faults that apply to a cluster of any size.
var singleFaults = []Fault{
	{"kill", 3, killOne}, {"pause", 2, pauseOne}, {"stop", 1, restartOne}, {"kill all", 1, killAll}, {"leave", 1, leaveBehind},
	{"cut", 2, cutPair}, {"deafen", 2, cutOneWay}, {"isolate", 2, isolate}, {"flap", 2, flap}, {"slow", 1, slow},
}

// FaultNames returns the names of all faults as a comma-separated list.
func FaultNames() string {
	var names []string
	for _, a := range Faults {
		names = append(names, a.Name)
	}
	return strings.Join(names, ", ")
}

// Run injects the given number of faults, each chosen at random from the given list. It returns nil
// early if ctx is done.
func (run *Run) Run(ctx context.Context, times int, from ...Fault) error {
	var sides []Fault
	for _, a := range from {
		sides = append(sides, slices.Repeat([]Fault{a}, a.Weight)...)
	}
	run.comparedUpTo, run.rng = map[string]string{}, rand.New(rand.NewPCG(run.Seed, 0))
	for range times {
		if err := run.waitHealthy(ctx); err != nil {
			return ignoreIfDone(ctx, err)
		}
		clock.Sleep(ctx, run.Pause)
		if ctx.Err() != nil {
			return nil
		}
		if err := sides[run.rng.IntN(len(sides))].do(run, ctx); err != nil {
			return ignoreIfDone(ctx, err)
		}
	}
	return nil
}

// End restores all nodes and links so that the load can be drained, waits for the cluster to
// recover, and compares the replicas of all logs in full.
func (run *Run) End(ctx context.Context) error {
	run.comparedUpTo = map[string]string{}
	if run.Cluster.Links != nil {
		run.Cluster.Links.Heal()
	}
	return errors.Join(run.Cluster.Revive(ctx), run.waitHealthy(ctx))
}

// ignoreIfDone returns nil if ctx is done, and err otherwise.
func ignoreIfDone(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return nil
	}
	return err
}

func (run *Run) randomNode() *Node { return run.Cluster.Nodes[rand.IntN(len(run.Cluster.Nodes))] }

// waitRecovered waits until all queue partitions and all other workloads accept messages again.
func (run *Run) waitRecovered(ctx context.Context, o *Outage) error {
	select {
	case <-o.Over():
		run.OnRecovery(o.Cause, o.Took())
		return run.Load.WaitRecovered(ctx)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// killOne kills a node and restarts it after the other nodes have taken over.
func killOne(s *Run, ctx context.Context) error {
	n := s.Cluster.Nodes[s.pickNode()]
	o := s.Load.Outage("kill")
	if err := n.Kill(); err != nil {
		return err
	}
	return errors.Join(s.waitRecovered(ctx, o), n.Start(ctx))
}

// pauseOne suspends a node with its connections open, and resumes it up to three seconds after the
// other nodes have taken over.
func pauseOne(s *Run, ctx context.Context) error {
	n := s.Cluster.Nodes[s.pickNode()]
	o := s.Load.Outage("pause")
	if err := n.Pause(); err != nil {
		return err
	}
	err := s.waitRecovered(ctx, o)
	clock.Sleep(ctx, time.Duration(s.rng.Int64N(int64(3*time.Second))))
	return errors.Join(err, n.Resume())
}

// restartOne stops a node gracefully and restarts it.
func restartOne(s *Run, ctx context.Context) error {
	n := s.Cluster.Nodes[s.pickNode()]
	o := s.Load.Outage("stop")
	if err := n.Stop(); err != nil {
		return err
	}
	return errors.Join(s.waitRecovered(ctx, o), n.Start(ctx))
}

// killAll kills all nodes at once and restarts them.
func killAll(s *Run, ctx context.Context) error {
	return s.restartAll(ctx, s.Load.Outage("kill all"))
}

// leaveBehind kills a node and lets it fall behind. It then kills and restarts the whole cluster,
// so that no node has in-memory state about the lagging node.
func leaveBehind(s *Run, ctx context.Context) error {
	n := s.Cluster.Nodes[s.pickNode()]
	o := s.Load.Outage("leave")
	if err := n.Kill(); err != nil {
		return err
	}
	if err := s.waitRecovered(ctx, o); err != nil {
		return errors.Join(err, n.Start(ctx))
	}
	clock.Sleep(ctx, s.randomDuration(cutTime))
	return s.restartAll(ctx, s.Load.Outage("kill all"))
}

func (run *Run) restartAll(ctx context.Context, o *Outage) error {
	errs := make([]error, len(run.Cluster.Nodes))
	var each sync.WaitGroup
	for i, n := range run.Cluster.Nodes {
		if n.State() != Down {
			each.Go(func() { errs[i] = n.Kill() })
		}
	}
	each.Wait()
	if run.Load.presence != nil {
		defer run.Load.presence.markRestarted()
	}
	return errors.Join(errors.Join(errs...), run.Cluster.Revive(ctx), run.waitRecovered(ctx, o))
}

// waitHealthy waits until the replicas are in sync, moves clients back to their original nodes, and
// compares the replicas.
func (run *Run) waitHealthy(ctx context.Context) error {
	if err := run.waitSettled(ctx); err != nil {
		return err
	}
	run.Load.RebalanceClients()
	return run.compareReplicas(ctx)
}

// openTime is how long isSettled must keep returning true before sessions are assumed to be
// available. No API reports when a node starts serving its session shards. A node that has just
// started can appear settled although it does not have its shard assignments yet.
const openTime = 3 * time.Second

// waitSettled waits until isSettled returns true. If the load uses sessions, the cluster must also
// stay settled for openTime.
func (run *Run) waitSettled(ctx context.Context) error {
	var since time.Time // when the cluster became settled
	for {
		whole, err := run.isSettled(ctx)
		switch {
		case !whole:
			since = time.Time{}
		case since.IsZero():
			since = time.Now()
		}
		if whole && (!run.Load.o.Topics || time.Since(since) > openTime) {
			return nil
		}
		if !clock.Sleep(ctx, 20*time.Millisecond) {
			return fmt.Errorf("the replicas are not in sync: %w", errors.Join(context.Cause(ctx), err))
		}
	}
}

// isSettled reports whether all queue replicas are in sync and, if the load uses sessions, no
// leader or replica moves are pending.
func (run *Run) isSettled(ctx context.Context) (whole bool, err error) {
	whole, err = inSync(ctx, "http://"+run.randomNode().Admin+"/api/v1/queues/"+run.Load.o.Queue+"/partitions", len(run.Cluster.Nodes))
	if !run.Load.o.Topics {
		return whole, err
	}
	for _, n := range run.Cluster.Nodes {
		if !whole {
			break
		}
		var left struct{ Leaderships, Replicas int }
		err = get(ctx, "http://"+n.Admin+"/api/v1/cluster/moves", &left)
		whole = err == nil && left.Leaderships+left.Replicas == 0
	}
	return whole, err
}

func get(ctx context.Context, url string, answer any) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	a, err := http.DefaultClient.Do(q)
	if err != nil {
		return err
	}
	defer a.Body.Close()
	if a.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", url, a.Status)
	}
	return json.NewDecoder(a.Body).Decode(answer)
}

func inSync(ctx context.Context, url string, replicas int) (whole bool, err error) {
	var page struct {
		Items []struct {
			Replicas []struct {
				InSync bool `json:"in_sync"`
			} `json:"replicas"`
		} `json:"items"`
	}
	if err := get(ctx, url, &page); err != nil {
		return false, err
	}
	in := 0
	for _, p := range page.Items {
		for _, r := range p.Replicas {
			if r.InSync {
				in++
			}
		}
	}
	return len(page.Items) > 0 && in == replicas*len(page.Items), nil
}
