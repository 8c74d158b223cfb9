package cluster

import (
	"encoding/binary"
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/access/users"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/internal/protocol/message"
	"github.com/millrace-mq/millrace/test/support/process"
	"github.com/millrace-mq/millrace/test/support/tier"
	"github.com/millrace-mq/millrace/test/support/wire"
)

// readRetained returns the retained messages of a filter, up to the end marker.
func readRetained(c *wire.Conn, filter string) map[string]wire.Packet {
	c.TB().Helper()
	c.Subscribe(filter, 1)
	c.Subscribe(message.EndMarkerTopic, 0)
	all := map[string]wire.Packet{}
	for p := c.Message(); p.Topic != message.EndMarkerTopic; p = c.Message() {
		all[p.Topic] = p
	}
	return all
}

// A fleet moves from Mosquitto to three nodes, and loses nothing even if a node then fails.
func TestFleetMovesFromMosquitto(t *testing.T) {
	t.Parallel()
	const commands = 3
	retained, devices := tier.Choose(2000, 50_000), tier.Choose(100, 1000)
	version := func(i int) byte { return []byte{wire.V311, wire.V5}[i%2] }
	file := writeMosquittoDB(t, func(address string) {
		backend := joinClean(t, address, "backend", "")
		for i := range retained {
			backend.Publish(wire.Publish{Topic: fmt.Sprint("state/", i), Payload: fmt.Sprint(i), QoS: byte(i % 2), Retain: true})
		}
		for i := range devices {
			d, _ := joinPersistent(t, address, version(i), fmt.Sprint("device", i), "")
			d.Subscribe(fmt.Sprint("commands/", i, "/#"), 2)
			d.Subscribe(fmt.Sprint("state/", 2*i+1), 1)
			d.Message()
			d.Leave()
			for n := range commands {
				backend.Publish(wire.Publish{Topic: fmt.Sprint("commands/", i, "/run"), Payload: fmt.Sprint(n), QoS: byte(1 + i/2%2)})
			}
		}
	})
	c, began := start(t, 3), time.Now()
	wantImport(t, c.admin[0], fmt.Sprintf("{%d 0 0 0} {%d 0 0 0} {%d 0 0 0} {%d 0 0 0}", retained, devices, 2*devices, commands*devices), file)
	t.Logf("imported %d retained messages and %d sessions in %v", retained, devices, time.Since(began))
	backend := joinClean(t, c.addr(1), "backend", "")
	for i := range devices {
		backend.Publish(wire.Publish{Topic: fmt.Sprint("commands/", i, "/run"), Payload: fmt.Sprint(commands), QoS: byte(1 + i/2%2)})
	}
	wantImport(t, c.admin[2], fmt.Sprintf("{0 %d 0 0} {0 %d 0 0} {0 %d 0 0} {0 %d 0 0}", retained, devices, 2*devices, commands*devices), file)
	for _, node := range c.all() {
		got := readRetained(joinClean(t, c.addr(node), fmt.Sprint("reader", node), ""), "state/#")
		for i := range retained {
			if p := got[fmt.Sprint("state/", i)]; string(p.Payload) != fmt.Sprint(i) || p.QoS() != byte(i%2) {
				t.Fatalf("node %d has %d retained messages, and number %d is %v", node+1, len(got), i, p)
			}
		}
	}
	c.kill(0)
	for i := range devices {
		d := mustResume(t, c.addr(i), version(i), fmt.Sprint("device", i), "")
		for n := range commands + 1 {
			d.Deliver(fmt.Sprint("commands/", i, "/run"), fmt.Sprint(n))
		}
		d.Leave() // fails if anything else has arrived
	}
}

// startForImport starts a standalone node with the users anna, ben and cleo, of whom cleo belongs
// to the tenant acme.
func startForImport(t *testing.T, settings ...string) (n *process.Node, admin string) {
	t.Helper()
	hash := func(name string) users.PasswordHash { return users.HashSecret([]byte(name)) }
	usersPath := writeTempFile(t, fmt.Sprintf("anna:%s\nben:%s\ncleo:%s::acme\n", hash("anna"), hash("ben"), hash("cleo")))
	admin = wire.FreeAddress(t)
	n = process.New(t, "", append([]string{"admin.address=" + admin, "access.users=" + usersPath, "access.anonymous=true"}, settings...)...)
	n.Start()
	return n, admin
}

