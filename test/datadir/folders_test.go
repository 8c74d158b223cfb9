package datadir

import (
	"archive/tar"
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/protocol/session"
	"github.com/millrace-mq/millrace/internal/transport/client"
	"github.com/millrace-mq/millrace/mqtt"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

var (
	program = flag.String("program", "", "the `millrace` binary whose data directories TestMakeFolders packs")
	build   = flag.String("build", "", "the `name` of the archives, such as the version of -program")
)

// kinds lists the kinds of data directory that testdata has for each build, with the extra settings
// of their nodes.
var kinds = map[string][]string{"alone": nil, "cluster": {"cluster.address=127.0.0.1:0"}}

// lives is the number of times that a node ran on each directory. The first run stopped gracefully,
// so its state is in tables and snapshots. The second was killed, so its state is in the log.
const lives = 2

// orders is the number of messages published to a queue in each run, enough to trigger a snapshot.
// settled is how many of them a group consumed.
const orders, settled = 90, 5

// rules restricts the user anna, so that her messages record their publisher.
const rules = `rules: [{users: [anna, tina], allow: [all, history], topics: ["#", "$presence/#"]}, {users: [anna, tina], allow: all, queues: "*"}]`

// forever is the setting for data that must not expire in an archive.
const forever = 876000 * time.Hour

// visitor is a client that uses only standard MQTT, so it also works with older versions.
type visitor struct {
	*client.Client
	t *testing.T
	// received holds the QoS 0 and QoS 1 messages so far, if the broker may repeat them.
	received map[string]bool
}

// visitFunc connects a visitor to the broker under test.
type visitFunc func(id string, o client.Options) visitor

func visit(t *testing.T, address, id string, o client.Options) visitor {
	t.Helper()
	o.URL, o.ClientID, o.Username, o.Password, o.Buffer = process.URL(address), id, cmp.Or(o.Username, "anna"), []byte("secret"), 1000
	o.Properties.SessionExpiry, o.Properties.Has = session.Never, o.Properties.Has.With(mqtt.PropSessionExpiry)
	c, err := client.Dial(t.Context(), o)
	if err != nil {
		t.Fatal(id, err)
	}
	t.Cleanup(func() { c.Close() })
	return visitor{Client: c, t: t}
}

func (v visitor) publishMessage(topic, payload string, qos byte, retain bool) {
	v.t.Helper()
	m := &mqtt.Publish{Topic: []byte(topic), Payload: []byte(payload), QoS: qos, Retain: retain}
	m.Properties.ContentType, m.Properties.MessageExpiry = []byte("text"), session.Never
	m.Properties.Has = m.Properties.Has.With(mqtt.PropContentType).With(mqtt.PropMessageExpiry)
	if err := v.Publish(v.t.Context(), m); err != nil {
		v.t.Fatal(topic, err)
	}
}

// expectMessages checks that these messages arrive, in any order, each with a description of how it
// was delivered.
func (v visitor) expectMessages(what string, want ...string) {
	v.t.Helper()
	ctx, cancel := context.WithTimeout(v.t.Context(), testTimeout)
	defer cancel()
	var got []string
	for len(got) < len(want) {
		m, err := v.Receive(ctx)
		if err != nil {
			v.t.Errorf("%s: after %q: %v", what, got, err)
			return
		}
		text := fmt.Sprintf("%s %.9s %d %v %s %v", m.Topic, m.Payload, m.QoS, m.Retain, m.Properties.ContentType, m.Properties.SubscriptionIDs)
		if !v.received[text] {
			got = append(got, text)
		}
		if v.received != nil && m.QoS < 2 {
			v.received[text] = true
		}
	}
	slices.Sort(got)
	if slices.Sort(want); !slices.Equal(got, want) {
		v.t.Errorf("%s:\ngot  %q\nwant %q", what, got, want)
	}
}

// live makes a node store a sample of every kind of persistent data.
func live(t *testing.T, address string, life int) {
	name := func(s string) string { return fmt.Sprint(s, life) }
	testator := &mqtt.Will{Topic: []byte(name("will/")), Payload: []byte("gone"), QoS: 1}
	testator.Properties.WillDelay, testator.Properties.Has = session.Never, testator.Properties.Has.With(mqtt.PropWillDelay)
	visit(t, address, name("testator"), client.Options{Will: testator}).Close()

	sleeper := visit(t, address, name("sleeper"), client.Options{})
	s := &mqtt.Subscribe{Subscriptions: []mqtt.Subscription{{Filter: []byte(name("t/") + "/#"), QoS: 2, NoLocal: true, RetainAsPublished: true}}}
	s.Properties.SubscriptionIDs, s.Properties.Has = []uint32{7}, s.Properties.Has.With(mqtt.PropSubscriptionID)
	if err := sleeper.SubscribeAll(t.Context(), s); err != nil {
		t.Fatal(err)
	}
	sleeper.Close()
	elder := visit(t, address, name("elder"), client.Options{Version: mqtt.V311})
	worker := visit(t, address, name("worker"), client.Options{})
	for filter, v := range map[string]visitor{name("t/") + "/#": elder, "$share/worker/$queue/" + name("orders"): worker} {
		if err := v.SubscribeTo(t.Context(), 1, filter); err != nil {
			t.Fatal(err)
		}
	}
	elder.Close()

	p := visit(t, address, name("publisher"), client.Options{})
	p.publishMessage(name("t/")+"/one", "1", 1, false)
	p.publishMessage(name("t/")+"/two", "2", 2, true)
	// This large message is stored once and shared by both sessions.
	p.publishMessage(name("t/")+"/long", strings.Repeat("long ", 20_000), 1, false)
	p.publishMessage(name("r/")+"/cleared", "old", 1, true)
	p.publishMessage(name("r/")+"/cleared", "", 1, true)
	for i := range orders {
		p.publishMessage("$queue/"+name("orders"), fmt.Sprint(i, strings.Repeat(" ", 100_000)), 1, false)
	}
	for range settled {
		if _, err := worker.Receive(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	if err := worker.Disconnect(nil); err != nil {
		t.Fatal(err)
	}
}

// storeTenant makes a node store a session, a retained message and a queue of the user tina's
// tenant.
func storeTenant(t *testing.T, address string) {
	sleeper := visit(t, address, "sleeper0", client.Options{Username: "tina"})
	if err := sleeper.SubscribeTo(t.Context(), 1, "t/#"); err != nil {
		t.Fatal(err)
	}
	sleeper.Close()
	p := visit(t, address, "publisher0", client.Options{Username: "tina"})
	p.publishMessage("t/tenant", "4", 1, true)
	p.publishMessage("$queue/orders0", "5", 1, false)
}

// checkTenant checks the data of storeTenant, with its history and presence.
func checkTenant(t *testing.T, visit visitFunc) {
	for filter, want := range map[string][]string{
		"t/#":                {"t/tenant 4 1 true text []"},
		"$queue/orders0":     {"$queue/orders0 5 1 false text []"},
		"$presence/sleeper0": {`$presence/sleeper0 {"status" 1 true  []`},
		// The gap is the time before the node's first start.
		"$history/876000h/t/#": {`$history/gap {"filter" 0 false  []`, "$history/876000h/t/tenant 4 1 true text []"},
	} {
		reader := visit("reader", client.Options{Username: "tina", CleanStart: true})
		if err := reader.SubscribeTo(t.Context(), 1, filter); err != nil {
			t.Fatal(filter, err)
		}
		reader.expectMessages(filter, want...)
	}
	visit("sleeper0", client.Options{Username: "tina"}).expectMessages("a tenant's session", "t/tenant 4 1 false text []")
}

func checkBan(t *testing.T, address string) {
	var refused *client.ConnectRefusedError
	_, err := client.Dial(t.Context(), client.Options{URL: process.URL(address), ClientID: "outlaw", Username: "anna", Password: []byte("secret")})
	if !errors.As(err, &refused) || refused.Connack.Code != mqtt.Banned {
		t.Errorf("a banned client gets %v", err)
	}
}

// captureQueue declares a bounded queue that captures one topic in each run. Its log has
// batches that are exempt from its limits.
var captureQueue = []string{"queues.declared.captured.capture=t/+/one", "queues.declared.captured.max_bytes=1MiB"}

// checkCaptured checks that the queue of captureQueue has one message from each run.
func checkCaptured(t *testing.T, visit visitFunc) {
	consumer := visit("captured", client.Options{CleanStart: true})
	if err := consumer.SubscribeTo(t.Context(), 1, "$queue/captured/#"); err != nil {
		t.Fatal(err)
	}
	var want []string
	for life := range lives {
		want = append(want, fmt.Sprintf("$queue/captured/t/%d/one 1 1 false text []", life))
	}
	consumer.expectMessages("captured messages", want...)
}

// relive checks the data that the function live stored.
func relive(t *testing.T, visit visitFunc, life int) {
	name := func(s string) string { return fmt.Sprint(s, life) }
	fresh := visit("fresh", client.Options{CleanStart: true})
	if err := fresh.SubscribeTo(t.Context(), 2, "t/#", "r/#", "will/#"); err != nil {
		t.Fatal(err)
	}
	var retained []string
	for i := range lives {
		retained = append(retained, fmt.Sprintf("t/%d/two 2 2 true text []", i))
	}
	fresh.expectMessages("retained", retained...)
	// Ending the old session publishes its will.
	visit(name("testator"), client.Options{CleanStart: true})
	fresh.expectMessages("the will", name("will/")+" gone 1 false  []")
	fresh.Disconnect(nil)

	sleeper, elder := visit(name("sleeper"), client.Options{}), visit(name("elder"), client.Options{Version: mqtt.V311})
	sleeper.expectMessages("a session", name("t/")+"/one 1 1 false text [7]", name("t/")+"/two 2 2 true text [7]", name("t/")+"/long long long 1 false text [7]")
	elder.expectMessages("one of 3.1.1", name("t/")+"/one 1 1 false  []", name("t/")+"/two 2 1 false  []", name("t/")+"/long long long 1 false  []")
	sleeper.publishMessage(name("t/")+"/new", "3", 1, false)
	elder.expectMessages("a subscription", name("t/")+"/new 3 1 false  []")

	worker := visit(name("worker"), client.Options{})
	var left []string
	for i := settled; i < orders; i++ {
		left = append(left, fmt.Sprintf("$queue/%s %-9d 1 false text []", name("orders"), i))
	}
	worker.expectMessages("a queue", left...)
}

// A node can use all data in the directories and backups of every earlier version. If this test
// fails after a format change, that change needs code to read the old format. Never replace an
// archive.
func TestArchivedFolders(t *testing.T) {
	archives, err := filepath.Glob(filepath.Join("testdata", "*-*.tar.gz"))
	if err != nil || len(archives) < 2*len(kinds) {
		t.Fatal(archives, err)
	}
	for _, archive := range archives {
		name := strings.TrimSuffix(filepath.Base(archive), ".tar.gz")
		t.Run(name, func(t *testing.T) {
			dir := unpack(t, name)
			if strings.HasSuffix(name, threeNodesKind) {
				checkThreeNodes(t, dir, name)
				return
			}
			if strings.Contains(name, "-backup-") {
				dir = restoreFile(t, filepath.Join(dir, "backup"))
			}
			cfg := config(dir)
			cfg.Sys.Enabled, cfg.Presence.Enabled, cfg.History.MaxAge, cfg.Limits.MaxSessionExpiry = false, true, forever, forever
			if strings.HasSuffix(name, "-cluster") {
				cfg.Cluster.Address = "127.0.0.1:0"
			}
			cfg.Access.Rules = writeRules(t)
			node, _ := start(t, cfg)
			if cfg.Cluster.Address != "" {
				checkLevel(t, node.AdminAddr().String())
			}
			checkEverything(t, node.Addr("tcp").String(), false, hasWorkers(name))
			if hasLevel1(name) {
				checkLevel1(t, node.Addr("tcp").String(), node.AdminAddr().String(), strings.HasSuffix(name, "-alone") && !strings.Contains(name, "-backup-"))
			}
		})
	}
}

// checkEverything checks the data of an archive. After the start of a cluster, sessions and
// partitions move to their preferred nodes, which can repeat QoS 0 and QoS 1 messages.
func checkEverything(t *testing.T, address string, mayRepeat, hasWorkers bool) {
	dial := func(id string, o client.Options) visitor {
		v := visit(t, address, id, o)
		if mayRepeat {
			v.received = map[string]bool{}
		}
		return v
	}
	for life := range lives {
		relive(t, dial, life)
		if hasWorkers {
			checkWorkers(t, dial, life)
		}
	}
	checkCaptured(t, dial)
	checkTenant(t, dial)
	checkBan(t, address)
}

func restoreFile(t *testing.T, file string) (dir string) {
	t.Helper()
	f, err := os.Open(file)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	dir = filepath.Join(t.TempDir(), "restored")
	if _, err := millrace.Restore(f, dir, nil); err != nil {
		t.Fatal(err)
	}
	return dir
}

func writeRules(t *testing.T) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "rules.yaml")
	if err := os.WriteFile(file, []byte(rules), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}

// TestMakeFolders archives the data directories and backups of a build. Run it for each release:
//
//	go test ./test/datadir -run TestMakeFolders -program "$PWD/bin/millrace" -build VERSION
func TestMakeFolders(t *testing.T) {
	if *program == "" || *build == "" {
		t.Skip("it is for a build whose folders are to be kept: -program and -build")
	}
	for kind, settings := range kinds {
		admin, backup := wire.FreeAddress(t), t.TempDir()
		node := process.New(t, "", slices.Concat(settings, captureQueue, archiveSettings(t), []string{"admin.address=" + admin})...)
		node.Spawn = spawnProgram
		addUsers(t, node.Dir)
		for life := range lives {
			node.Start()
			changeSettings(t, admin, life)
			live(t, node.Addr, life)
			storeWorkers(t, node.Addr, life)
			if life == 0 {
				storeTenant(t, node.Addr)
				runProgram(t, "client", "ban", "outlaw", "--admin", admin)
				node.Stop()
			}
		}
		storeLevel1(t, node.Addr, admin)
		time.Sleep(time.Second) // there is no signal for when settlements reach the disk
		runProgram(t, "backup", "-f", filepath.Join(backup, "backup"), "--admin", admin)
		node.Kill()
		pack(t, node.Dir, filepath.Join("testdata", *build+"-"+kind+".tar.gz"))
		pack(t, backup, filepath.Join("testdata", *build+"-backup-"+kind+".tar.gz"))
	}
	archiveThreeNodes(t)
}

// archiveSettings returns the settings with which nothing in an archive expires.
func archiveSettings(t *testing.T) []string {
	return []string{
		"access.rules=" + writeRules(t), "sys.enabled=false", "presence.enabled=true", "presence.expiry=0",
		fmt.Sprint("history.max_age=", forever), fmt.Sprint("limits.max_session_expiry=", forever),
	}
}

func spawnProgram(c *exec.Cmd) error {
	c.Path = *program
	return c.Start()
}

func addUsers(t *testing.T, dir string) {
	runProgram(t, "user", "add", "--stdin", "--file", filepath.Join(dir, "users"), "anna")
	runProgram(t, "user", "add", "--stdin", "--file", filepath.Join(dir, "users"), "tina", "--tenant", "acme")
}

func runProgram(t *testing.T, args ...string) {
	t.Helper()
	c := exec.Command(*program, args...)
	c.Stdin = strings.NewReader("secret\n")
	if out, err := c.CombinedOutput(); err != nil {
		t.Fatalf("%v: %v: %s", args, err, out)
	}
}

func pack(t *testing.T, dir, archive string) {
	t.Helper()
	f, err := os.Create(archive)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewWriterLevel(f, gzip.BestCompression)
	if err != nil {
		t.Fatal(err)
	}
	w := tar.NewWriter(z)
	if err := w.AddFS(os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	if err := w.Close(); err != nil {
		t.Fatal(err)
	}
	if err := z.Close(); err != nil {
		t.Fatal(err)
	}
}

// unpack returns a copy of a data directory in testdata.
func unpack(t *testing.T, build string) (dir string) {
	t.Helper()
	dir = t.TempDir()
	f, err := os.Open(filepath.Join("testdata", build+".tar.gz"))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	z, err := gzip.NewReader(f)
	if err != nil {
		t.Fatal(err)
	}
	for r := tar.NewReader(z); ; {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return dir
		}
		if err != nil {
			t.Fatal(err)
		}
		name := filepath.Join(dir, h.Name)
		if h.Typeflag == tar.TypeDir {
			err = os.MkdirAll(name, 0o700)
		} else {
			var b []byte
			if b, err = io.ReadAll(r); err == nil {
				err = os.WriteFile(name, b, 0o600)
			}
		}
		if err != nil {
			t.Fatal(err)
		}
	}
}
