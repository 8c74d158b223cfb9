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
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/test/support/need"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// workspace is a directory with an operator's files. In their texts, DIR stands for its path.
type workspace struct {
	t   *testing.T
	dir string
}

func newWorkspace(t *testing.T) workspace {
	t.Parallel()
	return workspace{t, t.TempDir()}
}

func (w workspace) write(name, text string) (path string) {
	w.t.Helper()
	path = filepath.Join(w.dir, name)
	if err := os.WriteFile(path, []byte(strings.ReplaceAll(text, "DIR", w.dir)), 0o700); err != nil {
		w.t.Fatal(err)
	}
	return path
}

func (w workspace) remove(name string) {
	w.t.Helper()
	if err := os.Remove(filepath.Join(w.dir, name)); err != nil {
		w.t.Fatal(err)
	}
}

// start starts nodes that all read the file millrace.yaml, which gets the given text.
func (w workspace) start(n int, text string) (no *nodes, file string) {
	file = w.write("millrace.yaml", text)
	return startWith(w.t, n, func(n *process.Node) {
		n.Spawn = func(cmd *exec.Cmd) error {
			cmd.Env = append(os.Environ(), "MILLRACE_CONFIG="+file)
			return cmd.Start()
		}
	}), file
}

func passwordLines(names ...string) (text string) {
	for _, name := range names {
		text += fmt.Sprintf("%s:%s\n", name, users.HashSecret([]byte("sesame")))
	}
	return text
}

func (no *nodes) restart(which ...int) {
	no.t.Helper()
	no.kill(which...)
	no.up(which...)
}

// awaitLogin waits until a node accepts, or refuses, a token that is signed with the secret.
func (no *nodes) awaitLogin(t *testing.T, node int, secret string, want bool) {
	t.Helper()
	token, _ := jwt.NewWithClaims(jwt.SigningMethodHS256, jwt.MapClaims{"sub": "device"}).SignedString([]byte(secret))
	eventually(t, func(ctx context.Context) error {
		c, err := no.login(ctx, node, "device", token)
		if err == nil {
			defer c.Close()
		}
		if (err == nil) != want {
			return fmt.Errorf("the login returns %v", err)
		}
		return nil
	})
}

func TestStartDoesNotConfigureADefaultCluster(t *testing.T) {
	t.Parallel()
	no := start(t, 3)
	no.mustRun(t, 0, true, "queue create orders")
	no.publishNumbered(t, 0, "$queue/orders", 20)
	no.list[2].Set("queues.declared.orders.max_depth=2")
	no.list[2].Set("queues.declared.orders.overflow=drop_oldest")
	no.restart(2)
	no.awaitOutput(t, 2, "queue list -o json", `"messages":20`)
	no.mustRun(t, 2, true, "config export", "Version 1", "{}")
	no.mustRun(t, 2, false, "reload", "not applied: queues.declared.orders")
	no.mustRun(t, 0, false, "config set queues.declared.orders.min_isr=5", "only 3 nodes")
}

func TestApplyingAnExportChangesNothing(t *testing.T) {
	for _, n := range []int{1, 3} {
		t.Run(fmt.Sprint(n, " nodes"), func(t *testing.T) {
			w := newWorkspace(t)
			no, _ := w.start(n, "limits: {max_inflight: 100}\n")
			rules := w.write("rules.yaml", "rules:\n  - {users: ben, deny: publish}\n  - {allow: all}\n\n")
			passwords := w.write("users", passwordLines("anna", "ben"))
			no.mustRun(t, 0, true, "config set --yes access.rules="+rules+" access.users="+passwords+" access.jwt.audience=any access.jwt.secret=a-literal-secret-of-32-characters "+
				"connectors.hook.url=http://127.0.0.1:1/private connectors.hook.out=a connectors.hook.headers=X-A:first,X-B:second",
				"+ anna", "+ - {users: ben, deny: publish}", "access.jwt.secret has a literal secret")
			w.write("rules.yaml", "rules:\n  - {allow: all}\n")
			w.write("users", passwordLines("anna", "carl"))
			out, _ := no.command(within(t), 0, "config", "export")
			warning, export, _ := strings.Cut(out, "\n")
			if !strings.Contains(warning, "password hashes") || regexp.MustCompile("a-literal|private|second").MatchString(export) {
				t.Errorf("the export is:\n%s", out)
			}
			no.mustRun(t, n-1, true, "config apply "+w.write("export.yaml", export), "no changes; version 2")
			no.awaitLogin(t, 0, "a-literal-secret-of-32-characters", true)

			edited, _, _ := strings.Cut(export, "file_contents:")
			no.mustRun(t, 0, false, "config apply "+w.write("export.yaml", edited), "- ben", "+ carl", "- - {users: ben, deny: publish}", "--confirm-risks")
			no.mustRun(t, 0, false, "config apply --yes "+w.write("export.yaml", strings.Replace(export, ":1/", ":2/", 1)), "connectors.hook.url: <hidden> is the placeholder")
		})
	}
}