// writeRichSessions leaves every kind of state in Mosquitto. The files in
// internal/store/mosquittodb/testdata come from it.
func writeRichSessions(t *testing.T, address string) (sent, released uint16) {
	pub := joinClean(t, address, "pub", "ben")
	props := []wire.Prop{wire.Text(wire.ContentType, "text/plain"), wire.Text(wire.ResponseTopic, "reply"), wire.User("k", "v"), wire.Num(wire.MessageExpiry, 3000)}
	pub.Publish(wire.Publish{Topic: "state/a", Payload: "a", QoS: 1, Retain: true, Props: props})
	pub.Publish(wire.Publish{Topic: "/zero", Payload: "0", Retain: true})

	flight, _ := joinPersistent(t, address, wire.V311, "flight", "")
	flight.Subscribe("flight/#", 2)
	for _, qos := range []byte{2, 2, 1} {
		pub.Publish(wire.Publish{Topic: "flight/x", Payload: "f", QoS: qos})
	}
	released, sent = flight.Expect(wire.PUBLISH).ID, flight.Expect(wire.PUBLISH).ID
	flight.Expect(wire.PUBLISH)
	flight.Write(wire.Ack(wire.PUBREC, released))
	flight.Expect(wire.PUBREL)

	options, _ := joinPersistent(t, address, wire.V5, "options", "anna")
	options.Subscribe("options/#", 1|4|8, wire.Num(wire.SubscriptionID, 300)) // both flags
	options.Subscribe("$share/g/jobs", 1)
	options.Leave()
	pub.Publish(wire.Publish{Topic: "options/x", Payload: "queued", QoS: 2, Props: props})
	flight.Write(wire.Publish{Topic: "options/y", Payload: "unreleased", QoS: 2, ID: 77, Retain: true}.Bytes(wire.V311))
	flight.Expect(wire.PUBREC)
	return sent, released
}

func TestImportKeepsPropertiesOptionsAndQoS2State(t *testing.T) {
	t.Parallel()
	var sent, released uint16
	file := writeMosquittoDB(t, func(address string) { sent, released = writeRichSessions(t, address) })
	if to := os.Getenv("MILLRACE_TEST_KEEP_MOSQUITTO_DB"); to != "" {
		data, _ := os.ReadFile(file)
		_ = os.WriteFile(to, data, 0o600)
	}
	for _, restarts := range []bool{false, true} {
		n, admin := startForImport(t, "limits.max_session_expiry=7d")
		const counts = "{3 0 0 0} {2 0 0 0} {2 0 0 0} {5 0 0 0}"
		wantImport(t, admin, counts, "--dry-run", file)
		if r := wantImport(t, admin, counts, file); r.Unowned != 1 || r.Shortened != 1 || len(r.Warnings) != 0 {
			t.Errorf("%+v", r)
		}
		if restarts {
			n.Kill()
			n.Start()
		}
		checkProps := func(p wire.Packet) {
			t.Helper()
			if left := p.Props.Int(wire.MessageExpiry, 0); left < 2000 || left > 3001 || p.Props.Text(wire.ContentType) != "text/plain" || p.Props.Text(wire.ResponseTopic) != "reply" || !p.Props.Has(wire.UserProperty) {
				t.Errorf("properties of %v", p)
			}
		}
		state := readRetained(joinClean(t, n.Addr, "reader", ""), "#")
		if checkProps(state["state/a"]); len(state) != 3 || string(state["options/y"].Payload) != "unreleased" || string(state["/zero"].Payload) != "0" {
			t.Errorf("retained: %v", state)
		}

		flight := mustResume(t, n.Addr, wire.V311, "flight", "")
		rel, second, third := flight.Expect(wire.PUBREL), flight.Expect(wire.PUBLISH), flight.Expect(wire.PUBLISH)
		if rel.ID != released || second.ID != sent || second.QoS() != 2 || !second.Dup() || third.QoS() != 1 {
			t.Errorf("resent %v, %v and %v", rel, second, third)
		}
		flight.Publish(wire.Publish{Topic: "options/y", Payload: "unreleased", QoS: 2, ID: 77, Dup: true})

		options := mustResume(t, n.Addr, wire.V5, "options", "anna")
		queued := options.Deliver("options/x", "queued")
		if checkProps(queued); queued.QoS() != 1 || queued.Props.Int(wire.SubscriptionID, 0) != 300 {
			t.Errorf("queued: %v", queued)
		}
		options.Deliver("options/y", "unreleased")
		options.Publish(wire.Publish{Topic: "options/own", Payload: "own", QoS: 1})
		flight.Publish(wire.Publish{Topic: "options/z", Payload: "live", QoS: 1, Retain: true})
		if p := options.Deliver("options/z", "live"); !p.Retain() || p.Props.Int(wire.SubscriptionID, 0) != 300 {
			t.Errorf("live: %v", p)
		}
	}
}

