package cluster

import (
	"context"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/millrace-mq/millrace/internal/cli/chaos"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/store/feature"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

var (
	old        = flag.String("old", "", "the `commit` or binary that TestUpgrade upgrades from node by node, or \".\" for the working tree")
	oldStopped = flag.String("old-stopped", "", "the `commit` or binary that TestUpgrade upgrades from with all nodes stopped")
)

// A cluster is upgraded from earlier versions to the working tree. Meanwhile, clients use a queue,
// durable sessions and retained messages. No acknowledged message is lost, the feature level rises,
// and the old default limits end.
//
// In the rolling upgrade, no interruption lasts longer than a failover. After each restart, every
// node creates and alters a queue.
func TestUpgrade(t *testing.T) {
	t.Run("stopped", func(t *testing.T) { testUpgrade(t, *oldStopped, false) })
	t.Run("rolling", func(t *testing.T) { testUpgrade(t, *old, true) })
	t.Run("groups separator", testSeparatorStep)
	t.Run("retained command", testRetainedCommand)
}

// Through a node that cannot list payloads, the command line fails instead of showing retained
// messages as empty.
func testRetainedCommand(t *testing.T) {
	before, admin := buildPrevious(t), wire.FreeAddress(t)
	node := process.New(t, "", "admin.address="+admin)
	node.Spawn = spawnProgram(before)
	node.Start()
	now, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	run := func(args ...string) ([]byte, error) {
		return exec.CommandContext(within(t), now, args...).CombinedOutput()
	}
	if out, err := run("pub", "--broker", process.URL(node.Addr), "--qos", "1", "--retain", "lights/hall", "dimmed"); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	out, err := run("retained", "--admin", admin)
	t.Logf("%v: %s", err, out)
	want := "dimmed"
	if err != nil {
		want = "payloads"
	}
	if !strings.Contains(string(out), want) {
		t.Errorf("the output lacks %q", want)
	}
}

// buildPrevious returns the binary that the flag -old names, and skips the test without that flag.
func buildPrevious(t *testing.T) string {
	t.Helper()
	if *old == "" {
		t.Skip("make test-long NAME=upgrade")
	}
	return buildOld(t, *old)
}

// spawnProgram returns a process.Node.Spawn that starts another binary than the working tree's.
func spawnProgram(program string) func(*exec.Cmd) error {
	return func(c *exec.Cmd) error {
		c.Path = program
		return c.Start()
	}
}

// The changelog's step for JWT groups works in a cluster, also with the setting's default value.
func testSeparatorStep(t *testing.T) {
	before, links := buildPrevious(t), []string{wire.FreeAddress(t), wire.FreeAddress(t), wire.FreeAddress(t)}
	var node *process.Node
	var starting errgroup.Group
	for i, link := range links {
		node = process.New(t, "", fmt.Sprint("node.name=n", i+1), "cluster.address="+link, "cluster.join="+strings.Join(links, ","),
			"access.jwt.secret="+strings.Repeat("s", 32), "access.jwt.audience=mqtt")
		node.Spawn = spawnProgram(before)
		starting.Go(node.TryStart)
	}
	if err := starting.Wait(); err != nil {
		t.Fatal(err)
	}
	node.Stop()
	node.Spawn = nil
	node.Set("access.jwt.groups_separator=unknown")
	node.Start()
}

func testUpgrade(t *testing.T, from string, isRolling bool) {
	if from == "" {
		t.Skip("make test-long NAME=upgrade")
	}
	before, tag, level := buildOld(t, from), "", feature.Supported()
	oldLevel := readSupportedLevel(t, before)
	if oldLevel == level { // there must be a level to rise to
		tag, level = "nextlevel", level+1
	}
	now := buildProgram(t, "../..", tag)
	ctx, cancel := context.WithTimeout(t.Context(), 5*testTimeout)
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
		limit, cancel := context.WithTimeout(ctx, testTimeout)
		defer cancel()
		if err := s.End(limit); err != nil {
			describe(ctx, t, c)
			t.Fatal(err)
		}
		time.Sleep(time.Second) // run each mix of versions under load
	}
	whole()
	stored := storeForAbsentReceivers(ctx, t, c)
	var created []string
	steps := [][]*chaos.Node{c.Nodes}
	if isRolling {
		steps = slices.Collect(slices.Chunk(c.Nodes, 1))
	}
	for i, nodes := range steps {
		if level := readFeatureLevel(ctx, t, nodes[0].Admin); level > oldLevel {
			t.Errorf("the feature level is %d before %s is upgraded", level, nodes[0].Name)
		}
		o := load.Outage("restart")
		replaceProgram(ctx, t, c, nodes, now)
		if <-o.Over(); isRolling {
			t.Logf("%s upgraded: the queue took no messages for %v", nodes[0].Name, o.Took())
		}
		whole()
		created = append(created, changeQueues(ctx, t, c, i)...)
	}
	checkQueues(ctx, t, c, created, level)
	r := load.Drain(ctx)
	t.Logf("queue %+v", r.MessageCounts)
	for _, o := range r.Others {
		t.Logf("%s: %+v, %d came twice, %d out of order", o.Name, o.MessageCounts, o.Duplicated, o.Reordered)
	}
	if err := s.Report(r).Err(); err != nil {
		t.Error(err)
	}
	// failover is in milliseconds. A failed node is detected much sooner unless the machine is
	// busy.
	const failover = 2000
	if worst := r.Worst("restart"); isRolling && worst > failover {
		t.Errorf("the queue took no messages for %v ms", worst)
	}
	t.Run("old messages", func(t *testing.T) { stored.checkOld(ctx, t) })
	t.Run("old limits", func(t *testing.T) { stored.checkGrowth(ctx, t) })
}

