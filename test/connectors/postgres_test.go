package connectors

import (
	"crypto/x509/pkix"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/testcert"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func startPostgresEndpoint(t *testing.T, e *endpoint) {
	db := database.StartPostgres(t)
	db.Query("CREATE TABLE arrived (n serial, topic text CONSTRAINT known_device CHECK (topic NOT LIKE 'bad/%'), body text)")
	e.link.redirect(db.Addr)
	e.settings = []string{"url=postgres://postgres@" + e.link.address() + "/postgres?sslmode=disable", "out={from: '#', to: arrived, columns: {topic: topic, body: text}}"}
	e.faults = e.postgresFaults(db)
	e.reason, e.injectFaults = "known_device", func() { e.injectPostgresFaults(t, db) }
	go func() { // exits when the test ends
		for last := "0"; t.Context().Err() == nil; time.Sleep(100 * time.Millisecond) {
			rows, _ := db.TryQuery("SELECT n, topic, body FROM arrived WHERE n > " + last + " ORDER BY n")
			for _, row := range rows {
				last = row[0]
				e.record(row[1], row[2])
			}
		}
	}()
}

// post sends a request to the admin API, and returns the body of a successful response.
func (s *site) post(path string, request any) []byte {
	s.t.Helper()
	text, _ := json.Marshal(request)
	response, err := http.Post(fmt.Sprintf("http://%s/api/v1/%s", s.node.AdminAddr(), path), "application/json", strings.NewReader(string(text)))
	if err != nil {
		s.t.Fatal(err)
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	if response.StatusCode/100 != 2 {
		s.t.Fatalf("%s: status %d: %s", path, response.StatusCode, body)
	}
	return body
}

// drain waits until the backlog is empty and the given number of messages are dead letters.
func (s *site) drain(deadLetters uint64) {
	s.t.Helper()
	s.published = map[string][]string{}
	s.expectDelivery(nil, deadLetters)
}

// expectFailure waits until the connector and its test both fail with the given text.
func (s *site) expectFailure(text string) {
	s.t.Helper()
	waitUntil(s.t, "the connector fails with: "+text, func() bool {
		d := s.state()
		return d.State == "waiting" && strings.Contains(d.Error, text)
	})
	if status, body := s.callAPI("POST", "/try"); status != http.StatusConflict {
		s.t.Errorf("the connector test gave %d %s, want a failure", status, body)
	}
}

// readReasons returns the reasons of the dead letters, without consuming them.
func (s *site) readReasons() string {
	s.t.Helper()
	response, err := http.Get(fmt.Sprintf("http://%s/api/v1/queues/connector.far.dlq/messages", s.node.AdminAddr()))
	if err != nil {
		s.t.Fatal(err)
	}
	defer response.Body.Close()
	body, _ := io.ReadAll(response.Body)
	return string(body)
}

func expectText(t *testing.T, got string, want ...string) {
	t.Helper()
	if got != strings.Join(want, "\n") {
		t.Errorf("got:\n%s\nwant:\n%s", got, strings.Join(want, "\n"))
	}
}

func expectParts(t *testing.T, got string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(got, part) {
			t.Errorf("%q is missing from:\n%s", part, got)
		}
	}
}

// postgresTest is a test that shares a server with others, and so uses its own table names.
type postgresTest struct {
	*testing.T
	db *database.Postgres
}

func (t postgresTest) query(sql string) string {
	t.Helper()
	rows, err := t.db.TryQuery(sql)
	if err != nil {
		t.Fatal(err)
	}
	var lines []string
	for _, row := range rows {
		lines = append(lines, strings.Join(row, "|"))
	}
	return strings.Join(lines, "\n")
}

func (t postgresTest) expectRows(sql string, want ...string) {
	t.Helper()
	expectText(t.T, t.query(sql), want...)
}

func (t postgresTest) startSite(out string) *site {
	return startSite(t.T, "url="+t.db.URL(), "out="+out)
}