// leaveCommand leaves a session with one queued message.
func leaveCommand(t *testing.T, address, id, user string) {
	c, _ := joinPersistent(t, address, wire.V5, id, user)
	c.Subscribe("to/"+id, 1)
	c.Leave()
	pub := joinClean(t, address, "pub", "")
	pub.Publish(wire.Publish{Topic: "to/" + id, Payload: "command", QoS: 1})
	pub.Leave()
}

func TestImportedSessionsKeepTheirOwners(t *testing.T) {
	t.Parallel()
	file := writeMosquittoDB(t, func(address string) {
		leaveCommand(t, address, "own", "anna")
		leaveCommand(t, address, "stolen", "anna")
		leaveCommand(t, address, "display", "")  // 2.0.11 writes anna and a null character
		leaveCommand(t, address, "display2", "") // and here only anna
		leaveCommand(t, address, "unverified", "nobody")
		leaveCommand(t, address, "early", "ben")
	})
	n, admin := startForImport(t)
	early, _ := joinPersistent(t, n.Addr, wire.V5, "early", "ben")
	if r, failure := runImport(t, admin, file); !strings.Contains(failure, "nothing was imported") || r.Unowned+r.Sessions.Invalid != 3 ||
		r.Unowned == 0 || !strings.Contains(r.Problems[len(r.Problems)-1], `user "nobody" does not exist`) {
		t.Fatalf("%s: %+v", failure, r)
	}
	wantImport(t, admin, "{0 0 0 0} {5 1 0 0} {5 1 0 0} {5 1 0 0}", "--anonymous", "display2*", "--anonymous", "unverified", file)
	early.Leave()
	thief := wire.Dial(t, wire.TCP, n.Addr, wire.V5, "thief")
	thief.Write(wire.Connect{Version: wire.V5, ClientID: "stolen", Username: new("ben"), Password: new("ben")}.Bytes())
	if code := thief.Expect(wire.CONNACK).Code; code != 0x85 {
		t.Errorf("ben got reason code 0x%x for anna's session", code)
	}
	for id, user := range map[string]string{"own": "anna", "stolen": "anna", "display": "", "display2": "", "unverified": ""} {
		mustResume(t, n.Addr, wire.V5, id, user).Deliver("to/"+id, "command")
	}

	// A node without authentication verifies no username, so an owner would lock the device out.
	admin = wire.FreeAddress(t)
	open := process.New(t, "", "admin.address="+admin)
	open.Start()
	wantImport(t, admin, "{0 0 0 0} {6 0 0 0} {6 0 0 0} {6 0 0 0}", file)
	mustResume(t, open.Addr, wire.V5, "own", "anna").Deliver("to/own", "command")
}

func TestImportIntoTenant(t *testing.T) {
	t.Parallel()
	file := writeMosquittoDB(t, func(address string) {
		leaveCommand(t, address, "door", "cleo")
		joinClean(t, address, "pub", "cleo").Publish(wire.Publish{Topic: "state", Payload: "open", QoS: 1, Retain: true, Props: []wire.Prop{wire.Text(wire.ResponseTopic, "reply")}})
	})
	n, admin := startForImport(t)
	if r, _ := runImport(t, admin, file); len(r.Problems) != 2 || strings.Count(fmt.Sprint(r.Problems), "--tenant acme") != 2 {
		t.Fatalf("%+v", r)
	}
	wantImport(t, admin, "{1 0 0 0} {1 0 0 0} {1 0 0 0} {1 0 0 0}", "--tenant", "acme", file)
	door := mustResume(t, n.Addr, wire.V5, "door", "cleo")
	door.Deliver("to/door", "command")
	if got := readRetained(door, "#"); got["state"].Props.Text(wire.ResponseTopic) != "reply" {
		t.Errorf("in the tenant: %v", got)
	}
	if got := readRetained(joinClean(t, n.Addr, "other", "anna"), "#"); len(got) != 0 {
		t.Errorf("outside the tenant: %v", got)
	}
}

