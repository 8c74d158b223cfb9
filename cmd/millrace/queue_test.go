package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"
)

// queueTest runs `millrace queue` against a node.
type queueTest struct {
	*testing.T
	url string
}

// does runs a command that must succeed. Its entire output must match pattern.
func (q queueTest) does(pattern string, args ...string) string {
	q.Helper()
	out, err := command(q.T, "", append([]string{"queue"}, args...)...)
	if err != nil || !regexp.MustCompile(`^(?:`+pattern+`)\n$`).MatchString(out) {
		q.Fatalf("millrace queue %s: %v\n%swant %s", strings.Join(args, " "), err, out, pattern)
	}
	return out
}

// refuses runs a command that must fail, with text in its error.
func (q queueTest) refuses(text string, args ...string) {
	q.Helper()
	out, err := command(q.T, "", append([]string{"queue"}, args...)...)
	if err == nil || !strings.Contains(err.Error(), text) {
		q.Errorf("millrace queue %s: %v, want %q\n%s", strings.Join(args, " "), err, text, out)
	}
}

// consumes reads n messages from a queue as a member of a consumer group.
func (q queueTest) consumes(group, name string, n string, more ...string) string {
	q.Helper()
	out, err := command(q.T, "", append([]string{"sub", "-b", q.url, "-q", "1", "-g", group, "-n", n, "$queue/" + name}, more...)...)
	if err != nil {
		q.Fatal(err)
	}
	return out
}

// until waits until a JSON field of `queue show` has the given value.
func (q queueTest) until(name, member string, value float64) {
	q.Helper()
	for deadline := time.Now().Add(20 * time.Second); ; time.Sleep(5 * time.Millisecond) {
		out, err := command(q.T, "", "queue", "show", name, "-o", "json")
		var d map[string]any
		if err != nil || json.Unmarshal([]byte(out), &d) != nil {
			q.Fatalf("%v\n%s", err, out)
		}
		if d[member] == value {
			return
		}
		if time.Now().After(deadline) {
			q.Fatalf("%s of %s never became %v:\n%s", member, name, value, out)
		}
	}
}

