package cluster

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace"
	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/testcert"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// mustRun runs a command through a node, and checks its result and its output.
func (no *nodes) mustRun(t *testing.T, node int, succeeds bool, command string, texts ...string) {
	t.Helper()
	out, ok := no.command(within(t), node, strings.Fields(command)...)
	if ok != succeeds || slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(out, text) }) {
		t.Fatalf("millrace %s: success = %v, want %v and the texts %q in:\n%s", command, ok, succeeds, texts, out)
	}
}

func (no *nodes) publishNumbered(t *testing.T, node int, topic string, n int) {
	c := wire.Dial(t, wire.TCP, no.addr(node), wire.V5, "publisher")
	defer c.Close()
	c.Join(wire.Connect{ClientID: "publisher", Clean: true})
	for i := range n {
		c.Publish(wire.Publish{Topic: topic, Payload: fmt.Sprint(i), QoS: 1})
	}
}

func TestClusterSettings(t *testing.T) {
	const orders = "queues.declared.orders."
	no := start(t, 3, "limits.max_queued_messages=5", orders+"partitions=1", orders+"capture=orders/#", orders+"max_depth=10", orders+"overflow=drop_oldest")
	persistent := wire.Connect{ClientID: "device", Props: []wire.Prop{wire.Num(wire.SessionExpiry, 3600)}}

	t.Run("a raised limit applies to an existing session", func(t *testing.T) {
		device := wire.Dial(t, wire.TCP, no.addr(1), wire.V5, "device")
		device.Join(persistent)
		device.Subscribe("commands", 1)
		device.Leave()
		no.mustRun(t, 0, true, "config set limits.max_queued_messages=100 "+orders+"max_depth=200", "applied version 2")
		no.publishNumbered(t, 2, "commands", 50)
		device = wire.Dial(t, wire.TCP, no.addr(1), wire.V5, "device")
		device.Join(persistent)
		for i := range 50 {
			device.Deliver("commands", fmt.Sprint(i))
		}
	})
	t.Run("a start with an old file changes nothing", func(t *testing.T) {
		no.publishNumbered(t, 0, "orders/new", 50)
		no.kill(2)
		no.up(2)
		no.awaitOutput(t, 2, "queue list -o json", `"messages":50`)
		no.mustRun(t, 2, true, "reload")
		no.mustRun(t, 2, true, "config export", "Version 2", "max_depth: 200")
	})
	t.Run("a loss needs a confirmation", func(t *testing.T) {
		no.mustRun(t, 1, false, "config rollback", "drops 40 messages of orders", "--yes")
		no.mustRun(t, 1, false, "queue set orders --max-depth 20", "drops 30 messages of orders", "--yes")
		no.mustRun(t, 1, true, "config export", "Version 2")
	})
	t.Run("a failed change changes nothing", func(t *testing.T) {
		no.mustRun(t, 1, false, "config set --yes "+orders+"max_depth=1 "+orders+"partitions=2", "partitions")
		no.mustRun(t, 1, false, "config set --if-version 1 limits.max_queued_messages=7", "came first")
		no.mustRun(t, 1, false, "config set access.jwt.secret=${env:HOME}", "node.allowed_variables")
		no.mustRun(t, 0, true, "config export", "Version 2")
		no.mustRun(t, 0, true, "queue list -o json", `"messages":50`)
	})
	t.Run("an unapplied file raises an alarm", func(t *testing.T) {
		no.kill(2)
		no.list[2].Set("limits.max_queued_messages=77")
		no.list[2].Set(orders + "max_depth=200")
		no.up(2)
		no.awaitOutput(t, 0, "status", "config_unapplied", "limits.max_queued_messages")
		no.mustRun(t, 2, true, "config apply --confirm-risks", "100 -> 77", "applied version 3")
		no.awaitOutput(t, 0, "status", "no alarms")
	})
}

