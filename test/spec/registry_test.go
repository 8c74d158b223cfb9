package spec

import (
	"bufio"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/support/target"
	"github.com/millrace-mq/millrace/test/support/wire"
)

var update = flag.Bool("update", false, "regenerate docs/reference/conformance.md")

// A statement is one normative statement, or equivalent statements in the two versions. v3 and v5
// hold their numbers without the "MQTT-" prefix, separated by spaces. Either test verifies the
// statement, or why explains why it has no test.
type statement struct {
	v3, v5 string
	says   string // the requirement, paraphrased
	test   func(*env)
	why    string
	only   string // set if the statement applies to only one transport
	// secure also runs the test over TLS. Set it for tests that use split, large or many packets,
	// or that close connections. MILLRACE_TEST_ALL=1 enables it for all tests.
	secure bool
}

// transports returns the transports that a statement's test runs on.
func (s statement) transports() (list []string) {
	list = []string{wire.TCP, wire.WS}
	if s.secure || withEverything {
		list = append(list, wire.TLS, wire.WSS)
	}
	return slices.DeleteFunc(list, func(t string) bool {
		return s.only == wire.WS && t != wire.WS && t != wire.WSS || s.only == wire.TCP && t != wire.TCP && t != wire.TLS
	})
}

var withEverything = os.Getenv("MILLRACE_TEST_ALL") == "1"

// Reasons why a statement has no test of the server.
const (
	client = "applies to clients only"
)

// statements returns the statements of both versions, ordered by section.
func statements() []statement {
	var all []statement
	for _, part := range [][]statement{
		dataStatements, packetStatements,
		connectStatements, willStatements, sessionStatements, connackStatements,
		publishStatements, retainStatements, propertyStatements, aliasStatements, ackStatements,
		subscribeStatements, sharedStatements, unsubscribeStatements, disconnectStatements,
		qosStatements, flowStatements, topicStatements, authStatements, errorStatements, transportStatements,
	} {
		all = append(all, part...)
	}
	return all
}

// backends are the two network back ends that every test runs on.
var backends = target.Backends()

func TestMain(m *testing.M) {
	flag.Parse()
	if f := flag.Lookup("test.parallel"); f.Value.String() == f.DefValue {
		f.Value.Set("48") // the tests mostly wait and use little CPU
	}
	code := m.Run()
	target.StopAll()
	os.Exit(code)
}

func TestMQTT311(t *testing.T) { runAll(t, wire.V311) }
func TestMQTT5(t *testing.T)   { runAll(t, wire.V5) }

// runAll runs every test of a version: <statement>/<back end>/<transport>.
func runAll(t *testing.T, version byte) {
	for _, s := range statements() {
		numbers := s.v3
		if version == wire.V5 {
			numbers = s.v5
		}
		for _, number := range strings.Fields(numbers) {
			if s.test == nil {
				continue
			}
			t.Run("MQTT-"+number, func(t *testing.T) {
				t.Parallel()
				runOn(t, s, version)
			})
		}
	}
}

func runOn(t *testing.T, s statement, version byte) {
	for _, backend := range append(slices.Clip(backends), target.InTenant) {
		t.Run(backend, func(t *testing.T) {
			for _, transport := range s.transports() {
				t.Run(transport, func(t *testing.T) {
					t.Parallel()
					node := target.Shared(t, backend)
					if address(node, transport) == "" {
						t.Skip("the server under test has no listener for it")
					}
					s.test(&env{T: t, version: version, transport: transport, backend: backend, node: node, number: counter.Add(1)})
				})
			}
		})
	}
}

// lists are the statements of the two specifications, by version.
var lists = []struct {
	title, file string
	number      func(statement) string
}{
	{"MQTT 3.1.1", "v3.1.1.txt", func(s statement) string { return s.v3 }},
	{"MQTT 5.0", "v5.0.txt", func(s statement) string { return s.v5 }},
}