func TestImportRefusesWhatItWouldLose(t *testing.T) {
	t.Parallel()
	file := writeMosquittoDB(t, func(address string) {
		leaveCommand(t, address, "small", "")
		leaveCommand(t, address, "large", "")
		pub := joinClean(t, address, "pub", "ben")
		pub.Publish(wire.Publish{Topic: "to/large", Payload: "more", QoS: 1})
		for _, topic := range []string{"ok/new", "ok/existing", "$events/clients/x/connected", "ok/too/many/levels", "denied"} {
			pub.Publish(wire.Publish{Topic: topic, Payload: "old", QoS: 1, Retain: true})
		}
		brief := wire.Dial(t, wire.TCP, address, wire.V5, "brief") // ends with its connection
		brief.Join(wire.Connect{ClientID: "brief"})
	})
	rules := writeTempFile(t, "topic readwrite #\nuser ben\ntopic readwrite ok/#\n")
	n, admin := startForImport(t, "limits.max_queued_messages=1", "limits.max_topic_levels=3", "limits.max_retained_messages=2", "access.rules="+rules)
	joinClean(t, n.Addr, "pub", "").Publish(wire.Publish{Topic: "ok/existing", Payload: "newer", QoS: 1, Retain: true})
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	for want, args := range map[string][]string{
		"invalid items":                {file},
		"limits.max_retained_messages": {"--skip-invalid", "--trust-publishers", file},
		"truncated":                    {"--skip-invalid", writeTempFile(t, string(data[:len(data)-1]))},
		"not a Mosquitto database":     {rules},
	} {
		if _, failure := runImport(t, admin, args...); !strings.Contains(failure, want) || !strings.Contains(failure, "nothing was imported") {
			t.Errorf("want %q, got %q", want, failure)
		}
	}
	r, failure := runImport(t, admin, "--skip-invalid", file)
	if got := fmt.Sprint(r.Retained, r.Messages, r.Sessions.Imported, r.Sessions.Invalid); failure != "" || got != "{1 1 0 3} {1 0 0 2} 1 1" {
		t.Errorf("%s%s: %+v", failure, got, r)
	}
	for _, want := range []string{"limits.max_queued_messages", "limits.max_topic_levels", "--trust-publishers"} {
		if !strings.Contains(strings.Join(r.Problems, "\n"), want) {
			t.Errorf("no problem names %s: %q", want, r.Problems)
		}
	}
	if got := readRetained(joinClean(t, n.Addr, "reader", ""), "#"); len(got) != 2 || string(got["ok/existing"].Payload) != "newer" {
		t.Errorf("retained: %v", got)
	}
}

// A file without retained messages is refused wherever it is cut after its first message.
func TestImportRefusesFileCutBetweenChunks(t *testing.T) {
	t.Parallel()
	data, err := os.ReadFile(writeMosquittoDB(t, func(address string) {
		leaveCommand(t, address, "first", "")
		leaveCommand(t, address, "second", "")
	}))
	if err != nil {
		t.Fatal(err)
	}
	_, admin := startForImport(t)
	const firstMessage = 23 + 8 + 16 // follows the header and the configuration
	next := func(at int) int { return at + 8 + int(binary.BigEndian.Uint32(data[at+4:])) }
	var cut string
	for at := next(firstMessage); at < len(data); at = next(at) {
		cut = writeTempFile(t, string(data[:at]))
		if _, failure := runImport(t, admin, cut); !strings.Contains(failure, "nothing was imported") {
			t.Errorf("%d of %d bytes: %q", at, len(data), failure)
		}
	}
	r, failure := runImport(t, admin, "--skip-invalid", cut)
	if failure != "" || r.Sessions.Imported != 2 || len(r.Problems) != 1 || !strings.Contains(r.Problems[0], "truncated") {
		t.Errorf("%s%+v", failure, r)
	}
}