func TestChangesAskUnlessTheyAreHarmless(t *testing.T) {
	w := newWorkspace(t)
	const orders = "queues.declared.orders."
	no := standalone(t)
	no.mustRun(t, 0, true, "config set limits.max_subscriptions=200000 connectors.copy.url=local:// connectors.copy.out=a->b "+orders+"capture=a,c")
	no.publishNumbered(t, 0, "c", 3)
	for _, change := range []string{
		"set access.tenant=${tenant}", "set access.cache.max_entries=9000000", "unset connectors.copy", "set connectors.copy.out=x->y", "set " + orders + "capture=a",
		"unset queues.declared.orders", "set limits.max_queued_messages=9", "set mqtt.retain_available=false", "apply " + w.write("defaults.yaml", "{}"),
	} {
		no.mustRun(t, 0, false, "config "+change, "pass --confirm-risks or --yes")
	}
	no.mustRun(t, 0, true, "config apply --skip-unconfirmed "+w.write("defaults.yaml", "{}"), "nothing was applied")
	no.mustRun(t, 0, false, "config apply --yes "+w.write("empty.yaml", "# a failed template\n"), "is empty")
	no.mustRun(t, 0, false, "config set --confirm-risks "+orders+"max_depth=1 "+orders+"overflow=drop_oldest", "drops 2 messages of orders; pass --yes")
	worker := no.joinPersistent(0, "worker", 3600)
	worker.Subscribe("$share/workers/jobs", 1)
	worker.Unsubscribe("$share/workers/jobs")
	no.publishNumbered(t, 0, "jobs", 3)
	no.awaitOutput(t, 0, "status", "the group has no subscriber")
	no.mustRun(t, 0, false, "config set --confirm-risks limits.group_backlog_expiry=2s", "3 messages of $share/workers/jobs", "pass --yes")
	no.mustRun(t, 0, true, "config unset --confirm-risks connectors.copy", "applied version 3")
}

func TestEditsThatAreNotInEffectAreReported(t *testing.T) {
	w := newWorkspace(t)
	const closed = "access: {users: DIR/users}\n"
	w.write("users", passwordLines("anna"))
	no, file := w.start(3, closed)
	// The operator applies an edit without a reload, and later reverts it.
	w.write("users", passwordLines("anna", "ben"))
	w.write("millrace.yaml", "access: {users: DIR/users, anonymous: true}\n")
	no.mustRun(t, 0, true, "config apply --yes "+file)
	w.write("users", passwordLines("anna"))
	w.write("millrace.yaml", closed+"log: {level: debug}\n")
	no.mustRun(t, 1, false, "reload", "applied log.level", "not applied: access.anonymous, access.users")
	no.restart(1)
	no.awaitOutput(t, 1, "status", "config_unapplied", "access.anonymous")
	no.mustRun(t, 0, true, "config apply --yes "+file)
	no.mustRun(t, 0, true, "reload --all")

	// An outdated file is not an edit, and an invalid one stops no start.
	no.mustRun(t, 0, true, "config set --yes access.anonymous=false")
	no.mustRun(t, 0, true, "reload --all")
	w.write("millrace.yaml", closed+"limits: {max_inflite: 1, max_queued_messages: -1}\n")
	w.remove("users")
	no.restart(2)
	no.admits(within(t), 2, "anna", "sesame", true)
	no.mustRun(t, 2, false, "reload", "closest match: max_inflight", "no such file")
	no.mustRun(t, 2, true, "reload --ignore-edits")
	no.mustRun(t, 2, true, "reload")
}

