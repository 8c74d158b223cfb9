package dashboard

import (
	"fmt"
	"net/url"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"github.com/millrace-mq/millrace/mqtt"
)

// holds waits for an expression to be true.
func (t *tab) holds(expression string, args ...any) {
	t.t.Helper()
	if !t.until(expression, args...) {
		t.t.Fatalf("it is not so that %s:\n%s", fmt.Sprintf(expression, args...), t.text())
	}
}

// copies clicks a button and returns the text that it copies. The real clipboard is not used,
// because all tabs would share it.
func (t *tab) copies(button string) string {
	t.t.Helper()
	evaluate[chromedp.Void](t, `delete document.body.dataset.copied; navigator.clipboard.writeText = async (text) => { document.body.dataset.copied = text }`)
	t.presses(button)
	t.holds(`document.body.dataset.copied`)
	return evaluate[string](t, `document.body.dataset.copied`)
}

// A topic's value from five minutes ago is two clicks from the overview, and the keyboard can also
// navigate through time.
func TestPastValuesAreEasyToReach(t *testing.T) {
	s := start(t)
	at := s.publishAndWait("plant/boiler/heat", "61.5")
	s.publishAndWait("plant/boiler/heat", "62.5")
	s.publishAndWait("plant/door", "open")
	p := open(t, s.url, "/")
	p.presses("Topics")
	p.sees("plant /", "boiler/heat 62.5", "door open")
	// Instead of waiting five minutes, advance the dashboard's clock for one click.
	evaluate[chromedp.Void](p, `{
		const fetched = fetch, now = Date.now, then = Date.parse(%q) + 300_000
		window.fetch = async (...request) => new Response(JSON.stringify({ ...await (await fetched(...request)).json(), now: new Date(then) }))
		Date.now = () => then
		window.undo = () => { window.fetch = fetched; Date.now = now }
	}`, at)
	p.holds(`/[45] min/.test(document.querySelector('.tree').innerText)`)
	p.presses("5 min ago")
	p.sees("boiler/heat 61.5", "door no data")
	p.holds(`location.hash.includes(%q)`, "at="+url.QueryEscape(at))
	evaluate[chromedp.Void](p, `undo(); document.querySelector('[name=at]').focus()`)
	p.do(chromedp.KeyEvent(kb.End))
	p.sees("Latest value", "boiler/heat 62.5")
	p.do(chromedp.KeyEvent(kb.Home))
	p.sees("boiler/heat 61.5")
	p.types("moment", "2h"+kb.Enter)
	p.sees("The selected time is before the start of the history", "boiler/heat no data")
}

// The topic tree does not present an older message as the value if the history lacks a newer one.
func TestUnknownValueIsMarked(t *testing.T) {
	s := start(t, "history.max_bytes=16MiB")
	s.publishAndWait("lamp", "off")
	// This message is too large for the history.
	s.callAPI("POST", "messages", fmt.Sprintf(`{"topic": "lamp", "payload": %q}`, strings.Repeat("x", 100_000)))
	open(t, s.url, "/topics").sees("lamp unknown (last recorded: off)")
}

// Numeric fields of several topics can be selected by path, and the plot shows their values at the
// selected time.
func TestPlot(t *testing.T) {
	s := start(t)
	s.publishAndWait("spBv1.0/hall/NBIRTH/gate", sparkplugBirth("Heat"))
	s.publishAndWait("spBv1.0/hall/NDATA/gate", sparkplugData(-9))
	at := s.publishAndWait("tank", `{"ts": 1, "level": 40, "pump": {"on": false}}`)
	s.publishAndWait("tank", `{"ts": 2, "level": 45.5, "pump": {"on": true}}`)
	p := open(t, s.url, "/topics")
	p.sees("NDATA/gate Heat=-9 C")
	p.presses("tank")
	p.sees("tank level 45.5")
	p.clicks(".numbers label:last-child")
	p.sees("tank pump.on 1")
	p.clicks(`[aria-label="Plot spBv1.0/hall/NDATA/gate"]`)
	p.sees("tank level 45.5", "NDATA/gate Heat -9")
	s.publishAndWait("tank", `{"level": 47}`)
	p.sees("tank level 47", "tank pump.on 1")
	p.clicks(fmt.Sprintf(`button:has([datetime="%s"])`, at))
	p.sees("tank level 40", "tank pump.on 0")
	got := p.copies("Copy messages as CSV")
	if !strings.HasPrefix(got, "time,topic,client,payload,encoding,ts,level,pump.on\n"+at+",tank,admin/") || !strings.HasSuffix(got, `,"{""level"": 47}",text,,47,`+"\n") {
		t.Errorf("copied:\n%s", got)
	}
	// Check that the canvas contains the second series color, which is orange in both color
	// schemes.
	const drawn = `{ const c = document.querySelector('.plot canvas'), d = c.getContext('2d').getImageData(0, 0, c.width, c.height).data
		d.some((red, i) => i %% 4 === 0 && red > d[i + 1] + 60 && d[i + 1] > d[i + 2] + 50) }`
	if !evaluate[bool](p, drawn) {
		t.Error("the second line is not drawn")
	}
}

