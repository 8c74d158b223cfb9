package cluster

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/process"
)

// addStandby starts a standby, and waits until it has a recovery point.
func (no *nodes) addStandby(t testing.TB, name string) (standby *process.Node, adminAddress string) {
	a := freeAddresses(t, 2)
	standby = process.New(t, "", "cluster.standby=true", "cluster.address="+a[0], "cluster.join="+no.join, "node.name="+name, "admin.address="+a[1])
	standby.Start()
	no.awaitStandby(t, time.Now())
	return standby, a[1]
}

// awaitStandby waits until the first standby has everything from before a time.
func (no *nodes) awaitStandby(t testing.TB, since time.Time) {
	eventually(t, func(ctx context.Context) error {
		asked := time.Now()
		lag, err := no.readStandbyLag(ctx)
		if err == nil && lag > asked.Sub(since) {
			return fmt.Errorf("the standby is %v behind", lag)
		}
		return err
	})
}

// readStandbyLag returns the age of the first standby's recovery point.
func (no *nodes) readStandbyLag(ctx context.Context) (time.Duration, error) {
	var s adminapi.Cluster
	if err := get(ctx, "http://"+no.admin[0]+"/api/v1/cluster", &s); err != nil {
		return 0, err
	} else if len(s.Standbys) == 0 || s.Standbys[0].Lag == nil {
		return 0, fmt.Errorf("no standby has a recovery point: %+v", s.Standbys)
	}
	return time.Duration(*s.Standbys[0].Lag * float64(time.Second)), nil
}

// runOffline runs a command that needs no node, and checks its exit status and output.
func runOffline(t *testing.T, succeeds bool, command, text string) string {
	t.Helper()
	program, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	out, err := exec.CommandContext(within(t), program, strings.Fields(command)...).CombinedOutput()
	if (err == nil) != succeeds || !strings.Contains(string(out), text) {
		t.Fatalf("%s: %v, want %q in:\n%s", command, err, text, out)
	}
	return string(out)
}

// publishUntilKilled publishes numbers with QoS 2 until the node is gone, and returns when each was
// acknowledged.
func (no *nodes) publishUntilKilled(t *testing.T, node int, topic string) (acknowledged []time.Time) {
	c, err := no.dial(within(t), node)
	for err == nil {
		if err = c.Publish(within(t), &mqtt.Publish{Topic: []byte(topic), QoS: 2, Payload: fmt.Append(nil, len(acknowledged))}); err == nil {
			acknowledged = append(acknowledged, time.Now())
		}
	}
	return acknowledged
}