// settingExamples has a value for each setting whose description does not lead to one, by the end
// of its key. DIR stands for a directory with the files.
var settingExamples = map[string]string{
	"access.users": "users", "access.rules": "rules.yaml", ".crl": "DIR/crl", ".ca": "DIR/cert", ".cert": "DIR/cert2", ".key": "DIR/key2", ".keys": "DIR/cert", "_file": "DIR/secret",
	".secret": "${file:DIR/secret}", "http.url": "${file:DIR/url}", ".password": "${file:DIR/secret}", "_url": "https://127.0.0.1:1/c", ".fields": "u=${username}",
	".headers": "X-A: b", ".header_files": "X-B: DIR/secret", "postgresql.url": "${file:DIR/database}", "_query": "SELECT ${username}",
	"access.order": "users,http,postgresql,jwt,certificate", "authorization.order": "http,postgresql,rules", ".client_id_pattern": "a*", ".listeners": "mqtt",
	".partition_key": "level:1", ".group_prefetch": "g=2", ".max_qos": "1", ".replication_factor": "3", ".min_isr": "1", ".format": "ndjson",
	".sasl_mechanism": "plain", "connectors.*.url": "mqtts://127.0.0.1:2", ".in": "b/# -> c/#", ".live_only": "a/#", ".retained_expiry": "a/#=1h",
}

// otherValue returns a value that differs from the default of a setting.
func otherValue(d config.Description) string {
	for suffix, value := range settingExamples {
		if strings.HasSuffix(d.Key, suffix) {
			return value
		}
	}
	number, _ := strconv.Atoi(d.Default) // 0 for other kinds
	switch {
	case len(d.Choices) > 0:
		return d.Choices[slices.IndexFunc(d.Choices, func(choice string) bool { return choice != d.Default })]
	case d.Kind == "true|false":
		return fmt.Sprint(d.Default != "true")
	case d.Kind == "number":
		return fmt.Sprint(cmp.Or(number+number/2, 100) + 1)
	}
	return cmp.Or(map[string]string{"size": "2MiB", "duration": "3s"}[d.Kind], "other")
}

// Each cluster setting that needs no restart is in effect on another node when the request returns.
// The gate samples every tenth setting.
func TestEverySettingReachesASecondNode(t *testing.T) {
	dir, ca := t.TempDir(), testcert.NewCA("test")
	err := errors.Join(
		testcert.WriteFiles(ca, dir+"/cert", dir+"/key"), testcert.WriteFiles(ca, dir+"/cert2", dir+"/key2"),
		os.WriteFile(dir+"/crl", testcert.RevocationList(ca), 0o600), os.WriteFile(dir+"/secret", []byte("whsec_"+strings.Repeat("A", 40)), 0o600),
		os.WriteFile(dir+"/url", []byte("https://127.0.0.1:1/b"), 0o600), os.WriteFile(dir+"/database", []byte("postgres://b@127.0.0.1:1/b"), 0o600))
	if err != nil {
		t.Fatal(err)
	}
	no := start(t, 3, "node.allowed_files="+dir+"/*")
	// Many settings are valid only together with others.
	base := map[string]string{
		"access.jwt.secret": strings.Repeat("t", 40), "access.jwt.audience": "mqtt", "access.http.url": "https://127.0.0.1:1/a", "access.authorization.http.url": "https://127.0.0.1:1/a",
		"access.postgresql.url": "postgres://a@127.0.0.1:1/a", "access.postgresql.user_query": "SELECT 1", "quotas.q.users": "a", "quotas.t.tenants": "a", "quotas.u": "{}", "queues.declared.q": "{}",
		"connectors.bridge.tls.cert": dir + "/cert", "connectors.bridge.tls.key": dir + "/key",
	}
	connectors := map[string]string{"bridge": "mqtts://127.0.0.1:1", "hook": "https://127.0.0.1:1", "kafka": "kafka://127.0.0.1:1"}
	for name, url := range connectors {
		base["connectors."+name+".url"], base["connectors."+name+".out"], base["connectors."+name+".username"] = url, "a/#", "a"
	}
	connectors["table"], base["connectors.table.url"] = "", "postgres://a@127.0.0.1:1/a"
	base["connectors.kafka.out"], base["connectors.table.out"] = "a/# -> readings", "a/# -> readings"
	var tried []string // a later change omits these on purpose
	// apply replaces the settings with the base and at most one other, and returns the values on
	// n2.
	apply := func(more map[string]string) (values map[string]string, err error) {
		change := adminapi.ConfigChange{Settings: map[string]any{}, Set: maps.Clone(base), Confirm: true}
		maps.Copy(change.Set, more)
		tried = slices.AppendSeq(tried, maps.Keys(more))
		change.RunWithout = slices.DeleteFunc(slices.Clone(tried), func(key string) bool { return change.Set[key] != "" })
		if more["access.jwt.keys"] != "" {
			delete(change.Set, "access.jwt.secret")
		} else if more["access.users"] != "" {
			change.Users = new("")
		} else if more["access.rules"] != "" {
			change.Rules = new("rules: []")
		}
		body, _ := json.Marshal(change) // cannot fail
		status, answer, err := request(within(t), http.MethodPost, "http://"+no.admin[0]+"/api/v1/config", string(body))
		if err != nil || status != http.StatusOK || bytes.Contains(answer, []byte(`"error"`)) || bytes.Contains(answer, []byte("restart_required")) {
			return nil, fmt.Errorf("%s: %w", answer, err)
		}
		var settings adminapi.Settings
		values, err = map[string]string{}, get(within(t), "http://"+no.admin[1]+"/api/v1/config", &settings)
		for _, s := range settings.Items {
			values[s.Key] = s.Values["n2"]
			if s.Differs && s.Scope == "cluster" {
				t.Errorf("the nodes differ in %s", s.Key)
			}
		}
		return values, err
	}
	before, err := apply(nil)
	if err != nil {
		t.Fatal(err)
	}
	for i, d := range config.Describe() {
		isFixed := strings.HasSuffix(d.Key, ".partitions")
		isSampled := i%tier.Choose(10, 1) == 0
		if d.Scope != "cluster" || d.Restart || isFixed || !isSampled {
			continue
		}
		names, errs := []string{"q"}, []error{}
		if strings.HasPrefix(d.Key, "connectors.") {
			names = slices.Sorted(maps.Keys(connectors))
		} else if strings.HasPrefix(d.Key, "quotas.") {
			names = []string{"q", "t", "u"}
		}
		if !slices.ContainsFunc(names, func(name string) bool {
			key := strings.Replace(d.Key, "*", name, 1)
			after, err := apply(map[string]string{key: strings.ReplaceAll(otherValue(d), "DIR", dir)})
			errs = append(errs, err)
			return err == nil && after[key] != before[key]
		}) {
			t.Errorf("%s has not changed: %v", d.Key, errs)
		}
	}
}