// Two points in time are shown side by side, and the copied data cannot run as a spreadsheet
// formula.
func TestCompare(t *testing.T) {
	s := start(t)
	s.publishAndWait("door", "open")
	at := s.publishAndWait("tank", `{"level": 40.1, "rate": 3}`)
	s.publishAndWait("tank", `{"level": 40.3, "rate": 3}`)
	s.publishAndWait("door", "open")
	last := s.publishAndWait("note", "=1+1")
	p := open(t, s.url, "/topics?versus="+at+"&at="+last)
	p.sees("door open open", "note no data =1+1 new", "level +0.2")
	p.clicks("[name=differing]")
	p.misses("door")
	if got := strings.Split(p.copies("Copy as CSV"), "\n"); len(got) != 4 || got[1] != "note,,,,"+last+",'=1+1,text" {
		t.Errorf("copied: %q", got)
	}
	p.presses("Compare")
	p.misses("level +0.2")
	p.sees("door open")
}

// An operator can republish a message byte for byte. A viewer is not offered the action.
func TestPublishAgain(t *testing.T) {
	s := start(t, "admin.viewer_token=look")
	s.publishAndWait("valve", "\xffshut")
	lamp := s.connects("lamp")
	if err := lamp.SubscribeTo(t.Context(), 2, "test/#"); err != nil {
		t.Fatal(err)
	}
	p := open(t, s.url, "/topics?topic=valve")
	p.presses("Republish…")
	p.types("topic", "test/+")
	p.presses("Publish")
	p.sees("wildcards are not allowed in a topic name")
	p.types("topic", "test/valve")
	p.presses("Publish")
	p.sees("Published to test/valve")
	if got := s.received(lamp); got != "test/valve \xffshut qos 1" {
		t.Errorf("%q", got)
	}
	evaluate[chromedp.Void](p, `sessionStorage.setItem('millrace-token', 'look')`)
	p.do(chromedp.Reload())
	p.sees("viewer", "ff 73 68 75 74")
	p.misses("Republish…")
}

// If there are more topics than fit on a page, they are collapsed by level and can be found by a
// substring.
func TestManyTopics(t *testing.T) {
	s := start(t)
	c := s.connects("fleet")
	for i := range 300 {
		if err := c.Publish(t.Context(), &mqtt.Publish{QoS: 1, Topic: fmt.Appendf(nil, "site/%d/meter-%d", i%3, i), Payload: []byte("on")}); err != nil {
			t.Fatal(err)
		}
	}
	p := open(t, s.url, "/topics")
	p.sees("site /", "2 / 100 topics")
	p.presses("1 /")
	p.sees("all / site / 1", "meter-298 on")
	p.presses("all")
	p.sees("2 / 100 topics")
	p.types("contains", "R-299")
	p.sees("site/2/meter-299 on")
}

// A large tree opens with its levels folded.
func TestTopicLevelsFold(t *testing.T) {
	s := start(t)
	c := s.connects("fleet")
	for i := range 60 {
		if err := c.Publish(t.Context(), &mqtt.Publish{QoS: 1, Topic: fmt.Appendf(nil, "site/%d/meter-%d", i%3, i), Payload: []byte("on")}); err != nil {
			t.Fatal(err)
		}
	}
	s.publishAndWait("door", "open")
	p := open(t, s.url, "/topics")
	p.sees("door open", "site /", "2 /")
	p.misses("meter-")
	p.clicks(`[aria-label="Expand site/1"]`)
	p.sees("meter-58 on")
	p.saveScreenshots("topics")
	p.clicks(`[aria-label="Expand site"]`)
	p.misses("meter-58", "2 /")
}

func TestWithoutHistory(t *testing.T) {
	s := start(t, "history.enabled=false")
	s.callAPI("POST", "messages", `{"topic": "lamp", "payload": "is on", "retain": true}`)
	p := open(t, s.url, "/topics")
	p.sees("--set history.enabled=true")
	p.presses("Show")
	p.sees("is on")
}

// The topic view shows a notice if messages are missing from the history.
func TestGapsAreShown(t *testing.T) {
	s := start(t, "history.topics.small.filters=[cam/#]", "history.topics.small.max_bytes=800")
	s.publishAndWait("cam/door", "a picture")
	s.callAPI("POST", "messages", `{"topic": "cam/door", "payload": "`+strings.Repeat("large", 100)+`"}`)
	s.publishAndWait("lamp", "on")
	open(t, s.url, "/topics?topic=cam/door").sees("a picture", "may be missing: messages were not recorded because the history was full")
}
