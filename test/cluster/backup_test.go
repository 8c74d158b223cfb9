package cluster

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
)

// keptData is a sample of each kind of persistent data: a session with a message, a retained
// message, and the messages that a load published to a queue.
type keptData struct {
	c    *nodes
	load *load
}

func (no *nodes) keepData(messages int) *keptData {
	no.t.Helper()
	e := &keptData{c: no, load: startLoad(no, "orders", 3)}
	e.load.more(messages)
	e.load.end()
	ctx := within(no.t)
	reader := e.dial(ctx, no, 0, "reader")
	if err := reader.SubscribeTo(ctx, 1, "news"); err != nil {
		no.t.Fatal(err)
	}
	_ = reader.Close()
	writer := e.dial(ctx, no, 1, "writer")
	defer writer.Close()
	for _, m := range []*mqtt.Publish{{Topic: []byte("news"), Payload: []byte("for the reader"), QoS: 1}, {Topic: []byte("lamp"), Payload: []byte("on"), QoS: 1, Retain: true}} {
		if err := writer.Publish(ctx, m); err != nil {
			no.t.Fatal(err)
		}
	}
	return e
}

func (d *keptData) dial(ctx context.Context, c *nodes, node int, id string) *client.Client {
	c.t.Helper()
	for {
		o := client.Options{ClientID: id, KeepAlive: 5 * time.Second}
		o.Properties.SessionExpiry, o.Properties.Has = 3600, o.Properties.Has.With(mqtt.PropSessionExpiry)
		conn, err := c.connect(ctx, node, o)
		if err == nil {
			return conn
		}
		if ctx.Err() != nil {
			c.t.Fatal(err)
		}
	}
}

// found fails the test if any of the data is missing from the cluster.
func (d *keptData) found(c *nodes) {
	c.t.Helper()
	ctx := within(c.t)
	reader := d.dial(ctx, c, 0, "reader")
	defer reader.Close()
	if err := reader.SubscribeTo(ctx, 1, "lamp"); err != nil {
		c.t.Fatal(err)
	}
	got := map[string]bool{}
	for range 2 {
		m, err := reader.Receive(ctx)
		if err != nil {
			c.t.Fatal(err)
		}
		got[string(m.Topic)+" "+string(m.Payload)] = true
	}
	if !got["news for the reader"] || !got["lamp on"] {
		c.t.Errorf("the reader got %v", got)
	}
	d.load.c = c
	d.load.consume(ctx, "all")
}

// grown starts a single node on an existing data directory and adds two new nodes.
func grown(t *testing.T, dir string) *nodes {
	t.Helper()
	c := startFirst(t, dir)
	c.add(2)
	c.moved(0)
	return c
}

// startFirst starts the first node of a new cluster on an existing data directory.
func startFirst(t *testing.T, dir string) *nodes {
	t.Helper()
	a := freeAddresses(t, 2)
	c := &nodes{t: t, addrs: make([]string, 1), join: a[0], admin: a[1:], settings: []string{"queues.defaults.partitions=3"}}
	c.list = []*process.Node{process.New(t, dir, "cluster.address="+a[0], "node.name=n1", "admin.address="+a[1], "queues.defaults.partitions=3")}
	c.up(0)
	return c
}

// backup returns a backup of node i.
func (no *nodes) backup(i int, query string) (*bytes.Reader, error) {
	no.t.Helper()
	status, b, err := request(within(no.t), http.MethodPost, "http://"+no.admin[i]+"/api/v1/backup"+query, "")
	if status == 0 {
		no.t.Fatal(err)
	}
	if err == nil && status != http.StatusOK {
		err = fmt.Errorf("%d: %.1000s", status, b)
	}
	return bytes.NewReader(b), err
}

// A backup of one node contains the cluster's data, and can seed a new cluster after all nodes are
// lost.
func TestBackup(t *testing.T) {
	c := start(t, 3, "queues.defaults.partitions=3")
	e := c.keepData(200)
	b, err := c.backup(2, "")
	if err != nil {
		t.Fatal(err)
	}
	c.kill(c.all()...)
	dir := filepath.Join(t.TempDir(), "restored")
	if _, err := millrace.Restore(b, dir, nil); err != nil {
		t.Fatal(err)
	}
	again := grown(t, dir)
	again.kill(0) // the other nodes have all the data
	e.found(again)
}