// A changed limit applies to a session from before the change, on whichever node it is.
func TestSessionLimitsReachExistingSessions(t *testing.T) {
	no := start(t, 3, "limits.max_queued_messages=5", "limits.max_queued_bytes=1KiB", "limits.max_subscriptions=1", "limits.max_subscription_bytes=1KiB")
	join := func(i int) *wire.Conn {
		c := wire.Dial(t, wire.TCP, no.addr(i%3), wire.V5, fmt.Sprint("device", i))
		c.Join(wire.Connect{ClientID: fmt.Sprint("device", i), Props: []wire.Prop{wire.Num(wire.SessionExpiry, 3600)}})
		return c
	}
	var connected []*wire.Conn
	for i := range 12 {
		c := join(i)
		if c.Subscribe(fmt.Sprint("commands/", i/6), 1); i < 6 {
			c.Leave()
		} else {
			connected = append(connected, c)
		}
	}
	no.mustRun(t, 0, true, "config set --confirm-risks limits.max_queued_messages=100 limits.max_queued_bytes=1MiB limits.queue_overflow=drop_newest "+
		"limits.max_subscriptions=2 limits.max_subscription_bytes=1MiB")
	for _, c := range connected {
		c.Subscribe(strings.Repeat("x", 2000), 1)
	}
	no.publishNumbered(t, 2, "commands/0", 110)
	for i := range 6 {
		c := join(i)
		for n := range 100 {
			c.Deliver("commands/0", fmt.Sprint(n))
		}
		c.Quiet()
	}
}

// A connector belongs to the cluster, so no node can lack it or one of its routes.
func TestConnectorsChangeInOneStep(t *testing.T) {
	no := start(t, 3)
	reader := wire.Dial(t, wire.TCP, no.addr(0), wire.V5, "reader")
	reader.Join(wire.Connect{ClientID: "reader", Props: []wire.Prop{wire.Num(wire.SessionExpiry, 3600)}})
	reader.Subscribe("copy/#", 1)
	set := func(node int, args ...string) {
		t.Helper()
		if out, ok := no.command(within(t), node, append([]string{"config", "set", "--confirm-risks"}, args...)...); !ok {
			t.Fatal(out)
		}
	}
	expect := func(topics ...string) {
		t.Helper()
		for node := range 3 {
			for _, topic := range topics {
				no.publishNumbered(t, node, topic, 1)
				reader.Deliver("copy/"+topic, "0")
			}
		}
	}
	set(0, "connectors.copy.url=local://", "connectors.copy.out=a -> copy/a")
	expect("a")
	set(1, "connectors.copy.out=a -> copy/a,b -> copy/b")
	expect("a", "b")
	no.mustRun(t, 2, false, "queue delete connector.copy --yes", "remove the connector")

	// The queue of a connector that is rolled back keeps its messages, and captures no more.
	set(2, "connectors.copy.paused=true")
	no.publishNumbered(t, 0, "a", 3)
	no.mustRun(t, 0, true, "config rollback --confirm-risks 1")
	no.publishNumbered(t, 1, "a", 3)
	no.awaitOutput(t, 2, "queue show connector.copy -o json", `"messages":3`)
}