func TestPostgres(t *testing.T) {
	t.Parallel()
	db := database.StartPostgres(t)
	for name, test := range map[string]func(postgresTest){
		"default table":     postgresTest.checkDefaultTable,
		"conversions":       postgresTest.checkConversions,
		"upserts":           postgresTest.checkUpserts,
		"publisher":         postgresTest.checkPublisher,
		"redrive":           postgresTest.checkRedrive,
		"broken table":      postgresTest.checkBrokenTable,
		"altered column":    postgresTest.checkAlteredColumn,
		"many rejections":   postgresTest.checkManyRejections,
		"lost commit":       postgresTest.checkLostCommit,
		"delay and seek":    postgresTest.checkDelayAndSeek,
		"delay keeps none":  postgresTest.checkDelayKeepsNothing,
		"reverted disk":     postgresTest.checkRevertedDisk,
		"PgBouncer":         postgresTest.checkPgBouncer,
		"silent host":       postgresTest.checkSilentHost,
		"failing rewrite":   postgresTest.checkFailingRewrite,
		"lost rows":         postgresTest.checkLostRows,
		"cloned directory":  postgresTest.checkClonedDirectory,
		"slow statements":   postgresTest.checkSlowStatements,
		"suggested table":   postgresTest.checkSuggestedTable,
		"synchronous write": postgresTest.checkSynchronousCommit,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(postgresTest{t, db})
		})
	}
}