// The steps of docs/high-availability/disaster-recovery.md, for a site that is lost under load.
func TestPromotedStandbyContinuesTheCluster(t *testing.T) {
	db := database.StartPostgres(t)
	db.Query("CREATE TABLE readings (n int)")
	c := start(t, 3, "connectors.db.url="+db.URL(), "connectors.db.out={from: readings, to: readings, columns: {n: payload}}",
		"queues.declared.strict.min_isr=2")
	filters := map[string]string{"$queue/orders": "$queue/orders", "jobs": "$share/workers/jobs", "news": "news"}
	consumerOf := func(topic string) string { return "consumer-" + strings.TrimPrefix(topic, "$queue/") }
	for topic, filter := range filters {
		consumer := c.joinPersistent(0, consumerOf(topic), 3600)
		consumer.Subscribe(filter, 1)
		consumer.Leave()
	}
	standby, _ := c.addStandby(t, "west")
	c.mustRun(t, 1, true, "client ban stolen")
	c.awaitOutput(t, 2, "status", "Standby west: ", " s behind")

	var acknowledged sync.Map
	var load sync.WaitGroup
	for i, topic := range []string{"$queue/orders", "jobs", "news", "readings"} {
		load.Go(func() { acknowledged.Store(topic, c.publishUntilKilled(t, i, topic)) })
	}
	c.awaitStandby(t, time.Now().Add(2*time.Second))
	c.kill(c.all()...)
	load.Wait()

	runOffline(t, false, "cluster promote --data "+standby.Dir, "in use")
	standby.Kill()
	runOffline(t, false, "serve --admin off --data "+standby.Dir, "millrace cluster promote")
	out := runOffline(t, true, "cluster promote --data "+standby.Dir, "acknowledged before")
	point, err := time.Parse(time.RFC3339, regexp.MustCompile(`before (\S+)`).FindStringSubmatch(out)[1])
	if err != nil {
		t.Fatal(err)
	}
	countPromised := func(topic string) (n int) {
		times, _ := acknowledged.Load(topic)
		for _, at := range times.([]time.Time) {
			if at.Before(point) {
				n++
			}
		}
		if n == 0 {
			t.Errorf("no message on %s was acknowledged before %v", topic, point)
		}
		return n
	}

	again := startFirst(t, standby.Dir)
	again.awaitOutput(t, 0, "status", "too_few_nodes", "min_isr")
	again.add(2)
	again.moved(0)
	again.mustRun(t, 2, true, "client bans", "stolen")
	again.mustRun(t, 2, true, "queue publish strict x")
	for topic := range filters {
		consumer := (&keptData{}).dial(within(t), again, 1, consumerOf(topic))
		for n, want := 0, countPromised(topic); n < want; n++ {
			if m, err := consumer.Receive(within(t)); err != nil || string(m.Payload) != fmt.Sprint(n) {
				t.Fatalf("message %d of %d on %s: %v, %v", n, want, topic, m, err)
			}
		}
		_ = consumer.Close()
	}
	runOffline(t, true, "pub readings 999999 -q 1 -b "+process.URL(again.addr(0)), "")
	eventually(t, func(context.Context) error {
		if db.Query("SELECT count(*) FROM readings WHERE n = 999999") != "1" {
			return errors.New("the new cluster has written no row")
		}
		return nil
	})
	want := countPromised("readings")
	if got := db.Query(fmt.Sprintf("SELECT count(*) - count(DISTINCT n), count(*) FILTER (WHERE n < %d) FROM readings", want)); got != fmt.Sprint("0|", want) {
		t.Errorf("duplicates|promised rows: %s, want 0|%d", got, want)
	}
	if out, _ := again.command(within(t), 0, "status"); strings.Contains(out, "connector_") {
		t.Errorf("a false alarm:\n%s", out)
	}
	c.list[0].Launch()
	again.mustRun(t, 0, true, "cluster rebalance --expect-nodes 3")
}

func TestStandbyReloadsItsAdminToken(t *testing.T) {
	c, a, file := start(t, 1), freeAddresses(t, 2), filepath.Join(t.TempDir(), "token")
	standby := process.New(t, "", "cluster.standby=true", "cluster.address="+a[0], "cluster.join="+c.join, "node.name=west", "admin.address="+a[1], "admin.token=${file:"+file+"}")
	own := &nodes{t: t, admin: a[1:]}
	for i, token := range []string{"the-first-token-of-the-standby", "the-second-token-of-the-standby"} {
		if err := os.WriteFile(file, []byte(token), 0o600); err != nil {
			t.Fatal(err)
		}
		if i == 0 {
			standby.Start()
		} else if p, err := os.FindProcess(standby.PID()); err != nil || p.Signal(syscall.SIGHUP) != nil {
			t.Fatal("cannot signal the standby")
		}
		eventually(t, func(context.Context) error {
			if strings.Count(standby.Log(), "reloaded the admin tokens") != i {
				return errors.New("the standby has not reloaded")
			}
			return nil
		})
		own.checkToken(within(t), 0, token, http.MethodGet, "/metrics", http.StatusOK)
	}
	own.checkToken(within(t), 0, "the-first-token-of-the-standby", http.MethodGet, "/metrics", http.StatusUnauthorized)
}

func TestBackupOfAStandby(t *testing.T) {
	c := start(t, 2, "queues.defaults.partitions=4") // no node has all data
	standby, address := c.addStandby(t, "west")
	e := c.keepData(200)
	file, dir := filepath.Join(t.TempDir(), "backup"), filepath.Join(t.TempDir(), "restored")
	runOffline(t, true, "backup -f "+file+" -a "+address, "")
	runOffline(t, false, "status -a "+address, "this node is a standby")

	c.mustRun(t, 0, true, "cluster remove west", "removed standby west")
	eventually(t, func(context.Context) error {
		if !strings.Contains(standby.Log(), "this standby was removed") {
			return errors.New("the standby still follows")
		}
		return nil
	})
	c.kill(c.all()...)
	runOffline(t, true, "restore "+file+" --data "+dir, "restored")
	e.found(startFirst(t, dir))
}