// The queue commands cover the lifecycle of a queue, from creation to deletion.
func TestQueueCommands(t *testing.T) {
	b := broker(t, "admin.token=s3cret")
	t.Setenv("MILLRACE_ADMIN_URL", b.admin)
	q := queueTest{t, b.url}
	q.refuses("MILLRACE_ADMIN_TOKEN", "list")
	token := filepath.Join(t.TempDir(), "token")
	if err := os.WriteFile(token, []byte("s3cret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	q.does("QUEUE .*STATE", "list", "--token-file", token)
	t.Setenv("MILLRACE_ADMIN_TOKEN", "s3cret")

	q.does("created orders: 1 partition", "create", "orders", "--max-age", "30d", "--max-bytes", "10GiB", "--max-deliveries", "3", "--capture", "a/#", "--group-expiry", "7d")
	q.refuses("queue orders: a queue with this name already exists", "create", "orders")
	q.refuses("--max-age", "create", "other", "--max-age", "5x")
	q.refuses("overflow", "create", "other", "--overflow", "burst")
	q.does("updated orders", "set", "orders", "--lease", "1m", "--capture", "")
	q.refuses("nothing to set", "set", "orders")
	shown := q.does("(?s)queue orders, open\n0 messages.*", "show", "orders")
	for _, line := range []string{"max_age +30d", "max_bytes +10GiB", "lease +1m", "max_deliveries +3", "capture", " +0 +0 +0 +0  0 B +0"} {
		if !regexp.MustCompile(`(?m)^` + line + `$`).MatchString(shown) {
			t.Errorf("show has no line %q:\n%s", line, shown)
		}
	}
	q.does("stored in partition 0 at offset 0", "publish", "orders", "one", "--levels", "eu/paris", "-D", "k=v", "-e", "1h")
	q.does("stored in partition 0 at offset 1", "publish", "orders", "two", "--dedup-id", "2")
	q.does("duplicate: already stored in partition 0 at offset 1", "publish", "orders", "two", "--dedup-id", "2")
	q.refuses("one of MESSAGE or --file", "publish", "orders")
	lines := strings.Split(q.does("(?s)PARTITION .*", "peek", "orders"), "\n")
	if len(lines) != 4 || strings.Index(lines[1], "one") != strings.Index(lines[0], "PAYLOAD") || strings.Index(lines[2], "two") != strings.Index(lines[0], "PAYLOAD") {
		t.Errorf("a table that does not line up:\n%s", strings.Join(lines, "\n"))
	}
	q.does(`\{"partition":0,"offset":1,.*"payload":"two".*\}`, "peek", "orders", "--offset", "1", "-o", "json")
	q.does("(?s).*one.*", "peek", "orders", "-n", "1")

	// Dead-letter messages, then redrive them.
	q.consumes("g", "orders", "2", "--reason-code", "0x99")
	q.until("orders", "dead_letters", 2)
	q.does(`(?s).*orders\.dlq .*\n?`, "list")
	q.does("(?s).*dlq-reason=rejected.*", "peek", "orders.dlq")
	q.does("moved 1 message back to orders; 1 dead letter left", "redrive", "orders", "--limit", "1")
	q.refuses("must be PARTITION:OFFSET", "redrive", "orders", "--letter", "1")
	q.refuses("no such dead letter: partition 0, offset 0", "redrive", "orders", "--letter", "0:1", "--letter", "0:0")
	q.does(`\{"moved":1,"dropped":0,"stuck":0,"expired":0,"left":0\}`, "redrive", "orders.dlq", "--letter", "0:1", "-o", "json")
	q.does(`.*"dropped":0,"paused".*`, "show", "orders.dlq", "-o", "json")
	q.consumes("g", "orders", "2")
	q.until("orders", "messages", 0)
	q.does(`(?s)GROUP .*\ng +group +# +0 +0 +0 +0 +2 +2 +20\S+Z`, "groups", "orders")

	// Discard one of two dead letters.
	q.does("created jobs: .*", "create", "jobs")
	q.does("stored .*", "publish", "jobs", "poison")
	q.does("stored .*", "publish", "jobs", "other")
	q.consumes("g", "jobs", "2", "--reason-code", "0x99")
	q.until("jobs", "dead_letters", 2)
	q.refuses("no such dead letter", "discard", "jobs", "0:0", "0:7")
	q.does("discarded 1 dead letter", "discard", "jobs", "0:0", "0:0")
	q.does(`[^\n]*\n[^\n]* other [^\n]*dlq-cause=0x99[^\n]*`, "peek", "jobs.dlq")
	for _, name := range []string{"jobs", "jobs.dlq"} {
		q.does(".*", "delete", name, "--yes")
	}

	// Replay, pause and purge.
	q.does("created audit: 2 partitions", "create", "audit", "--retention", "log", "--partitions", "2")
	for _, m := range []string{"a", "b", "c"} {
		q.does("stored .*", "publish", "audit", m, "--key", "k")
	}
	if out := q.consumes("g", "audit", "3"); out != "a\nb\nc\n" {
		t.Errorf("consumed %q", out)
	}
	q.refuses("no such group", "seek", "audit", "none", "earliest")
	q.refuses("use earliest, latest", "seek", "audit", "g", "first")
	q.does("moved group g of queue audit; its lag is now 2 messages", "seek", "audit", "g", "offset:1")
	if out := q.consumes("g", "audit", "2"); out != "b\nc\n" {
		t.Errorf("consumed %q after a seek", out)
	}
	q.does("audit is paused", "pause", "audit")
	q.does("(?s).*audit .*paused.*", "list")
	q.does("audit is no longer paused", "resume", "audit")
	q.refuses("--yes", "groups", "audit", "--delete", "g")
	q.does("deleted consumer group g of queue audit", "groups", "audit", "--delete", "g", "--yes")
	q.refuses("pass --yes to confirm", "purge", "audit")
	q.does("purged 3 messages from audit", "purge", "audit", "-y")
	q.refuses("pass --yes to confirm", "delete", "audit")
	q.does("deleted queue audit", "delete", "audit", "--yes")
	q.refuses("queue audit: no such queue; run millrace queue list", "show", "audit")
	q.refuses("queue ..: a queue name must be", "show", "..")
	q.refuses("did you mean orders?", "purge", "order", "--yes")
	q.refuses("usage: millrace queue seek NAME GROUP POSITION", "seek", "orders")
	q.does("created quiet: 1 partition", "create", "quiet")
	q.does("moved 0 messages back to quiet; 0 dead letters left", "redrive", "quiet")
	if out, err := command(t, "", "__complete", "queue", "show", ""); err != nil || !strings.HasPrefix(out, "orders\norders.dlq\nquiet\n:") {
		t.Errorf("completion: %v\n%s", err, out)
	}
	q.refuses("name", "create", "a/b")
	q.refuses("connection refused by http://127.0.0.1:1", "list", "-a", "http://127.0.0.1:1")
	q.refuses("must be text or json", "list", "-o", "xml")
}

// Without --qos, pub and sub use QoS 1 for queues. sub -n receives only the messages that it
// prints; with --max-deliveries 1, any extra delivery would become a dead letter.
func TestQueueTopicsDefaultToQoS1(t *testing.T) {
	b := broker(t)
	t.Setenv("MILLRACE_ADMIN_URL", b.admin)
	q := queueTest{t, b.url}
	q.does("created orders: 1 partition", "create", "orders", "--max-deliveries", "1")
	if out, err := command(t, "one\ntwo\nthree\nfour", "pub", "-b", b.url, "-l", "$queue/orders"); err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	for _, args := range [][]string{{"one\n", "1", "$queue/orders"}, {"two\nthree\n", "2", "$share/default/$queue/orders/#"}, {"four\n", "1", "$queue/orders", "-q", "2"}} {
		out, err := command(t, "", append([]string{"sub", "-b", b.url, "--for", "20s", "-n"}, args[1:]...)...)
		if err != nil || out != args[0] {
			t.Fatalf("%q: printed %q, %v", args[1:], out, err)
		}
	}
	if out, err := command(t, "", "pub", "-b", b.url, "$queue/no name", "m"); err == nil {
		t.Errorf("nobody heard of a refused message:\n%s", out)
	}
}

// Tables escape control characters, so that client data cannot inject terminal escape sequences.
func TestTablesEscapeControlCharacters(t *testing.T) {
	var out strings.Builder
	if err := newTextTable(&out, "A", "N").write([][]string{{"\x1b[2J", "7"}, {"ü", "10"}}); err != nil {
		t.Fatal(err)
	}
	if want := "A           N\n\"\\x1b[2J\"   7\nü          10\n"; out.String() != want {
		t.Errorf("%q, want %q", out.String(), want)
	}
}

func TestPeekWithoutLimitReadsAllPartitions(t *testing.T) {
	b := broker(t)
	t.Setenv("MILLRACE_ADMIN_URL", b.admin)
	q := queueTest{t, b.url}
	q.does("created .*", "create", "orders", "--partitions", "2")
	const messages = 260 // more than one page in each partition
	for i := range messages {
		q.does("stored .*", "publish", "orders", "x", "--levels", fmt.Sprint(i))
	}
	if got := strings.Count(q.does("(?s).*", "peek", "orders", "-n", "0", "-o", "json"), "\n"); got != messages {
		t.Errorf("peek printed %d of %d messages", got, messages)
	}
}