// The node never sees its file with the user that the cluster has.
func TestRewrittenPasswordFileIsAnEdit(t *testing.T) {
	w := newWorkspace(t)
	w.write("users", passwordLines("anna"))
	no, _ := w.start(3, "access: {users: DIR/users}\n")
	before, err := os.ReadFile(filepath.Join(w.dir, "users"))
	if err != nil {
		t.Fatal(err)
	}
	no.mustRun(t, 0, false, "config rollback --yes", "version 0")
	no.mustRun(t, 0, true, "config set --yes access.users="+w.write("more", passwordLines("anna", "ben")))
	no.mustRun(t, 0, true, "reload --all")
	w.write("users", string(before))
	no.mustRun(t, 1, false, "reload", "not applied: access.users")
	no.mustRun(t, 1, true, "reload --ignore-edits")
	no.mustRun(t, 1, true, "reload")
}

func TestStandaloneExportHasItsOwnFiles(t *testing.T) {
	w := newWorkspace(t)
	w.write("users", passwordLines("anna"))
	no, _ := w.start(1, "access: {users: DIR/users}\n")
	no.mustRun(t, 0, true, "config export", "file_contents:", "anna:")
}

func TestStandaloneFileOutranksApply(t *testing.T) {
	w := newWorkspace(t)
	no, file := w.start(1, "limits: {max_inflight: 100}\n")
	w.write("millrace.yaml", "limits: {max_inflight: 100}\naccess: {anonymous: true}\n")
	no.mustRun(t, 0, false, "config apply --yes", "access.anonymous is set by the node's own configuration", "millrace reload")
	no.mustRun(t, 0, false, "config apply --yes "+file, "millrace reload")
}

func TestMissingSecretDisablesOnlyItsFeature(t *testing.T) {
	const first, second = "the-first-secret-of-32-characters", "the-second-secret-of-32-characters"
	for _, n := range []int{1, 3} {
		t.Run(fmt.Sprint(n, " nodes"), func(t *testing.T) {
			w := newWorkspace(t)
			w.write("jwt", first)
			w.write("url", "local://")
			no, _ := w.start(n, "access: {jwt: {audience: any, secret: '${file:DIR/jwt}'}}\nconnectors: {copy: {url: '${file:DIR/url}', out: ['a -> b']}}\n")
			no.kill(no.all()...)
			w.remove("jwt")
			w.remove("url")
			no.up(no.all()...)
			no.awaitOutput(t, 0, "status", "feature_unavailable", "access.jwt", "connectors.copy")
			no.awaitLogin(t, 0, first, false)
			no.awaitLogin(t, 0, "${file:"+w.dir+"/jwt}", false)
			if _, err := no.dial(within(t), 0); err == nil {
				t.Error("an anonymous client is accepted")
			}
			no.awaitReady(t, http.StatusServiceUnavailable, "no client can log in")
			no.mustRun(t, 0, true, "config set limits.max_subscriptions=200000", "unavailable: connectors.copy.url")
			no.mustRun(t, 0, true, "queue show connector.copy -o json", `"capture":["a"]`)
			no.mustRun(t, 0, false, "config set --yes access.jwt.issuer=other", "no such file")

			w.write("jwt", first)
			no.awaitLogin(t, n-1, first, true)
			no.awaitReady(t, http.StatusOK, "")
			w.write("url", "local://")
			no.awaitOutput(t, 0, "connector list", "copy")
			w.write("jwt", second)
			no.mustRun(t, 0, true, "config unset limits.max_inflight", "no changes")
			no.awaitLogin(t, n-1, second, true)
		})
	}
}

func (no *nodes) awaitReady(t *testing.T, want int, text string) {
	t.Helper()
	eventually(t, func(ctx context.Context) error {
		status, answer, err := request(ctx, http.MethodGet, "http://"+no.admin[0]+"/readyz", "")
		if err != nil || status != want || !strings.Contains(string(answer), text) {
			return fmt.Errorf("/readyz returns %d %s, %v", status, answer, err)
		}
		return nil
	})
}

func TestRollbackWorksWhileANodeIsDown(t *testing.T) {
	w := newWorkspace(t)
	w.write("password", "sesame")
	no, _ := w.start(3, "connectors: {hook: {url: 'http://127.0.0.1:1', out: [a], username: u, password_file: DIR/password}}\n")
	no.kill(2)
	no.mustRun(t, 0, true, "config unset --yes connectors.hook")
	no.mustRun(t, 0, true, "config rollback", "applied version 3")
}

