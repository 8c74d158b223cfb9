package upkeep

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

	"github.com/millrace-mq/millrace/internal/datadir"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/process"
	"github.com/millrace-mq/millrace/test/wire"
)

var (
	floodTime  = flag.Duration("flood", 0, "how long each flood of TestHistoryStays... lasts at least")
	floodBound = flag.Int64("bound", 16, "its history.max_bytes, in MiB")
)

// logFiles gives the bytes of the files of a node's log.
func logFiles(dir string) (bytes int64) {
	list, _ := os.ReadDir(filepath.Join(dir, datadir.Log))
	for _, f := range list {
		if info, err := f.Info(); err == nil { // else it is gone
			bytes += info.Size()
		}
	}
	return bytes
}

// flood publishes a message that cannot be compressed at each interval, until the connection ends.
// Now and then one is retained, of which the log has to keep something among the history.
func flood(c net.Conn, client int, interval time.Duration, sent *atomic.Int64) {
	// CONNECT; an error of it ends the flood too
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

// boundedNode has a history of -bound, in which all that comes is wanted.
func boundedNode(t *testing.T, settings ...string) *process.Node {
	return process.New(t, "", append(settings, "history.enabled=true", fmt.Sprint("history.max_bytes=", *floodBound<<20),
		"history.max_rate=0", "admin.address=127.0.0.1:0")...)
}

// floodWithinBound sends 100,000 messages a second to nodes, until they have stored so many times
// the bound, and watches their files meanwhile.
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
	bound, began, most := *floodBound<<20, time.Now(), make([]int64, len(nodes))
	// A replica that is kept from running may learn late what the others have given up, so among
	// several nodes each moment is judged only in a long run, which is for a machine that has time.
	always := len(nodes) == 1 || *floodTime > 0
	before, _ := remembered(t, nodes...)
	stored, dropped := before, int64(0)
	for i := 0; (stored-before)*256 < int64(times*float64(bound)) || time.Since(began) < *floodTime; i++ {
		for n, node := range nodes {
			if most[n] = max(most[n], logFiles(node.Dir)); most[n] > bound && always {
				t.Fatalf("the log in %s has %d bytes after %d messages", node.Dir, most[n], stored-before)
			}
		}
		if time.Sleep(2 * time.Millisecond); i%100 == 0 {
			stored, dropped = remembered(t, nodes...)
		}
	}
	t.Logf("%d sent, %d stored in %v; %d dropped since the start", sent.Load(), stored-before, time.Since(began).Round(time.Second), dropped)
	for n, node := range nodes {
		for began := time.Now(); logFiles(node.Dir) > bound; time.Sleep(2 * time.Millisecond) {
			if time.Since(began) > 2*time.Minute {
				t.Fatalf("the log in %s stays at %d bytes", node.Dir, logFiles(node.Dir))
			}
		}
		status, _ := os.ReadFile(fmt.Sprintf("/proc/%d/status", node.PID())) // Linux has it
		t.Logf("files of %.1f MiB at most; %s", float64(most[n])/(1<<20), regexp.MustCompile(`VmHWM:.*`).Find(status))
	}
	if slices.Max(most) < bound/2 {
		t.Errorf("only %d bytes are used", most)
	}
}

// The files of the log are never more than history.max_bytes, while several times that is stored,
// also after a kill.
func TestHistoryStaysWithinItsBound(t *testing.T) {
	node := boundedNode(t)
	for range 2 {
		node.Start()
		floodWithinBound(t, 2, node)
		node.Kill()
	}
}

// So it is on each of three nodes, which store what the others take too: while one is dead, for
// which nothing is kept, and while it catches up.
func TestHistoryStaysWithinItsBoundOnThreeNodes(t *testing.T) {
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
	for _, node := range nodes { // then all have their copies, and one may die
		for !strings.Contains(node.Log(), "the node is ready") {
			time.Sleep(20 * time.Millisecond)
		}
	}
	nodes[0].Kill()
	floodWithinBound(t, 1, nodes[1:]...)
	nodes[0].Start()
	floodWithinBound(t, 1, nodes...)
	nodes[1].Kill() // nothing is stored now unless the first has caught up
	floodWithinBound(t, 0.25, nodes[0], nodes[2])
}

// remembered gives how many messages nodes have stored in the history, and how many dropped.
func remembered(t *testing.T, nodes ...*process.Node) (stored, dropped int64) {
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
	answer, err := http.Get("http://" + admin[len(admin)-1][1] + "/metrics") // the last start
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	text, _ := io.ReadAll(answer.Body) // what is missing fails below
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