// Limits that delete data, or that nodes must share, come only from the applied version.
func TestFileOfOneNodeHasNoEffect(t *testing.T) {
	const orders = "queues.declared.orders."
	no := start(t, 3, "history.enabled=true", orders+"partitions=1", orders+"capture=orders/#", "queues.defaults.replication_factor=3")
	no.publishNumbered(t, 0, "orders/new", 5)
	no.mustRun(t, 1, true, "queue delete orders --yes") // a declared queue returns empty
	no.mustRun(t, 1, false, "queue create orders --partitions 2", "exists")
	no.publishNumbered(t, 0, "orders/new", 3)
	no.kill(2)
	for _, setting := range []string{"history.enabled=false", "history.max_age=1m", "limits.max_retained_messages=1", orders + "partitions=4", orders + "max_age=1s"} {
		no.list[2].Set(setting)
	}
	no.up(2)
	writer := no.joinClean(2, "writer")
	for _, topic := range []string{"state/a", "state/b"} {
		writer.Publish(wire.Publish{Topic: topic, Payload: "kept", QoS: 1, Retain: true})
	}
	no.awaitOutput(t, 2, "retained state/#", "state/a", "state/b")
	no.awaitOutput(t, 2, "queue list -o json", `"messages":3`)
	no.mustRun(t, 2, false, "config apply --yes", "2 messages are already retained")

	// A removed declaration stops capturing, and keeps its messages.
	no.mustRun(t, 0, true, "config unset --confirm-risks queues.declared.orders")
	no.publishNumbered(t, 1, "orders/new", 2)
	no.mustRun(t, 2, true, "queue list -o json", `"messages":3`)
}

func TestUserCommandNeverFallsBackToAFile(t *testing.T) {
	program, err := process.Binary()
	if err != nil {
		t.Fatal(err)
	}
	c := exec.Command(program, "user", "add", "--generate", "sensor")
	c.Dir, c.Env = t.TempDir(), append(os.Environ(), "MILLRACE_ADMIN_URL=http://"+wire.FreeAddress(t))
	out, err := c.CombinedOutput()
	if files, _ := os.ReadDir(c.Dir); err == nil || len(files) > 0 {
		t.Errorf("the command returns %v, and has written %v:\n%s", err, files, out)
	}
}

func TestLostPasswordFileDoesNotOpenTheNode(t *testing.T) {
	n := process.New(t, "")
	file := filepath.Join(n.Dir, "users")
	if err := os.WriteFile(file, fmt.Appendf(nil, "anna:%s\n", users.HashSecret([]byte("sesame"))), 0o600); err != nil {
		t.Fatal(err)
	}
	n.Start()
	n.Stop()
	if err := os.Remove(file); err != nil {
		t.Fatal(err)
	}
	if err := n.TryStart(); err == nil || !strings.Contains(err.Error(), `the data directory has no file named "users"`) {
		t.Errorf("the start returns %v", err)
	}
	moved := filepath.Join(t.TempDir(), "moved")
	if err := os.Rename(n.Dir, moved); err != nil {
		t.Fatal(err)
	}
	if err := process.New(t, moved).TryStart(); err == nil || !strings.Contains(err.Error(), `the data directory has no file named "users"`) {
		t.Errorf("after a move, the start returns %v", err)
	}
}

