package datadir

import (
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/store/datadir"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

var (
	floodTime  = flag.Duration("flood", 0, "minimum duration of each flood in the TestHistoryStays tests")
	floodBound = flag.Int64("bound", 16, "history.max_bytes for those tests, in MiB")
)

// logFiles returns the total size of a node's log files in bytes.
func logFiles(dir string) (bytes int64) {
	list, _ := os.ReadDir(filepath.Join(dir, datadir.Log))
	for _, f := range list {
		if info, err := f.Info(); err == nil { // the file may have been deleted
			bytes += info.Size()
		}
	}
	return bytes
}

// flood publishes an incompressible message at each interval until the connection closes. Some
// messages are retained, so the log has live data interleaved with the history.
func flood(c net.Conn, client int, interval time.Duration, sent *atomic.Int64) {
	// Send CONNECT. If this write fails, the next one fails too and ends the flood.
	_, _ = fmt.Fprint(c, "\x10\x0d\x00\x04MQTT\x04\x02\x00\x00\x00\x01", client)
	payload := make([]byte, 256)
	var b []byte
	for due := time.Now(); ; sent.Add(1000) {
		b = b[:0]
		for i := range 1000 {
			rand.Read(payload)
			b = mqtt.AppendPublish(b, mqtt.V311, mqtt.PublishHead{Expiry: -1}, fmt.Append(nil, "flood/", i), nil, payload)
		}
		b = mqtt.AppendPublish(b, mqtt.V311, mqtt.PublishHead{Retain: true, Expiry: -1}, []byte("state"), nil, []byte("on"))
		if _, err := c.Write(b); err != nil {
			return
		}
		due = due.Add(1000 * interval)
		time.Sleep(time.Until(due))
	}
}

// boundedNode returns a node that records all messages in a history whose size is set by the -bound
// flag.
func boundedNode(t *testing.T, settings ...string) *process.Node {
	return process.New(t, "", append(settings, "history.enabled=true", fmt.Sprint("history.max_bytes=", *floodBound<<20),
		"history.when_full=delete_oldest", "admin.address=127.0.0.1:0")...)
}

// floodWithinBound sends 100,000 messages per second until the nodes have stored the given multiple
// of the limit, and checks their file sizes meanwhile.
func floodWithinBound(t *testing.T, times float64, nodes ...*process.Node) {
	t.Helper()
	var sent atomic.Int64
	for i, node := range nodes {
		c, err := net.Dial("tcp", node.Addr)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		interval := time.Duration(len(nodes)) * 10 * time.Microsecond
		go flood(c, i, interval, &sent) // ends with the connection
	}
	bound, began, peak := *floodBound<<20, time.Now(), make([]int64, len(nodes))
	// A replica that is starved of CPU may learn late that the other replicas have trimmed the log.
	// In a cluster, the bound is therefore checked continuously only in a long run, which is meant
	// for an idle machine.
	always := len(nodes) == 1 || *floodTime > 0
	before, _ := historyCounts(t, nodes...)
	stored, dropped := before, int64(0)
	for i := 0; (stored-before)*256 < int64(times*float64(bound)) || time.Since(began) < *floodTime; i++ {
		for n, node := range nodes {
			if peak[n] = max(peak[n], logFiles(node.Dir)); peak[n] > bound && always {
				t.Fatalf("the log in %s has %d bytes after %d messages", node.Dir, peak[n], stored-before)
			}
		}
		if time.Sleep(2 * time.Millisecond); i%100 == 0 {
			stored, dropped = historyCounts(t, nodes...)
		}
	}
	t.Logf("%d sent, %d stored in %v; %d dropped since the start", sent.Load(), stored-before, time.Since(began).Round(time.Second), dropped)
	for n, node := range nodes {
		for began := time.Now(); logFiles(node.Dir) > bound; time.Sleep(2 * time.Millisecond) {
			if time.Since(began) > 2*time.Minute {
				t.Fatalf("the log in %s stays at %d bytes", node.Dir, logFiles(node.Dir))
			}
		}
		// Available only on Linux.
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", node.PID()))
		t.Logf("files of %.1f MiB at most; %s", float64(peak[n])/(1<<20), regexp.MustCompile(`VmHWM:.*`).Find(status))
	}
	if slices.Max(peak) < bound/2 {
		t.Errorf("only %d bytes are used", peak)
	}
}

// The log files never exceed history.max_bytes while several times that amount is stored, even
// after a kill.
func TestHistoryStaysWithinItsBound(t *testing.T) {
	tier.SkipInGate(t, "floods the history until it reaches its limit")
	node := boundedNode(t)
	for range 2 {
		node.Start()
		floodWithinBound(t, 2, node)
		node.Kill()
	}
}

// The limit holds on each of three nodes, which also store each other's messages. It holds while
// one node is dead, since no data is kept back for it, and while that node catches up.
func TestHistoryStaysWithinItsBoundOnThreeNodes(t *testing.T) {
	tier.SkipInGate(t, "floods the history until it reaches its limit")
	addresses := []string{wire.FreeAddress(t), wire.FreeAddress(t), wire.FreeAddress(t)}
	nodes, errs := make([]*process.Node, 3), make([]error, 3)
	var starting sync.WaitGroup
	for i, address := range addresses {
		nodes[i] = boundedNode(t, "cluster.join="+strings.Join(addresses, ","), "cluster.address="+address, fmt.Sprint("node.name=n", i+1))
		starting.Go(func() { errs[i] = nodes[i].TryStart() })
	}
	starting.Wait()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
	floodWithinBound(t, 1, nodes...)
	for _, node := range nodes { // wait for all replicas, so that one node can be killed
		for !strings.Contains(node.Log(), "the node is ready") {
			time.Sleep(20 * time.Millisecond)
		}
	}
	nodes[0].Kill()
	floodWithinBound(t, 1, nodes[1:]...)
	nodes[0].Start()
	floodWithinBound(t, 1, nodes...)
	nodes[1].Kill() // the quorum now needs the first node to have caught up
	floodWithinBound(t, 0.25, nodes[0], nodes[2])
}

// historyCounts returns how many messages the nodes have stored in the history and how many they
// dropped.
func historyCounts(t *testing.T, nodes ...*process.Node) (stored, dropped int64) {
	t.Helper()
	for _, node := range nodes {
		s, d := rememberedBy(t, node)
		stored, dropped = stored+s, dropped+d
	}
	return stored, dropped
}

func rememberedBy(t *testing.T, node *process.Node) (stored, dropped int64) {
	t.Helper()
	admin := regexp.MustCompile(`admin +http +(\S+)`).FindAllStringSubmatch(node.Log(), -1)
	// Address from the latest start.
	answer, err := http.Get("http://" + admin[len(admin)-1][1] + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	text, _ := io.ReadAll(answer.Body) // a short read fails the checks below
	count := func(result string) int64 {
		found := regexp.MustCompile(`history_messages_total.*"` + result + `".* (\S+)`).FindSubmatch(text)
		if found == nil {
			t.Fatalf("the metrics do not say how many are %s", result)
		}
		n, err := strconv.ParseFloat(string(found[1]), 64)
		if err != nil {
			t.Fatal(err)
		}
		return int64(n)
	}
	return count("stored"), count("dropped")
}