// If no node has a replica of everything, the backups of several nodes together contain all data.
func TestPartialBackupsCombine(t *testing.T) {
	c := start(t, 2, "queues.defaults.partitions=4") // with two nodes, each log has one replica
	e := c.keepData(200)
	if _, err := c.backup(0, ""); err == nil || !strings.Contains(err.Error(), "stores only part of the cluster's data") {
		t.Fatalf("a backup of a node that has not got everything: %v", err)
	}
	parts := make([]io.Reader, len(c.list))
	for i := range parts {
		b, err := c.backup(i, "?partial=true")
		if err != nil {
			t.Fatal(err)
		}
		parts[i] = b
	}
	c.kill(c.all()...)
	dir := filepath.Join(t.TempDir(), "restored")
	if _, err := millrace.Restore(parts[0], dir, nil); !errors.Is(err, millrace.ErrIncomplete) {
		t.Fatalf("one part was restored: %v", err)
	}
	for _, p := range parts {
		_, _ = p.(io.Seeker).Seek(0, io.SeekStart) // cannot fail: the part is in memory
	}
	if _, err := millrace.Restore(parts[0], dir, nil, parts[1:]...); err != nil {
		t.Fatal(err)
	}
	alone := process.New(t, dir)
	alone.Start()
	e.found(&nodes{t: t, addrs: []string{alone.Addr}, list: []*process.Node{alone}})
}

// Two of three nodes are lost permanently. The third node's data becomes a new cluster, and can
// also be used by a standalone node.
func TestRecover(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, "queues.defaults.partitions=3")
	e := c.keepData(200)
	c.equal("orders")
	c.kill(0, 2)
	c.list[1].Stop() // records the peers' log positions, which must not apply to the new nodes
	dir := c.list[1].Dir
	if err := millrace.Recover(dir, false); err != nil {
		t.Fatal(err)
	}
	if rep, err := millrace.CheckData(dir); err != nil || len(rep.Problems) > 0 {
		t.Fatalf("%+v, %v", rep, err)
	}
	e.found(startCopy(t, dir))
	e.found(grown(t, dir))
}

// startCopy starts a node without a cluster on a copy of a data directory.
func startCopy(t *testing.T, dir string) *nodes {
	t.Helper()
	copied := filepath.Join(t.TempDir(), "copy")
	if err := os.CopyFS(copied, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	n := process.New(t, copied, "queues.defaults.partitions=3")
	n.Start()
	return &nodes{t: t, addrs: []string{n.Addr}, list: []*process.Node{n}}
}

// A node writes changes of a large password file to its own copy only every ten minutes.
func TestRecoverKeepsRecentUserChanges(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c, ctx := start(t, 3), within(t)
	const header = "username,password_hash\n"
	hash, batch := users.HashSecret([]byte("sesame")), bytes.NewBufferString(header)
	for i := 0; batch.Len() < 2*users.LargeFileSize; i++ {
		fmt.Fprintf(batch, "device-%d,%s\n", i, hash)
	}
	c.callAPI(ctx, 0, http.MethodPost, "/api/v1/user-import", batch.String())
	c.callAPI(ctx, 0, http.MethodDelete, "/api/v1/users/device-7", "")
	c.callAPI(ctx, 0, http.MethodPost, "/api/v1/user-import", fmt.Sprintf("%slatest,%s\n", header, hash))
	c.admits(ctx, 1, "latest", "sesame", true)
	c.kill(c.all()...)
	if err := millrace.Recover(c.list[1].Dir, false); err != nil {
		t.Fatal(err)
	}
	c = grown(t, c.list[1].Dir)
	for _, node := range c.all() {
		for user, want := range map[string]bool{"device-1": true, "device-7": false, "latest": true} {
			conn, err := c.login(ctx, node, user, "sesame")
			if err == nil {
				_ = conn.Close()
			}
			if (err == nil) != want {
				t.Errorf("node %d accepts %s: %t, want %t (%v)", node+1, user, err == nil, want, err)
			}
		}
	}
}

// Some partitions of a queue had their only replica on the lost nodes.
func TestRecoverIncompleteData(t *testing.T) {
	tier.SkipInGate(t, "restarts or moves real nodes for many seconds")
	c := start(t, 3, "queues.defaults.partitions=3", "queues.declared.solo.partitions=6", "queues.declared.solo.replication_factor=1")
	e := c.keepData(200)
	c.equal("orders")
	late := e.dial(within(t), c, 1, "late")
	if err := errors.Join(late.SubscribeTo(within(t), 1, "$share/late/$queue/solo"), late.Close()); err != nil {
		t.Fatal(err)
	}
	c.kill(c.all()...)
	dir := c.list[1].Dir
	if err := millrace.Recover(dir, false); !errors.Is(err, millrace.ErrIncomplete) {
		t.Fatalf("got %v, want ErrIncomplete", err)
	}
	if err := millrace.Recover(dir, true); err != nil {
		t.Fatal(err)
	}
	alone := startCopy(t, dir)
	c = grown(t, dir)
	e.found(c)
	for _, c := range []*nodes{c, alone} {
		l := startLoad(c, "solo", 12) // the lost partitions accept messages again
		l.more(200)
		l.end()
		l.consume(within(t), "all")
		l.consume(within(t), "late") // the group exists in the lost partitions too
	}
}
