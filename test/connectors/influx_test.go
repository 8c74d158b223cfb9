package connectors

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/test/support/database"
	"github.com/millrace-mq/millrace/test/support/wire"
)

func startInfluxEndpoint(t *testing.T, e *endpoint) {
	db := database.StartInflux(t)
	// The first point makes the field a float, so the server rejects strings.
	response, err := http.Post("http://"+db.Addr+"/write?db=iot", "text/plain", strings.NewReader(fmt.Sprintf("bad body=1\nbad body=1 %d", time.Now().Add(time.Hour).UnixNano())))
	if err != nil {
		t.Fatal(err)
	}
	response.Body.Close()
	e.link.redirect(db.Addr)
	e.faults = e.httpFaults(t, db.Addr)
	e.injectFaults = func() { e.injectHTTPFaults(t, db.Addr) }
	const route = "{from: %s/#, to: %[1]s, tags: {topic: topic}, columns: {n: 1, body: text}, types: {body: string}}"
	e.settings = []string{"url=http://" + e.link.address() + "/write?db=iot", "format=influx", "out=[" + fmt.Sprintf(route, "ok") + "," + fmt.Sprintf(route, "bad") + "," + fmt.Sprintf(route, "odd") + "]"}
	e.reason = "field type conflict"
	go func() { // exits when the test ends
		for seen := map[string]bool{}; t.Context().Err() == nil; time.Sleep(100 * time.Millisecond) {
			all, _ := db.TryQuery("SELECT n FROM ok")
			all = slices.DeleteFunc(all, func(point []string) bool { return seen[point[0]] })
			// Read few points at a time, because InfluxDB builds each response in memory.
			for points := range slices.Chunk(all, 40) {
				rows, err := db.TryQuery(fmt.Sprintf("SELECT topic, body FROM ok WHERE time >= %s AND time <= %s", points[0][0], points[len(points)-1][0]))
				if err != nil {
					break
				}
				for _, row := range rows {
					if !seen[row[0]] && slices.ContainsFunc(points, func(p []string) bool { return p[0] == row[0] }) {
						seen[row[0]] = e.record(row[1], row[2])
					}
				}
			}
		}
	}()
}

