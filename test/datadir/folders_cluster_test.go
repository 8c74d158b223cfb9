package datadir

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// threeNodesKind names the archive of a cluster. It has a directory for each node.
const threeNodesKind = "-three-nodes"

// connectorBacklog lists the topics of the messages that the archive's connector has not sent.
var connectorBacklog = []string{"t/0/one", "t/1/one", "$tenants/acme/t/tenant"}

// threeNodes is a cluster with new addresses, and with a webhook connector.
type threeNodes struct {
	t     *testing.T
	nodes []*process.Node
	admin string // address on the first node
}

func newThreeNodes(t *testing.T, dir, webhook string, spawn func(*exec.Cmd) error) *threeNodes {
	c := &threeNodes{t: t, admin: wire.FreeAddress(t)}
	links := []string{wire.FreeAddress(t), wire.FreeAddress(t), wire.FreeAddress(t)}
	shared := slices.Concat(captureQueue, archiveSettings(t), []string{
		"cluster.join=" + strings.Join(links, ","),
		"connectors.hook.url=" + webhook,
		"limits.max_topic_levels=100", // archiveThreeNodes changes it, so the files become outdated
		"connectors.hook.out=[t/+/one, $tenants/+/t/tenant]",
	})
	for i, link := range links {
		name := fmt.Sprint("n", i+1)
		node := process.New(t, filepath.Join(dir, name), slices.Concat(shared, []string{"node.name=" + name, "cluster.address=" + link})...)
		node.Spawn = spawn
		c.nodes = append(c.nodes, node)
	}
	c.nodes[0].Set("admin.address=" + c.admin)
	return c
}

// start starts the nodes together, because each waits for a majority.
func (c *threeNodes) start() {
	var starting sync.WaitGroup
	for _, node := range c.nodes {
		starting.Go(func() {
			if err := node.TryStart(); err != nil {
				c.t.Error(err)
			}
		})
	}
	starting.Wait()
	if c.t.Failed() {
		c.t.FailNow()
	}
}

// archiveThreeNodes is the part of TestMakeFolders for a cluster whose webhook is unreachable.
func archiveThreeNodes(t *testing.T) {
	dir, backup := t.TempDir(), t.TempDir()
	c := newThreeNodes(t, dir, "http://"+wire.FreeAddress(t), spawnProgram)
	c.start()
	runProgram(t, "cluster", "rebalance", "--admin", c.admin)
	runProgram(t, "user", "add", "--stdin", "--admin", c.admin, "anna")
	runProgram(t, "user", "add", "--stdin", "--admin", c.admin, "tina", "--tenant", "acme")
	runProgram(t, "config", "set", "--confirm-risks", "limits.max_topic_levels=101", "--admin", c.admin)
	changeSettings(t, c.admin, 0)
	live(t, c.nodes[1].Addr, 0)
	storeWorkers(t, c.nodes[0].Addr, 0)
	storeTenant(t, c.nodes[2].Addr)
	runProgram(t, "client", "ban", "outlaw", "--admin", c.admin)
	time.Sleep(2 * time.Second) // the last node to stop has no majority for its history
	for _, node := range c.nodes {
		node.Stop()
	}
	c.start()
	changeSettings(t, c.admin, 1)
	live(t, c.nodes[2].Addr, 1)
	storeWorkers(t, c.nodes[1].Addr, 1)
	storeLevel1(t, c.nodes[1].Addr, c.admin)
	time.Sleep(2 * time.Second) // until settlements and history are on disk
	runProgram(t, "backup", "-f", filepath.Join(backup, "backup"), "--admin", c.admin)
	for _, node := range c.nodes {
		node.Kill()
	}
	pack(t, dir, filepath.Join("testdata", *build+threeNodesKind+".tar.gz"))
	pack(t, backup, filepath.Join("testdata", *build+"-backup"+threeNodesKind+"-cluster.tar.gz"))
}

// checkThreeNodes checks the data of archiveThreeNodes.
func checkThreeNodes(t *testing.T, dir, archive string) {
	received := make(chan string, 100)
	webhook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		received <- r.Header.Get("Mqtt-Topic")
	}))
	t.Cleanup(webhook.Close)
	c := newThreeNodes(t, dir, webhook.URL, nil)
	c.start()
	if hasWorkers(archive) {
		checkSettings(t, c.admin)
	}
	checkEverything(t, c.nodes[0].Addr, true, hasWorkers(archive))
	if hasLevel1(archive) {
		checkLevel1(t, c.nodes[0].Addr, c.admin, false)
	}
	binary, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	if out, err := exec.Command(binary, "config", "set", "--confirm-risks", "connectors.hook.url="+webhook.URL, "--admin", c.admin).CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	for missing := slices.Clone(connectorBacklog); len(missing) > 0; {
		select {
		case topic := <-received:
			missing = slices.DeleteFunc(missing, func(name string) bool { return name == topic })
		case <-time.After(testTimeout):
			t.Fatalf("the connector did not send %q", missing)
		}
	}
}