// Mosquitto saves the messages of a session that began with Clean Start, but not the session.
func TestImportAcceptsMessagesOfUnsavedSession(t *testing.T) {
	t.Parallel()
	file := writeMosquittoDB(t, func(address string) {
		unsaved := wire.Dial(t, wire.TCP, address, wire.V5, "unsaved")
		unsaved.Join(wire.Connect{ClientID: "unsaved", Clean: true, Props: []wire.Prop{wire.Num(wire.SessionExpiry, 3600)}})
		unsaved.Subscribe("config/#", 1)
		unsaved.Leave()
		pub := joinClean(t, address, "pub", "")
		pub.Publish(wire.Publish{Topic: "config/deleted", Payload: "old", QoS: 1, Retain: true})
		pub.Publish(wire.Publish{Topic: "config/deleted", QoS: 1, Retain: true})
		pub.Publish(wire.Publish{Topic: "config/command", Payload: "queued", QoS: 1})
		pub.Publish(wire.Publish{Topic: "config/kept", Payload: "new", QoS: 1, Retain: true})
	})
	_, admin := startForImport(t)
	if r, failure := runImport(t, admin, file); failure != "" || r.Retained.Imported != 1 {
		t.Errorf("%s%+v", failure, r)
	}
}

func TestImportSkipsExpiredAndReservedItems(t *testing.T) {
	t.Parallel()
	file := writeMosquittoDB(t, func(address string) {
		leaveCommand(t, address, "waits", "")
		brief := wire.Dial(t, wire.TCP, address, wire.V5, "brief")
		brief.Join(wire.Connect{ClientID: "brief", Props: []wire.Prop{wire.Num(wire.SessionExpiry, 2)}})
		brief.Leave()
		pub := joinClean(t, address, "pub", "")
		pub.Publish(wire.Publish{Topic: "to/waits", Payload: "late", QoS: 1, Retain: true, Props: []wire.Prop{wire.Num(wire.MessageExpiry, 2)}})
		for _, topic := range []string{"$events/nodes/n1/down", "$queue/jobs", "$tenants-sys/acme/$events/x"} {
			pub.Publish(wire.Publish{Topic: topic, Payload: "forged", QoS: 1, Retain: true})
		}
	})
	expired := time.After(3 * time.Second)
	n, admin := startForImport(t)
	<-expired
	r, failure := runImport(t, admin, "--skip-invalid", file)
	if failure != "" || r.Retained.Imported != 0 || r.Retained.Invalid != 3 || r.Sessions.Imported != 1 || r.Messages.Imported != 1 {
		t.Fatalf("%s%+v", failure, r)
	}
	waits := mustResume(t, n.Addr, wire.V5, "waits", "")
	waits.Deliver("to/waits", "command")
	waits.Leave()
}

func TestImportNeedsTheAdminRole(t *testing.T) {
	t.Parallel()
	_, admin := startForImport(t, "admin.token="+strings.Repeat("a", 32), "admin.operator_token="+strings.Repeat("o", 32))
	r, _ := http.NewRequestWithContext(within(t), http.MethodPost, "http://"+admin+"/api/v1/mosquitto-import", strings.NewReader("x"))
	r.Header.Set("Authorization", "Bearer "+strings.Repeat("o", 32))
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	if response.Body.Close(); response.StatusCode != http.StatusForbidden {
		t.Errorf("an operator gets %s", response.Status)
	}
}