func (t postgresTest) checkDefaultTable() {
	s := t.startSite("# -> messages")
	const quotes = `it's "quoted"; -- {a,b} \`
	for _, payload := range []string{`{"celsius": 21.7}`, quotes, "\x00\xff", "", `{"nul":"\u0000"}`, "7"} {
		s.publish(quotes, payload)
	}
	s.drain(1)
	t.expectRows("SELECT payload, encode(raw, 'escape') FROM messages WHERE time > now() - interval '1 hour' AND topic = $$"+quotes+"$$",
		`{"celsius": 21.7}|NULL`, "NULL|"+quotes+`\`, `NULL|\000\377`, "NULL|", "7|NULL")
	expectParts(t.T, s.readReasons(), "table messages", "22P05") // jsonb cannot hold a NUL
}

// The server converts all values, so that none is rounded, truncated or wrapped.
func (t postgresTest) checkConversions() {
	t.query(`CREATE SCHEMA plant; CREATE DOMAIN plant.code AS varchar(3);
		CREATE TABLE plant."Values" (n serial, i int, f real, s varchar(3), c char(2), d plant.code, "At" timestamptz, j jsonb, a text[], b bytea)`)
	s := t.startSite("{from: v, to: plant.Values, columns: {i: payload.i, f: payload.f, s: payload.s, c: payload.c, d: payload.d, At: payload.at, j: payload.j, a: payload.a, b: payload.b}}")
	bad := []string{`{"i":21.7}`, `{"i":3000000000}`, `{"f":"unavailable"}`, `{"s":"long"}`, `{"d":"long"}`, `{"at":"999999-01-01T00:00:00Z"}`, `{"s":"\u0000"}`, `{"i":`}
	s.publish("v", `{"i":21.0,"f":21.7,"s":"abc","c":"de","at":"2026-03-14T10:30:00+01:00","j":"ON","a":["x,\"y\\",null,"NULL",1],"b":"\\x"}`)
	for _, payload := range bad {
		s.publish("v", payload)
	}
	s.publish("v", `{"i":"5","j":{"big":18446744073709551615}}`)
	s.drain(uint64(len(bad)))
	t.expectRows(`SELECT i, f, s, c, "At", j, a, b FROM plant."Values" ORDER BY n`,
		`21|21.7|abc|de|2026-03-14 09:30:00+00|"ON"|{"x,\"y\\",NULL,"NULL",1}|\x5c78`, `5|NULL|NULL|NULL|NULL|{"big": 18446744073709551615}|NULL|NULL`)
	expectParts(t.T, s.readReasons(), "21.7", "out of range", "unavailable", "too long", "not valid JSON")
}

// The last value wins within a batch and across routes. The rows of a message succeed or fail
// together.
func (t postgresTest) checkUpserts() {
	t.query("CREATE TABLE latest (room text PRIMARY KEY, celsius int CHECK (celsius < 100))")
	settings := []string{"url=" + t.db.URL(), `out=[{from: room/+, to: latest, key: room, columns: {room: "levels[1]", celsius: payload}},
		{from: house, to: latest, key: [room], each: toPairs(payload), columns: {room: "item[0]", celsius: "item[1]"}}]`}
	s := startSite(t.T, append(settings, "paused=true")...)
	for _, m := range [][2]string{{"room/a", "1"}, {"room/a", "2"}, {"house", `{"a":3,"b":3,"c":3}`}, {"room/b", "4"}, {"house", `{"c":5,"d":500}`}} {
		s.publish(m[0], m[1])
	}
	s.reload(farSettings(settings...)...)
	s.drain(1)
	t.expectRows("SELECT * FROM latest ORDER BY room", "a|3", "b|4", "c|3")
}

func (t postgresTest) checkPublisher() {
	t.query("CREATE TABLE authors (n serial, client text, qos int, claimed text, retain bool)")
	s := t.startSite(`{from: a, to: authors, columns: {client: client_id, qos: qos, claimed: 'properties["publisher-client-id"]', retain: retain}}`)
	s.publisher.Publish(wire.Publish{Topic: "a", QoS: 1, Retain: true, Payload: "1", Props: []wire.Prop{wire.User("publisher-client-id", "other"), wire.User("publisher-username", "other")}})
	durable := wire.Dial(t.T, "tcp", s.node.Addr("mqtt").String(), 4, "meter")
	durable.Join(wire.Connect{Version: 4, ClientID: "meter", Will: &wire.Will{Topic: "a", QoS: 1}})
	durable.Publish(wire.Publish{Topic: "a", QoS: 2}) // passes through the outbox
	durable.Close()
	waitUntil(t.T, "the will is written", func() bool { return s.state().Sent >= 3 })
	t.expectRows("SELECT client, qos, claimed, retain FROM authors WHERE client IS NOT NULL ORDER BY n", "publisher|1|other|t", "meter|2|NULL|f", "meter|1|NULL|f")
}

// A dead letter is redriven through corrected routes, and keeps its time of arrival.
func (t postgresTest) checkRedrive() {
	t.query("CREATE TABLE redriven (time timestamptz, client text, volts real)")
	route := "{from: a, to: redriven, where: payload.skip == nil, columns: {time: time, client: client_id, volts: %s}}"
	s := t.startSite(fmt.Sprintf(route, "payload.millivolts / 1000"))
	for _, payload := range []string{`{"mv":2985}`, `{"skip":1}`, `{"millivolts":3000}`} {
		s.publish("a", payload)
	}
	s.drain(1)
	expectParts(t.T, s.readReasons(), "column volts", "missing or null")
	if d := s.state(); d.Filtered != 1 || d.Sent != 1 {
		t.Errorf("%d filtered and %d sent, want one each", d.Filtered, d.Sent)
	}
	time.Sleep(5 * time.Millisecond)
	s.post("queues/connector.far.dlq/redrive", struct{}{}) // fails a second time
	s.drain(1)
	s.reload(farSettings("url="+t.db.URL(), "out="+fmt.Sprintf(route, "payload.mv / 1000"))...)
	s.post("queues/connector.far.dlq/redrive", struct{}{})
	s.drain(0)
	t.expectRows("SELECT client, volts FROM redriven ORDER BY time, volts", "publisher|2.985", "publisher|3")

	// A client cannot claim another identity by publishing to the dead-letter queue.
	s.publisher.Publish(wire.Publish{Topic: "$queue/connector.far.dlq/a", Payload: `{"mv":1000}`, QoS: 1,
		Props: []wire.Prop{wire.User("publisher-client-id", "other"), wire.User("publisher-username", "other")}})
	s.post("queues/connector.far.dlq/redrive", struct{}{})
	s.drain(0)
	t.expectRows("SELECT client FROM redriven WHERE volts = 1", "publisher")
}

// Problems of the table keep the backlog.
func (t postgresTest) checkBrokenTable() {
	t.query("CREATE ROLE writer LOGIN PASSWORD 'se cr@t'; CREATE SCHEMA writer AUTHORIZATION writer")
	s := startSite(t.T, "url=postgres://"+t.db.Addr+"/postgres?search_path=writer", "username=writer", "password_file="+writeFile(t.T, "se cr@t\n", 0o600),
		"out={from: a, to: later, key: k, columns: {k: payload}}")
	s.publish("a", "1")
	for _, step := range [][2]string{
		{"table later does not exist", "CREATE TABLE writer.later (other int NOT NULL)"},
		{`no column "k"`, "ALTER TABLE writer.later ADD k int UNIQUE"},
		{"permission denied", "GRANT ALL ON writer.later TO writer"},
	} {
		s.expectFailure(step[0])
		t.query(step[1])
		s.callAPI("POST", "/try")
	}
	waitUntil(t.T, "the required column is reported", func() bool { return strings.Contains(s.state().Error, "no value for a required column") })
	t.query("ALTER TABLE writer.later DROP other")
	s.callAPI("POST", "/try")
	s.drain(0)
	t.query("REVOKE ALL ON writer.later FROM writer")
	s.publish("a", "2")
	s.expectFailure("permission denied")
	t.query("GRANT ALL ON writer.later TO writer")
	s.callAPI("POST", "/try")
	s.drain(0)
	// A policy has the error code of a missing permission, but applies to one row.
	t.query("ALTER TABLE writer.later ENABLE ROW LEVEL SECURITY; CREATE POLICY small ON writer.later USING (k < 10)")
	s.publish("a", "10")
	s.publish("a", "3")
	s.drain(1)
	t.expectRows("SELECT k FROM writer.later ORDER BY k", "1", "2", "3")
}

// Values are encoded for the current type of their column. The queue cannot be deleted, because
// later messages would be lost.
func (t postgresTest) checkAlteredColumn() {
	t.query("CREATE TABLE altered (n serial, v jsonb)")
	s := t.startSite("{from: altered, to: altered, columns: {v: text}}")
	s.publish("altered", "before")
	s.drain(0)
	t.query("ALTER TABLE altered ALTER v TYPE text")
	request, _ := http.NewRequest("DELETE", fmt.Sprintf("http://%s/api/v1/queues/connector.far", s.node.AdminAddr()), nil)
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	if response.Body.Close(); response.StatusCode != http.StatusConflict {
		t.Errorf("deleting the connector's queue gave status %d", response.StatusCode)
	}
	s.publish("altered", "after")
	s.drain(0)
	t.expectRows("SELECT v FROM altered ORDER BY n", `"before"`, "after")
}

// Rejections do not cost a round trip each, which would exceed the time limit of the test. A
// deferred constraint rejects only its own message.
func (t postgresTest) checkManyRejections() {
	t.query("CREATE TABLE few (n int CHECK (n % 2 = 0) UNIQUE DEFERRABLE INITIALLY DEFERRED)")
	link := newShapedLink(t.T, t.db.Addr)
	link.delay.Store(int64(50 * time.Millisecond))
	s := startSite(t.T, "url=postgres://postgres@"+link.address()+"/postgres?sslmode=disable", "out={from: a, to: few, columns: {n: payload}}")
	for i := range 601 {
		s.publish("a", strconv.Itoa(i%600))
	}
	s.drain(301)
	t.expectRows("SELECT count(*), max(n) FROM few", "300|598")
}

// A batch is not written again if the response to its commit is lost.
func (t postgresTest) checkLostCommit() {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { ln.Close() })
	var commits atomic.Int64
	relay := func(near net.Conn) {
		defer near.Close()
		far, err := net.Dial("tcp", t.db.Addr)
		if err != nil {
			return
		}
		go func() { // exits when near closes
			_, _ = io.Copy(far, near)
			far.Close()
		}()
		buf := make([]byte, 64<<10)
		for n, err := far.Read(buf); err == nil; n, err = far.Read(buf) {
			if strings.Contains(string(buf[:n]), "COMMIT\x00") && commits.Add(1)%2 == 1 {
				return
			}
			_, _ = near.Write(buf[:n])
		}
	}
	go func() { // exits when the listener closes
		for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
			go relay(conn) // exits when either side closes
		}
	}()
	t.query("CREATE TABLE once (n int)")
	s := startSite(t.T, "url=postgres://postgres@"+ln.Addr().String()+"/postgres?sslmode=disable", "out={from: a, to: once, columns: {n: payload}}")
	for i := range 30 {
		if s.publish("a", strconv.Itoa(i)); i%10 == 9 {
			s.drain(0)
		}
	}
	t.expectRows("SELECT count(*), count(DISTINCT n) FROM once", "30|30")
}

// A delayed message is written after later ones, and a seek writes all messages again.
func (t postgresTest) checkDelayAndSeek() {
	t.query("CREATE TABLE jobs (n serial, job text)")
	s := startSite(t.T, "url="+t.db.URL(), "out=a -> unused_jobs")
	s.post("queues", map[string]any{"name": "jobs", "settings": map[string]any{"partitions": 1, "retention": "log"}})
	s.reload(farSettings("url="+t.db.URL(), "out={from: $queue/jobs, to: jobs, columns: {job: payload}}")...)
	awaitRows := func(want string) {
		waitUntil(t.T, "the table has "+want, func() bool { return t.query("SELECT string_agg(job, ' ' ORDER BY job) FROM jobs") == want })
	}
	s.waitForState("sending")
	s.publisher.Publish(wire.Publish{Topic: "$queue/jobs/a", Payload: "delayed", QoS: 1, Props: []wire.Prop{wire.User("delay", "500ms")}})
	s.publish("$queue/jobs/b", "prompt")
	awaitRows("delayed prompt")
	s.post("queues/jobs/groups/connector.far/seek", adminapi.Seek{To: "earliest"})
	awaitRows("delayed delayed prompt prompt")
}

// A delayed message keeps no later ones beyond keep_written.
func (t postgresTest) checkDelayKeepsNothing() {
	t.query("CREATE TABLE large_jobs (topic text)")
	s := startSite(t.T, "url="+t.db.URL(), "out=a -> unused_large_jobs")
	s.post("queues", map[string]any{"name": "jobs", "settings": map[string]any{"partitions": 1}})
	s.reload(farSettings("url="+t.db.URL(), "keep_written=1ms", "out={from: $queue/jobs, to: large_jobs, columns: {topic: topic}}")...)
	s.waitForState("sending")
	s.publisher.Publish(wire.Publish{Topic: "$queue/jobs/a", Payload: "delayed", QoS: 1, Props: []wire.Prop{wire.User("delay", "1h")}})
	const total = 8 << 20
	for range total >> 18 {
		s.publisher.Publish(wire.Publish{Topic: "$queue/jobs/b", Payload: strings.Repeat("x", 1<<18), QoS: 1})
	}
	waitUntil(t.T, "the written messages have left the disk", func() bool {
		s.publish("$queue/jobs/b", "each transaction releases older messages")
		var queue adminapi.Queue
		response, err := http.Get(fmt.Sprintf("http://%s/api/v1/queues/jobs", s.node.AdminAddr()))
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		return json.NewDecoder(response.Body).Decode(&queue) == nil && queue.Bytes > 0 && queue.Bytes < total/4
	})
}

// New messages are written even if they reuse the offsets of messages that the node has lost.
func (t postgresTest) checkRevertedDisk() {
	t.query("CREATE TABLE reverted (n serial, body text)")
	settings := []string{"url=" + t.db.URL(), "out={from: a, to: reverted, columns: {body: payload}}"}
	s := startSite(t.T, settings...)
	dir, snapshot := strings.TrimPrefix(s.base[0], "node.data_dir="), t.TempDir()
	for _, body := range []string{"first", "second", "third"} {
		s.publish("a", body)
		s.drain(0)
		s.stop()
		var err error
		if body == "first" {
			err = os.CopyFS(snapshot, os.DirFS(dir))
		} else if err = os.RemoveAll(dir); err == nil {
			err = os.CopyFS(dir, os.DirFS(snapshot))
		}
		if err != nil {
			t.Fatal(err)
		}
		s.restart(farSettings(settings...)...)
		s.publisher = s.join("publisher")
	}
	t.expectRows("SELECT body FROM reverted ORDER BY n", "first", "second", "third")
}

// More senders than PgBouncer has server connections write each message once, despite rejections.
func (t postgresTest) checkPgBouncer() {
	t.query("CREATE TABLE pooled (n int CHECK (n % 10 > 0))")
	s := startSite(t.T, "url=postgres://postgres@"+t.db.StartPgBouncer()+"/postgres?sslmode=disable", "partitions=4", "out={from: +, to: pooled, columns: {n: payload}}")
	for i := range 200 {
		s.publish(strconv.Itoa(i%16), strconv.Itoa(i))
	}
	s.drain(20)
	t.expectRows("SELECT count(*), count(DISTINCT n) FROM pooled", "180|180")
}

// A host that accepts connections but never answers does not hide the next one.
func (t postgresTest) checkSilentHost() {
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	t.query("CREATE TABLE second_host (n int)")
	s := startSite(t.T, "url=postgres://postgres@"+silent.Addr().String()+","+t.db.Addr+"/postgres?sslmode=disable", "timeout=2s", "out={from: a, to: second_host, columns: {n: payload}}")
	s.publish("a", "1")
	s.drain(0)
}

// hasAlarm reports whether the node has an alarm with the given code and part of a text.
func (s *site) hasAlarm(code, text string) bool {
	response, err := http.Get(fmt.Sprintf("http://%s/api/v1/overview", s.node.AdminAddr()))
	if err != nil {
		s.t.Fatal(err)
	}
	defer response.Body.Close()
	var overview struct{ Alarms []adminapi.Alarm }
	return json.NewDecoder(response.Body).Decode(&overview) == nil &&
		slices.ContainsFunc(overview.Alarms, func(a adminapi.Alarm) bool { return a.Code == code && strings.Contains(a.Text, text) })
}

// After a restore, the lost rows are written again, but not the dead letters. Without keep_written,
// an alarm has their number. Both work after a restart, and without a new message.
func (t postgresTest) checkLostRows() {
	for _, keep := range []string{"1h", "0s"} {
		schema := "kept_" + keep
		t.query(fmt.Sprintf("CREATE SCHEMA %[1]s; CREATE TABLE %[1]s.readings (n int CHECK (n <> 15))", schema))
		settings := []string{"url=" + t.db.URL() + "?search_path=" + schema, "keep_written=" + keep, "out={from: a, to: readings, where: payload != 16, columns: {n: payload}}"}
		s := startSite(t.T, settings...)
		for i := range 30 {
			if s.publish("a", strconv.Itoa(i)); i == 9 {
				s.drain(0)
				t.query(fmt.Sprintf("CREATE TABLE %[1]s.backup AS TABLE %[1]s.millrace_progress", schema))
			}
		}
		s.drain(1)
		s.stop()
		t.query(fmt.Sprintf(`DELETE FROM %[1]s.readings WHERE n > 9; ALTER TABLE %[1]s.readings DROP CONSTRAINT readings_n_check;
			TRUNCATE %[1]s.millrace_progress; INSERT INTO %[1]s.millrace_progress TABLE %[1]s.backup`, schema))
		s.restart(farSettings(settings...)...)
		count, want := "SELECT count(*), count(DISTINCT n) FROM "+schema+".readings", "29|29"
		if keep == "0s" {
			waitUntil(t.T, "the loss is reported", func() bool { return s.hasAlarm("connector_lost_rows", " 18 messages") })
			want = "11|11"
		} else {
			waitUntil(t.T, "the rows are back", func() bool { return t.query(count) == "28|28" })
		}
		s.publisher = s.join("publisher")
		s.publish("a", "30")
		s.drain(1)
		t.expectRows(count, want)
	}
}

// Lost rows that the restored database refuses become dead letters, and hold up no others.
func (t postgresTest) checkFailingRewrite() {
	t.query("CREATE SCHEMA restored; CREATE TABLE restored.readings (n int)")
	s := startSite(t.T, "url="+t.db.URL()+"?search_path=restored", "out={from: a, to: readings, columns: {n: payload}}")
	for i := range 20 {
		s.publish("a", strconv.Itoa(i))
	}
	s.drain(0)
	t.query(`TRUNCATE restored.millrace_progress, restored.readings; ALTER TABLE restored.readings ADD CHECK (n <> 5);
		CREATE FUNCTION restored.fail() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE SQLSTATE '55000'; END $$;
		CREATE TRIGGER fail BEFORE INSERT ON restored.readings FOR EACH ROW WHEN (NEW.n = 10) EXECUTE FUNCTION restored.fail()`)
	s.publish("a", "20")
	s.drain(2)
	t.expectRows("SELECT count(*), count(DISTINCT n) FROM restored.readings", "19|19")
	t.query("DROP TRIGGER fail ON restored.readings; ALTER TABLE restored.readings ADD site text DEFAULT 'north' NOT NULL; ALTER TABLE restored.readings ALTER site DROP DEFAULT")
	if status, body := s.callAPI("POST", "/try"); status != http.StatusConflict || !strings.Contains(string(body), "required column") {
		t.Errorf("with a required column that has no value, the connector test gave %d %s", status, body)
	}
}

// Copies of a data directory that has already written rows skip nothing, and the operator is told.
func (t postgresTest) checkClonedDirectory() {
	t.query("CREATE TABLE cloned (body text CHECK (body <> 'rejected'))")
	settings := []string{"url=" + t.db.URL(), "out={from: a, to: cloned, columns: {body: payload}}"}
	north, south := startSite(t.T, settings...), startSite(t.T, settings...)
	north.publish("a", "image")
	north.drain(0)
	north.stop()
	south.stop()
	from, to := strings.TrimPrefix(north.base[0], "node.data_dir="), strings.TrimPrefix(south.base[0], "node.data_dir=")
	if err := errors.Join(os.RemoveAll(to), os.CopyFS(to, os.DirFS(from))); err != nil {
		t.Fatal(err)
	}
	south.restart(farSettings(append(settings, "paused=true")...)...)
	north.restart(farSettings(settings...)...)
	for _, s := range []*site{south, north} {
		s.publisher = s.join("publisher")
		for range 5 {
			s.publish("a", map[*site]string{north: "rejected", south: "south"}[s])
		}
	}
	north.drain(5)
	north.publish("a", "rejected") // its transaction records that the first five are settled
	north.drain(6)
	south.reload(farSettings(settings...)...)
	south.drain(0)
	north.publish("a", "north")
	north.drain(6)
	t.expectRows("SELECT body, count(*) FROM cloned GROUP BY 1 ORDER BY 1", "image|1", "north|1", "south|5")
	waitUntil(t.T, "the copy is reported", func() bool { return north.hasAlarm("connector_shared_progress", "millrace data new-identity") })
}

// A batch that exceeds the timeout is sent again in smaller parts.
func (t postgresTest) checkSlowStatements() {
	t.query(`CREATE TABLE slow (n int);
		CREATE FUNCTION delay_batch() RETURNS trigger LANGUAGE plpgsql AS
			'BEGIN PERFORM pg_sleep(600) FROM added HAVING count(*) > 8; RETURN NULL; END';
		CREATE TRIGGER delay AFTER INSERT ON slow REFERENCING NEW TABLE AS added EXECUTE FUNCTION delay_batch()`)
	settings := []string{"url=" + t.db.URL(), "out={from: a, to: slow, columns: {n: payload}}", "timeout=1s"}
	s := startSite(t.T, append(settings, "paused=true")...)
	for i := range 15 {
		s.publish("a", strconv.Itoa(i))
	}
	s.reload(farSettings(settings...)...)
	s.drain(0)
	t.expectRows("SELECT count(*), count(DISTINCT n) FROM slow", "15|15")
}

// The preview writes nothing, and the table that it suggests accepts the backlog.
func (t postgresTest) checkSuggestedTable() {
	s := t.startSite("{from: z/+, to: suggested, where: payload.t != nil, key: room, columns: {room: 'levels[1]', time: time, t: payload.t * 1, open: payload.open, client: client_id}}")
	s.base[3] = "history.enabled=true"
	s.restart(farSettings("url="+t.db.URL(), "out="+s.state().Out[0])...)
	s.publisher = s.join("publisher")
	for i, payload := range []string{`{"t":21}`, `{"t":21.5,"open":true}`, `{}`, `{"t":"unavailable"}`} {
		s.publish(fmt.Sprint("z/", i), payload)
	}
	var preview adminapi.ConnectorPreview
	if err := json.Unmarshal(s.post("connectors/far/preview", struct{}{}), &preview); err != nil {
		t.Fatal(err)
	}
	r := preview.Routes[0]
	if r.Messages != 4 || r.Filtered != 1 || len(r.Errors) != 1 || len(r.Rows) != 2 || fmt.Sprint(r.Rows[0].Values[2:]) != "[21.5 true publisher]" {
		t.Fatalf("unexpected preview %+v", r)
	}
	t.query(r.CreateTable)
	s.callAPI("POST", "/try")
	s.drain(1)
	t.expectRows("SELECT room, t, open, pg_typeof(time) FROM suggested ORDER BY room", "0|21|NULL|timestamp with time zone", "1|21.5|t|timestamp with time zone")
}

func (t postgresTest) checkSynchronousCommit() {
	t.query(`CREATE TABLE synced (n int, mode text DEFAULT current_setting('synchronous_commit'),
		idle text DEFAULT current_setting('idle_in_transaction_session_timeout'))`)
	s := startSite(t.T, "url="+t.db.URL()+"?synchronous_commit=off", "out={from: a, to: synced, columns: {n: payload}}")
	s.publish("a", "1")
	s.drain(0)
	t.expectRows("SELECT mode, idle FROM synced", "on|160s")
}

func TestPostgresVerifiesTLS(t *testing.T) {
	t.Parallel()
	ca, dir, db := testcert.NewCA("database"), t.TempDir(), database.NewPostgres(t)
	if err := testcert.WriteFiles(testcert.Issue(ca, pkix.Name{CommonName: "db"}, "127.0.0.1"), filepath.Join(dir, "server.crt"), filepath.Join(dir, "server.key")); err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{"server.crt", "server.key"} {
		content, _ := os.ReadFile(filepath.Join(dir, name))
		db.WriteFile(name, content)
	}
	db.Start()
	settings := []string{"url=" + db.URL(), "out=# -> messages", "tls.ca=" + writeFile(t, string(testcert.PEM(ca)), 0o600)}
	s := startSite(t, settings...)
	s.publish("a", "1")
	s.expectFailure("refused TLS")
	db.Kill()
	db.Start("ssl=on")
	s.reload(farSettings(append(settings[:2:2], "tls.ca="+writeFile(t, string(testcert.PEM(testcert.NewCA("other"))), 0o600))...)...)
	s.expectFailure("unknown authority")
	s.reload(farSettings(settings...)...)
	s.drain(0)
	expectText(t, db.Query("SELECT count(*) FROM messages"), "1")
}