// The program starts a child that never exits, and that holds its output and a pipe of the test
// open.
func TestHungProgramDelaysNoChange(t *testing.T) {
	need.OptionalProgram(t, "mkfifo")
	w := newWorkspace(t)
	pipe := filepath.Join(w.dir, "pipe")
	if err := exec.Command("mkfifo", pipe).Run(); err != nil {
		t.Fatal(err)
	}
	program := w.write("program", "#!/bin/sh\nsleep 150 3> DIR/pipe\necho ok\n")
	no := standalone(t, "node.allowed_programs="+program)
	no.mustRun(t, 0, true, "config set connectors.slow.url=exec://"+program+" connectors.slow.out=a")
	no.publishNumbered(t, 0, "a", 1)
	child, err := os.Open(pipe)
	if err != nil {
		t.Fatal(err)
	}
	defer child.Close()
	no.mustRun(t, 0, true, "config unset --yes connectors.slow")
	no.mustRun(t, 0, true, "user add --generate anna")
	_ = child.SetReadDeadline(time.Now().Add(testTimeout)) // the read otherwise ends with the child
	if _, err := child.Read(make([]byte, 1)); errors.Is(err, os.ErrDeadlineExceeded) {
		t.Error("the program's child still runs")
	}
}

func TestNodeWithoutASecretDoesNotJoin(t *testing.T) {
	t.Parallel()
	addresses := freeAddresses(t, 3)
	first := process.New(t, "", "cluster.address="+addresses[0], "admin.address="+addresses[2], "access.jwt.audience=any", "access.jwt.secret=${env:ONLY_ON_FIRST}")
	first.Spawn = func(cmd *exec.Cmd) error {
		cmd.Env = append(os.Environ(), "ONLY_ON_FIRST=the-first-secret-of-32-characters")
		return cmd.Start()
	}
	first.Start()
	err := process.New(t, "", "cluster.address="+addresses[1], "cluster.join="+addresses[0]).TryStart()
	if err == nil || !strings.Contains(err.Error(), "has not joined") || !strings.Contains(err.Error(), "ONLY_ON_FIRST") {
		t.Errorf("the start returns %v", err)
	}
	no := &nodes{t: t, admin: addresses[2:]}
	no.mustRun(t, 0, true, "cluster rebalance --expect-nodes 1")
}

// startAlone starts standalone nodes. They get the settings for one cluster at their next start.
func startAlone(t *testing.T, n int) (no *nodes, peers []string) {
	t.Parallel()
	addresses := freeAddresses(t, 2*n)
	no = &nodes{t: t, addrs: make([]string, n), admin: addresses[n:]}
	for i := range n {
		no.list = append(no.list, process.New(t, "", fmt.Sprint("node.name=n", i+1), "admin.address="+no.admin[i]))
		no.up(i)
		no.list[i].Set("cluster.address=" + addresses[i])
		no.list[i].Set("cluster.join=" + strings.Join(addresses[:n], ","))
	}
	return no, addresses[:n]
}

func TestUnusedNodesFormACluster(t *testing.T) {
	no, _ := startAlone(t, 3)
	no.list[0].Stop()
	no.kill(1, 2)
	no.up(no.all()...)
	no.mustRun(t, 0, true, "cluster rebalance --expect-nodes 3")
}

func TestNodeWithDataIsNeverReset(t *testing.T) {
	for name, store := range map[string]func(*testing.T, *nodes){
		"queue":   func(t *testing.T, no *nodes) { no.mustRun(t, 0, true, "queue create orders") },
		"user":    func(t *testing.T, no *nodes) { no.mustRun(t, 0, true, "user add --generate anna") },
		"setting": func(t *testing.T, no *nodes) { no.mustRun(t, 0, true, "config set limits.max_subscriptions=200000") },
		"history": func(_ *testing.T, no *nodes) {
			no.joinClean(0, "writer").Publish(wire.Publish{Topic: "a", Payload: "b", QoS: 1})
			no.list[0].Stop() // writes the history
			no.up(0)
		},
		"retained": func(_ *testing.T, no *nodes) {
			no.joinClean(0, "writer").Publish(wire.Publish{Topic: "a", Payload: "b", QoS: 1, Retain: true})
		},
	} {
		t.Run(name, func(t *testing.T) {
			no, _ := startAlone(t, 1)
			store(t, no)
			if no.restart(0); strings.Contains(no.list[0].Log(), "holds no data") {
				t.Error("the node was reset")
			}
		})
	}
}