func TestRestoredClusterKeepsItsSettings(t *testing.T) {
	file := []string{"queues.declared.orders.capture=orders/#", "queues.declared.orders.max_depth=2", "queues.declared.orders.overflow=drop_oldest"}
	no := start(t, 1, file...)
	no.mustRun(t, 0, true, "config set queues.declared.orders.max_depth=100")
	no.publishNumbered(t, 0, "orders/new", 5)
	backup, err := no.backup(0, "")
	dir := filepath.Join(t.TempDir(), "restored")
	if err == nil {
		_, err = millrace.Restore(backup, dir, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	no.kill(0)
	no.list[0] = process.New(t, dir, append(file, "cluster.address="+wire.FreeAddress(t), "admin.address="+no.admin[0])...)
	no.up(0)
	no.mustRun(t, 0, true, "config export", "max_depth: 100")
	no.mustRun(t, 0, true, "queue list -o json", `"messages":5`)
}

func TestSpareNodeRunsNoConnectors(t *testing.T) {
	no := standalone(t)
	no.mustRun(t, 0, true, "config set connectors.hook.url=http://"+wire.FreeAddress(t)+" connectors.hook.out=a")
	no.mustRun(t, 0, true, "connector list -o json", "hook")
	no.kill(0)
	no.list[0].Set("node.run_connectors=false")
	no.up(0)
	if out, ok := no.command(within(t), 0, "connector", "list", "-o", "json"); !ok || strings.Contains(out, "hook") {
		t.Errorf("millrace connector list: success = %v, with the output %s", ok, out)
	}
}

func standalone(t *testing.T, settings ...string) *nodes {
	no := &nodes{t: t, addrs: make([]string, 1), admin: []string{wire.FreeAddress(t)}}
	no.list = []*process.Node{process.New(t, "", append(settings, "admin.address="+no.admin[0])...)}
	no.up(0)
	return no
}

func TestLowerGroupExpiryNeedsConfirmation(t *testing.T) {
	no := standalone(t, "queues.declared.jobs.partitions=1")
	worker := no.joinClean(0, "worker")
	worker.Subscribe("$share/workers/$queue/jobs", 1)
	worker.Leave()
	no.publishNumbered(t, 0, "$queue/jobs", 3)
	no.mustRun(t, 0, false, "config set queues.defaults.group_expiry=1s", "drops up to 3 messages of jobs")
}

func TestLongerExpiryReachesOfflineSessions(t *testing.T) {
	t.Parallel()
	no := standalone(t)
	no.mustRun(t, 0, true, "config set --confirm-risks limits.max_session_expiry=7s")
	join := func() *wire.Conn {
		c := wire.Dial(t, wire.TCP, no.addr(0), wire.V311, "device")
		c.Join(wire.Connect{ClientID: "device"})
		return c
	}
	device := join()
	device.Subscribe("commands", 1)
	no.mustRun(t, 0, true, "config set limits.max_session_expiry=8s") // while it is connected
	device.Leave()
	no.mustRun(t, 0, true, "config set limits.max_session_expiry=1h")
	no.publishNumbered(t, 0, "commands", 1)
	time.Sleep(8500 * time.Millisecond)
	no.kill(0) // the stored session has the earlier deadline
	no.up(0)
	join().Deliver("commands", "0")
}

func TestErrorsShowReferencesInPlaceOfSecrets(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(file, []byte("open-sesame"), 0o600); err != nil {
		t.Fatal(err)
	}
	no := standalone(t, "node.allowed_files="+file)
	out, ok := no.command(within(t), 0, "config", "set", "connectors.x.url=${file:"+file+"}", "connectors.x.out=a")
	if ok || strings.Contains(out, "open-sesame") || !strings.Contains(out, "connectors.x.url") {
		t.Errorf("success = %v, with the output %s", ok, out)
	}
}

// One of the nodes leads the catalog when it freezes.
func TestSettingsChangeWhileTheLeaderFreezes(t *testing.T) {
	t.Parallel()
	no := start(t, 3)
	for i := range no.list {
		no.list[i].Pause()
		no.callAPI(within(t), (i+1)%3, http.MethodPost, "/api/v1/config", fmt.Sprintf(`{"set": {"limits.max_queued_messages": "%d"}, "confirm_risks": true}`, 100+i))
		no.list[i].Resume()
		no.moved(i)
	}
}

func TestUnsetRefusesAMisspelledKey(t *testing.T) {
	t.Parallel()
	no := start(t, 3, "queues.declared.orders.max_depth=7")
	no.mustRun(t, 0, false, "config unset queues.declared.order", "queues.declared.order does not exist", "config export")
	no.mustRun(t, 0, false, "config unset queues.declared.orders.max_dept", "does not exist")
	no.mustRun(t, 0, false, "config unset connectors.warehouse.timeout", "connectors.warehouse does not exist")
	no.mustRun(t, 0, false, "config unset limits.max_queued_message", "closest match: max_queued_messages")
	no.mustRun(t, 0, false, "config unset node.data_dir", "belongs to each node")
	// Both have their defaults already.
	no.mustRun(t, 0, true, "config unset queues.declared.orders.max_age limits.max_queued_messages")
}