func readList(t *testing.T, file string) []string {
	t.Helper()
	f, err := os.Open(filepath.Join("testdata", file))
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	var all []string
	for in := bufio.NewScanner(f); in.Scan(); {
		if line := strings.TrimSpace(in.Text()); line != "" {
			all = append(all, line)
		}
	}
	return all
}

// Every statement in both lists has exactly one registry entry, with a test or a reason, and there
// are no other entries.
func TestEveryStatement(t *testing.T) {
	for _, l := range lists {
		have := map[string]bool{}
		for _, s := range statements() {
			if (s.test == nil) == (s.why == "") || s.says == "" {
				t.Errorf("%s %s %q: want a description, and either a test or a reason", l.title, l.number(s), s.says)
			}
			for _, n := range strings.Fields(l.number(s)) {
				if have["MQTT-"+n] {
					t.Errorf("%s: MQTT-%s appears twice in the registry", l.title, n)
				}
				have["MQTT-"+n] = true
			}
		}
		for _, id := range readList(t, l.file) {
			if !have[id] {
				t.Errorf("%s: %s is neither tested nor explained", l.title, id)
			}
			delete(have, id)
		}
		for id := range have {
			t.Errorf("%s: %s is in the registry but not in the list", l.title, id)
		}
	}
}

const page = "../../docs/reference/conformance.md"

// docs/reference/conformance.md matches the registry.
func TestConformancePage(t *testing.T) {
	want := conformance(t)
	if *update {
		if err := os.WriteFile(page, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	if string(got) != want {
		t.Error("docs/reference/conformance.md is not current: run go test ./test/spec -run TestConformancePage -update")
	}
}

func conformance(t *testing.T) string {
	var b strings.Builder
	b.WriteString("# Conformance\n\nGenerated by `go test ./test/spec -run TestConformancePage -update`. Do not edit.\n\n")
	b.WriteString("This page lists every normative statement of the MQTT 3.1.1 and MQTT 5.0 specifications. Each statement has an automated\n")
	b.WriteString("test, or a reason why it cannot be tested on a server.\n\n")
	b.WriteString("The tests run on both network back ends (epoll and portable), over TCP and WebSocket. Tests that split packets, send\n")
	b.WriteString("large packets or close connections also run over TLS and secure WebSocket.\n\n")
	b.WriteString("One default deviates from the text of MQTT 5.0, section 4.8.2: a shared subscription with a persistent member outlives its last\n")
	b.WriteString("subscription. To turn that off, set `limits.group_backlog_expiry` to 0.\n\n")
	b.WriteString("To test one statement on all of its back ends and transports, run `go test ./test/spec -run 'TestMQTT5/MQTT-3.1.2-24'`.\n")
	byID := map[string]statement{}
	for i, l := range lists {
		clear(byID)
		for _, s := range statements() {
			for _, n := range strings.Fields(l.number(s)) {
				byID["MQTT-"+n] = s
			}
		}
		ids, tested := readList(t, l.file), 0
		var rows strings.Builder
		for _, id := range ids {
			s, how := byID[id], "tested"
			if s.test == nil {
				how = "not tested: " + s.why
			} else {
				tested++
				if s.only != "" {
					how += " over " + map[string]string{wire.TCP: "TCP", wire.WS: "WebSocket"}[s.only]
				}
				if s.secure {
					how += ", including TLS"
				}
			}
			fmt.Fprintf(&rows, "| %s | %s | %s |\n", id, s.says, how)
		}
		fmt.Fprintf(&b, "\n## %s\n\n%d statements: %d tested by `%s`, %d not applicable.\n\n", l.title, len(ids), tested,
			[]string{"TestMQTT311", "TestMQTT5"}[i], len(ids)-tested)
		b.WriteString("| Statement | Requirement | Status |\n| --- | --- | --- |\n")
		b.WriteString(rows.String())
	}
	return b.String()
}