// The first node learns of the other cluster only after it has started.
func TestOtherClusterRaisesAnAlarm(t *testing.T) {
	no, peers := startAlone(t, 2)
	for i := range 2 {
		no.mustRun(t, i, true, "queue create orders")
	}
	no.list[1].Set("cluster.join=[]")
	no.restart(0)
	no.restart(1)
	no.awaitOutput(t, 0, "status", "other_cluster", peers[1])
	no.mustRun(t, 0, false, "cluster rebalance", "belongs to another cluster")
}

// listSecretKeys returns the cluster settings that take a secret or a reference.
func listSecretKeys() (keys []string) {
	for _, d := range config.Describe() {
		key, probe := strings.Replace(d.Key, "*", "x", 1), config.Document{}
		if d.Scope == "cluster" && probe.Set(key, "a:b=c@d") == nil && strings.Contains(fmt.Sprint(config.Document{}.Diff(probe)), "<hidden>") {
			keys = append(keys, key)
		}
	}
	return keys
}

// Each setting that takes a secret gets a marked one, in forms that are rejected or that fail
// later.
func TestNoOutputContainsASecret(t *testing.T) {
	w := newWorkspace(t)
	const mark = "Marked5ecret"
	no := standalone(t, "node.allowed_files="+w.dir+"/*", "log.level=debug", "admin.viewer_token="+mark+"-viewer")
	var outputs []string
	run := func(args ...string) bool {
		out, ok := no.command(within(t), 0, args...)
		outputs = append(outputs, out)
		return ok
	}
	keys, accepted := listSecretKeys(), 0
	for _, key := range keys {
		base := []string{"config", "set", "--yes"}
		if section, _, _ := strings.Cut(key, ".x."); section == "connectors" {
			base = append(base, "connectors.x.url=http://127.0.0.1:1", "connectors.x.out=a -> b")
		} else if strings.Contains(key, "postgresql") {
			base = append(base, "access.postgresql.user_query=SELECT ${username}")
		} else if strings.Contains(key, ".jwt.") {
			base = append(base, "access.jwt.audience=any")
		} else if strings.Contains(key, ".http.") {
			base = append(base, key[:strings.LastIndex(key, ".")]+".url=http://127.0.0.1:1")
		}
		values := []string{"${file:" + w.write("plain", mark+"-plain") + "}", "X-Token: " + mark + "\x7f", "token=" + mark}
		for i, location := range []string{"http://u:M@127.0.0.1:1/M?k=M", "postgres://u:M@127.0.0.1:1/d", "postgres://127.0.0.1:1/d?password=M&sslmode=x", "mqtt://u:M@127.0.0.1:M"} {
			location = strings.ReplaceAll(location, "M", mark)
			values = append(values, location, "${file:"+w.write(fmt.Sprint("url", i), location)+"}")
		}
		for _, value := range values {
			// A literal without a scheme is a file name.
			if key == "access.jwt.keys" && !strings.Contains(value, "http") && value[0] != '$' || !run(append(base, key+"="+value)...) {
				continue
			}
			accepted++
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			if c, err := no.login(ctx, 0, "anna", "sesame"); err == nil {
				_ = c.Close()
			} else {
				outputs = append(outputs, err.Error())
			}
			cancel()
			if strings.HasPrefix(key, "connectors.") {
				run("connector", "test", "x")
				run("connector", "show", "x", "-o", "json")
			}
			for _, path := range []string{"config", "config/export", "config/history", "overview", "refusals"} {
				_, answer, _ := request(within(t), http.MethodGet, "http://"+no.admin[0]+"/api/v1/"+path, "")
				outputs = append(outputs, string(answer))
			}
			no.callAPI(within(t), 0, http.MethodPost, "/api/v1/config", `{"settings": {}, "confirm": true,
				"run_without": ["access.jwt", "access.http.url", "access.postgresql.user_query", "access.authorization.http.url"]}`)
		}
	}
	for _, path := range []string{"api/v1/audit?limit=1000", "api/v1/timeline?limit=1000", "metrics"} {
		_, answer, _ := request(within(t), http.MethodGet, "http://"+no.admin[0]+"/"+path, "")
		outputs = append(outputs, string(answer))
	}
	for line := range strings.Lines(strings.Join(append(outputs, no.list[0].Log()), "\n")) {
		if at := strings.Index(line, mark); at >= 0 {
			t.Errorf("an output contains a secret: %s", line[max(0, at-200):min(len(line), at+100)])
		}
	}
	if len(keys) < 14 || accepted < len(keys) {
		t.Errorf("%d values were accepted for the settings %q", accepted, keys)
	}
}