func TestInflux(t *testing.T) {
	t.Parallel()
	db := database.StartInflux(t)
	start := func(t *testing.T, out string, more ...string) *site {
		return startSite(t, append(more, "url=http://"+db.Addr+"/write?db=iot", "format=influx", "out="+out)...)
	}
	withoutTimes := func(statement string) string {
		return regexp.MustCompile(`(?m)^\d+\|`).ReplaceAllString(db.Query(statement), "")
	}

	// Without declared types, the first message would make the server reject the others.
	t.Run("stable types", func(t *testing.T) {
		s := start(t, "{from: a, to: typed, columns: {watts: payload.w, state: payload.s, count: payload.n, 'on': payload.on}, types: {state: string, count: integer, 'on': boolean}}")
		for _, payload := range []string{`{"w":"unavailable"}`, `{"w":12,"s":1,"n":3.0,"on":true}`, `{"w":12.5,"s":"ON"}`, `{"n":1.5}`, `{}`} {
			s.publish("a", payload)
		}
		s.drain(2)
		expectText(t, withoutTimes(`SELECT watts, state, "count", "on" FROM typed`), "12|1|3|true", "12.5|ON|<nil>|<nil>")
		expectText(t, db.Query("SHOW FIELD KEYS FROM typed"), "count|integer", "on|boolean", "state|string", "watts|float")
		expectParts(t, s.readReasons(), "column watts", "unavailable", "declare another type")
	})

	t.Run("escaping", func(t *testing.T) {
		s := start(t, "{from: a, to: 'odd, name', tags: {'a tag': payload.tag}, columns: {'x=y': payload.text}, types: {'x=y': string}}")
		for _, payload := range []string{`{"tag":"a b,c=\"d","text":"say \"hi\",\n\\"}`, `{"tag":"a\nb","text":""}`, `{"tag":"a\\","text":""}`, `{"tag":"","text":"plain"}`} {
			s.publish("a", payload)
		}
		s.drain(2)
		expectText(t, withoutTimes(`SELECT "a tag", "x=y" FROM "odd, name"`), `a b,c="d|say "hi",\n\`, "<nil>|plain")
	})

	// Points of the same millisecond are all kept, and a repeated point overwrites the first copy.
	t.Run("timestamps", func(t *testing.T) {
		const route = "{from: $queue/burst, to: burst, each: payload, columns: {n: item}}"
		s := start(t, "{from: a, to: dated, columns: {time: 'parseTime(payload, \"s\")', n: 1}}")
		s.publish("a", "1773480600")
		s.drain(0)
		expectText(t, db.Query("SELECT n FROM dated"), "1773480600000000000|1")
		s.post("queues", map[string]any{"name": "burst", "settings": map[string]any{"partitions": 1, "retention": "log"}})
		settings := farSettings("url=http://"+db.Addr+"/write?db=iot", "format=influx", "out="+route)
		s.reload(settings...)
		s.waitForState("sending")
		var burst [][]byte
		for i := range 15 {
			burst = append(burst, wire.Publish{Topic: "$queue/burst", Payload: "[1,2]", QoS: 1, ID: uint16(100 + i)}.Bytes(5))
		}
		s.publisher.Write(slices.Concat(burst...))
		waitUntil(t, "the burst is written", func() bool { return s.state().Sent == 15 })
		s.restart(settings...)
		s.waitForState("sending")
		s.post("queues/burst/groups/connector.far/seek", adminapi.Seek{To: "earliest"})
		waitUntil(t, "the burst is written again", func() bool { return s.state().Sent >= 15 })
		expectText(t, db.Query("SELECT count(n) FROM burst"), "0|30")
	})

	t.Run("missing database", func(t *testing.T) {
		settings := []string{"format=influx", "out={from: a, to: m, columns: {n: payload}}"}
		s := startSite(t, append(settings, "url=http://"+db.Addr+"/write")...)
		s.publish("a", "1")
		s.expectFailure("database is required")
		s.reload(farSettings(append(settings, "url=http://"+db.Addr+"/write?db=later")...)...)
		s.expectFailure("database not found")
		db.Query("CREATE DATABASE later")
		s.callAPI("POST", "/try")
		s.drain(0)
		expectText(t, db.Query("SELECT count(n) FROM later..m"), "0|1")
	})
}

func TestNDJSONHasOneLinePerRow(t *testing.T) {
	t.Parallel()
	bodies := make(chan string, 10)
	hook := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		bodies <- string(body)
	}))
	defer hook.Close()
	s := startSite(t, "url="+hook.URL, "format=ndjson", "out=[{from: a, each: payload, columns: {n: item}}, b -> c]")
	for _, m := range [][3]string{
		{"a", "[1,2]", `^{"n":1}\n{"n":2}\n$`},
		{"b", "{\n\"on\": true}", `^{"id":"[\w-]+","time":"[^"]+Z","topic":"c","payload":{"on":true},"payload_base64":null}\n$`},
	} {
		s.publish(m[0], m[1])
		s.drain(0)
		if body := <-bodies; !regexp.MustCompile(m[2]).MatchString(body) {
			t.Errorf("got %q, want a match for %s", body, m[2])
		}
	}
}

// Every type of connector that forwards messages can filter and reshape them. A route that filters
// out a message leaves it to the next route.
func TestMessagesAreFilteredAndReshaped(t *testing.T) {
	for _, name := range []string{"bridge", "exactly once", "webhook", "webhook batch", "Kafka", "program"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			e, to := &endpoint{link: newShapedLink(t, ""), received: map[string][]string{}}, ""
			if connectorTypes[name](t, e); name == "Kafka" {
				to = "to: ok, "
			}
			s := startSite(t, append(e.settings, fmt.Sprintf(`out=[{from: ok/+, %swhere: payload.n > 1, columns: {room: "levels[1]", n: payload.n}},
			{from: ok/+, %[1]seach: payload.list, where: item > 0}, {from: ok/+, %[1]swhere: payload.n == 0}]`, to))...)
			for _, payload := range []string{`{"n":2}`, `{"n":1}`, `{"n":1,"list":[3,0,4]}`, `{"n":"many"}`, `{"n": 0}`} {
				s.publish("ok/hall", payload)
			}
			s.published["ok/hall"] = []string{`{"room":"hall","n":2}`, "[3,4]", `{"n": 0}`}
			s.expectDelivery(e, 1)
			if d := s.state(); d.Filtered != 1 {
				t.Errorf("%d messages were filtered out, want 1", d.Filtered)
			}
		})
	}
}

// A backlog whose rows exceed the sender's buffer is transformed in parts, without a gap.
func TestLargeRowsAreSentInParts(t *testing.T) {
	t.Parallel()
	e := &endpoint{link: newShapedLink(t, ""), received: map[string][]string{}}
	startProgramEndpoint(t, e)
	settings := append(e.settings, `out={from: ok/+, columns: {n: payload, pad: 'repeat("x", 500000)'}}`)
	s := startSite(t, append(settings, "paused=true")...)
	s.publishNumbers(25, 1)
	for i := range 25 {
		s.published["ok/0"][i] = `{"n":` + strconv.Itoa(i) + `,"pad":"` + strings.Repeat("x", 500_000) + `"}`
	}
	s.reload(farSettings(settings...)...)
	s.expectDelivery(e, 0)
}