// replaceProgram stops the nodes, and then starts them with another binary.
func replaceProgram(ctx context.Context, t *testing.T, c *chaos.Cluster, nodes []*chaos.Node, program string) {
	t.Helper()
	for _, n := range nodes {
		if err := n.Stop(); err != nil {
			t.Fatal(err)
		}
		n.Program = program
	}
	if err := c.Revive(ctx); err != nil {
		describe(ctx, t, c)
		t.Fatal(err)
	}
}

// readSupportedLevel returns the highest feature level that a binary supports.
func readSupportedLevel(t *testing.T, program string) (level feature.Level) {
	t.Helper()
	out, err := exec.Command(program, "version").Output()
	if err == nil {
		_, number, _ := strings.Cut(string(out), "feature level ")
		_, err = fmt.Sscan(number, &level)
	}
	if err != nil {
		t.Fatalf("%s version: %v\n%s", program, err, out)
	}
	return level
}

// changeQueues creates a queue through each node and alters it through the next one. The third node
// then publishes the queue's name to it, and to the topic that it captures. It returns the names.
func changeQueues(ctx context.Context, t *testing.T, c *chaos.Cluster, step int) (names []string) {
	t.Helper()
	for i := range c.Nodes {
		name := fmt.Sprintf("mixed-%d-%d", step, i)
		url := func(offset int) string { return "http://" + c.Nodes[(i+offset)%len(c.Nodes)].Admin + "/api/v1/queues" }
		body := fmt.Sprintf(`{"name":%q,"settings":{"partition_key":"level:1","capture":[%[1]q]}}`, name)
		if status, answer, err := request(ctx, http.MethodPost, url(0), body); err != nil || status >= 300 {
			t.Fatalf("creating %s: %d %s %v", name, status, answer, err)
		}
		awaitQueue(ctx, t, url(1)+"/"+name, 0)
		if status, answer, err := request(ctx, http.MethodPatch, url(1)+"/"+name, `{"max_depth":300}`); err != nil || status >= 300 {
			t.Fatalf("altering %s: %d %s %v", name, status, answer, err)
		}
		awaitQueue(ctx, t, url(2)+"/"+name, 300)
		publisher, err := c.Dial(ctx, (i+2)%len(c.Nodes), client.Options{ClientID: name, CleanStart: true})
		if err != nil {
			t.Fatal(err)
		}
		for _, topic := range []string{"$queue/" + name, name} {
			if err := publisher.Publish(ctx, &mqtt.Publish{Topic: []byte(topic), Payload: []byte(name), QoS: 1}); err != nil {
				t.Fatalf("publishing to %s: %v", topic, err)
			}
		}
		publisher.Close()
		names = append(names, name)
	}
	return names
}

// awaitQueue waits until the queue at url exists and has at least the given max_depth.
func awaitQueue(ctx context.Context, t *testing.T, url string, maxDepth int) {
	t.Helper()
	for limit := time.Now().Add(testTimeout); ; time.Sleep(20 * time.Millisecond) {
		var queue struct {
			Settings *struct {
				MaxDepth int `json:"max_depth"`
			}
		}
		err := get(ctx, url, &queue)
		if err == nil && queue.Settings != nil && queue.Settings.MaxDepth >= maxDepth {
			return
		}
		if time.Now().After(limit) {
			t.Fatalf("%s: settings %+v, %v", url, queue.Settings, err)
		}
	}
}

// checkQueues checks that the feature level has risen, that all nodes have the altered queues of
// changeQueues, and that each queue delivers its own two messages.
func checkQueues(ctx context.Context, t *testing.T, c *chaos.Cluster, names []string, want feature.Level) {
	t.Helper()
	for _, n := range c.Nodes {
		for _, name := range names {
			awaitQueue(ctx, t, "http://"+n.Admin+"/api/v1/queues/"+name, 300)
		}
		if level := readFeatureLevel(ctx, t, n.Admin); level != want {
			t.Errorf("%s is at feature level %d", n.Name, level)
		}
	}
	for i, name := range names {
		consumer, err := c.Dial(ctx, i%len(c.Nodes), client.Options{ClientID: name, CleanStart: true})
		if err != nil {
			t.Fatal(err)
		}
		if err := consumer.SubscribeTo(ctx, 1, "$queue/"+name); err != nil {
			t.Fatal(err)
		}
		for range 2 {
			if m, err := consumer.Receive(ctx); err != nil || string(m.Payload) != name {
				t.Fatalf("queue %s delivered %+v, %v", name, m, err)
			}
		}
		consumer.Close()
	}
}

func readFeatureLevel(ctx context.Context, t *testing.T, address string) feature.Level {
	t.Helper()
	var status adminapi.Cluster
	if err := get(ctx, "http://"+address+"/api/v1/cluster", &status); err != nil {
		t.Fatal(err)
	}
	return feature.Level(status.FeatureLevel)
}

// describe logs the status of the nodes.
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

// buildOld builds the binary of a commit, or of the working tree if commit is ".". An absolute path
// names a binary that is already built. It skips the test if the commit is not available.
func buildOld(t *testing.T, commit string) string {
	t.Helper()
	if filepath.IsAbs(commit) {
		return commit
	}
	if commit == "." {
		return buildProgram(t, "../..", "")
	}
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
	return buildProgram(t, dir, "")
}

// buildProgram builds the binary from the sources in dir, with an optional build tag.
func buildProgram(t *testing.T, dir, tag string) string {
	t.Helper()
	program := filepath.Join(t.TempDir(), "millrace")
	build := exec.Command("go", "build", "-tags", "grpcnotrace,"+tag, "-o", program, "./cmd/millrace")
	build.Dir = dir
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("go build in %s: %v\n%s", dir, err, out)
	}
	return program
}