// Whenever a crash interrupts an import, repeating it gives each session all its messages once.
func TestInterruptedImportCanBeRepeated(t *testing.T) {
	t.Parallel()
	const devices, commands = 20, 500
	payload := func(n int) string { return fmt.Sprintf("%2000d", n) } // two log entries
	file := writeMosquittoDB(t, func(address string) {
		for i := range devices {
			d, _ := joinPersistent(t, address, wire.V5, fmt.Sprint("device", i), "")
			d.Subscribe("all", 1)
			d.Leave()
		}
		pub := joinClean(t, address, "pub", "")
		for n := range commands {
			pub.Publish(wire.Publish{Topic: "all", Payload: payload(n), QoS: 1})
		}
	})
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	n, admin := startForImport(t)
	for _, delay := range []time.Duration{25, 50, 75, 100, 150} {
		ended := make(chan struct{})
		go func() { // exits when the request ends
			defer close(ended)
			_, _, _ = request(within(t), http.MethodPost, "http://"+admin+"/api/v1/mosquitto-import", string(data))
		}()
		time.Sleep(delay * time.Millisecond)
		n.Kill()
		<-ended
		n.Start()
	}
	r, failure := runImport(t, admin, file)
	if t.Logf("sessions: %+v", r.Sessions); failure != "" {
		t.Fatal(failure)
	}
	for i := range devices {
		d := mustResume(t, n.Addr, wire.V5, fmt.Sprint("device", i), "")
		for n := range commands {
			d.Deliver("all", payload(n))
		}
		d.Leave()
	}
}

// An import into a cluster can be completed even if a node fails while it stores sessions.
func TestImportSurvivesNodeFailure(t *testing.T) {
	tier.SkipInGate(t, "imports twice and waits for a failover")
	t.Parallel()
	const devices, commands = 30, 50
	payload := func(n int) string { return fmt.Sprintf("%4000d", n) } // two RPCs per file
	file := writeMosquittoDB(t, func(address string) {
		pub := joinClean(t, address, "pub", "")
		for i := range devices {
			d, _ := joinPersistent(t, address, wire.V5, fmt.Sprint("device", i), "")
			d.Subscribe(fmt.Sprint("to/", i), 1)
			d.Leave()
			for n := range commands {
				pub.Publish(wire.Publish{Topic: fmt.Sprint("to/", i), Payload: payload(n), QoS: 1})
			}
		}
	})
	data, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	c, ended := start(t, 3), make(chan string, 1)
	go func() { // exits when the request ends
		status, answer, err := request(within(t), http.MethodPost, "http://"+c.admin[0]+"/api/v1/mosquitto-import", string(data))
		ended <- fmt.Sprint(status, " ", string(answer), err)
	}()
	for len(ended) == 0 { // until the first session is stored
		var page adminapi.Page[any]
		if get(within(t), "http://"+c.admin[0]+"/api/v1/sessions", &page) == nil && len(page.Items) > 0 {
			break
		}
	}
	c.kill(2)
	t.Log(<-ended)
	if r, failure := runImport(t, c.admin[1], file); failure != "" || r.Sessions.Imported+r.Sessions.Existing != devices {
		t.Fatalf("%s%+v", failure, r)
	}
	for i := range devices {
		d := mustResume(t, c.addr(i), wire.V5, fmt.Sprint("device", i), "")
		for n := range commands {
			d.Deliver(fmt.Sprint("to/", i), payload(n))
		}
		d.Leave()
	}
}

// The end marker of a persistent session follows its retained messages across a failover.
func TestEndMarkerSurvivesFailover(t *testing.T) {
	t.Parallel()
	const many = 20
	c := start(t, 3)
	pub := joinClean(t, c.addr(0), "pub", "")
	for i := range many {
		pub.Publish(wire.Publish{Topic: fmt.Sprint("state/", i), Payload: "x", QoS: 1, Retain: true})
	}
	var readers []*wire.Conn
	for i := range 12 { // enough that the failed node owns some
		r := wire.Dial(t, wire.TCP, c.addr(1), wire.V5, "reader")
		r.Join(wire.Connect{ClientID: fmt.Sprint("reader", i), Props: []wire.Prop{wire.Num(wire.SessionExpiry, 600), wire.Num(wire.ReceiveMaximum, 2)}})
		r.Subscribe("state/#", 1)
		r.Subscribe(message.EndMarkerTopic, 0)
		readers = append(readers, r)
	}
	c.kill(0)
	for i, r := range readers {
		got := map[string]bool{}
		for p := r.Message(); p.Topic != message.EndMarkerTopic; p = r.Message() {
			got[p.Topic] = true
		}
		if len(got) != many {
			t.Errorf("reader %d has %d topics at the marker", i, len(got))
		}
	}
}
