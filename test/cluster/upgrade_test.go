package cluster

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/chaos"
	"github.com/millrace-mq/millrace/internal/datadir"
	"github.com/millrace-mq/millrace/test/process"
)

var old = flag.String("old", "", "the `commit` whose nodes TestUpgrade begins with")

// Nodes of an older program are replaced by ones of this one, one after the other, and one goes
// back if the older program can read its folder, while clients use a queue, durable sessions and
// retained messages: nothing that was acknowledged is lost, and nothing is refused for longer than
// when a node dies.
func TestUpgrade(t *testing.T) {
	if *old == "" {
		t.Skip("make upgrade")
	}
	now, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	before := buildOld(t, *old)
	ctx, cancel := context.WithTimeout(t.Context(), 5*patience)
	defer cancel()
	c, err := chaos.StartCluster(ctx, chaos.ClusterOptions{Program: before, Nodes: 3, Settings: []string{"queues.defaults.partitions=3"}})
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	load := chaos.StartLoad(context.WithoutCancel(ctx), chaos.LoadOptions{
		Dial: c.Dial, Nodes: 3, Queue: "upgrade", Partitions: 3, Publishers: 6, Consumers: 3, Rate: 600, Topics: true,
	})
	defer load.Close()
	s := &chaos.Run{Cluster: c, Load: load}
	whole := func() {
		t.Helper()
		limit, cancel := context.WithTimeout(ctx, patience)
		defer cancel()
		if err := s.End(limit); err != nil {
			describe(ctx, t, c)
			t.Fatal(err)
		}
		time.Sleep(time.Second) // under load, each time with other programs
	}
	whole()
	type step struct {
		node    int
		program string
	}
	steps := []step{{0, now}, {1, now}, {2, now}}
	if formatOf(t, *old) == datadir.Format {
		steps = append(steps, step{1, before}, step{1, now})
	}
	for _, step := range steps {
		n := c.Nodes[step.node]
		o := load.Outage("restart")
		if err := n.Stop(); err != nil {
			t.Fatal(err)
		}
		n.Program = step.program
		if err := n.Start(ctx); err != nil {
			t.Fatal(err)
		}
		<-o.Over()
		t.Logf("%s restarted with %s: the queue took no messages for %v", n.Name, step.program, o.Took())
		whole()
	}
	r := load.Drain(ctx)
	t.Logf("queue %+v", r.MessageCounts)
	for _, o := range r.Others {
		t.Logf("%s: %+v, %d came twice, %d out of order", o.Name, o.MessageCounts, o.Doubled, o.Reordered)
		// with the older program these may come twice, or late, while sessions move
		if strings.HasSuffix(o.Name, "QoS 2") && o.Lost == 0 && o.Forgotten == 0 {
			o.Doubled, o.Reordered, o.Unexplained = 0, 0, 0
		}
	}
	if err := s.Report(r).Err(); err != nil {
		t.Error(err)
	}
	// milliseconds; a node that dies is missed much sooner, unless the machine is busy
	const failover = 2000
	if worst := r.Worst("restart"); worst > failover {
		t.Errorf("the queue took no messages for %v ms", worst)
	}
}

// formatOf gives the format of the data folders of a commit.
func formatOf(t *testing.T, commit string) (format int) {
	t.Helper()
	source, err := exec.Command("git", "show", commit+":internal/datadir/datadir.go").Output()
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(source)) {
		if n, _ := fmt.Sscanf(line, "const Format = %d", &format); n == 1 {
			return format
		}
	}
	t.Fatal("commit", commit, "does not say its format")
	return 0
}

// describe tells how the nodes stand.
func describe(ctx context.Context, t *testing.T, c *chaos.Cluster) {
	for _, n := range c.Nodes {
		for _, what := range []string{"cluster", "cluster/moves", "queues/upgrade/partitions"} {
			var state json.RawMessage
			err := get(ctx, "http://"+n.Admin+"/api/v1/"+what, &state)
			t.Logf("%s says of %s: %s %v", n.Name, what, state, err)
		}
		text, _ := os.ReadFile(n.Log)
		t.Logf("%s: %s", n.Name, text[max(0, len(text)-6000):])
	}
}

// buildOld builds the program of a commit, and skips the test where there is none.
func buildOld(t *testing.T, commit string) string {
	t.Helper()
	root, err := exec.Command("git", "rev-parse", "--show-toplevel").Output()
	if err != nil {
		t.Skip("this is no clone of the repository:", err)
	}
	dir := filepath.Join(t.TempDir(), "old")
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	archive := exec.Command("git", "archive", commit)
	archive.Dir = strings.TrimSpace(string(root))
	unpack := exec.Command("tar", "-x", "-C", dir)
	r, w := io.Pipe()
	archive.Stdout, unpack.Stdin = w, r
	if err := unpack.Start(); err != nil {
		t.Fatal(err)
	}
	err = archive.Run()
	_ = w.Close()
	if err != nil {
		t.Skipf("there is no commit %s: the clone has no history", commit)
	}
	if err := unpack.Wait(); err != nil {
		t.Fatal(err)
	}
	program := filepath.Join(dir, "bin", "millrace")
	build := exec.Command("go", "build", "-o", program, "./cmd/millrace")
	build.Dir = dir
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("go build of %s: %v\n%s", commit, err, out)
	}
	return program
}
