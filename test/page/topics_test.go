package page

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
func (p *tab) holds(expression string, args ...any) {
	p.t.Helper()
	if !p.until(expression, args...) {
		p.t.Fatalf("it is not so that %s:\n%s", fmt.Sprintf(expression, args...), p.text())
	}
}

// copies presses a button, and gives what it puts on the clipboard, which all tabs would share.
func (p *tab) copies(button string) string {
	p.t.Helper()
	evaluate[chromedp.Void](p, `delete document.body.dataset.copied; navigator.clipboard.writeText = async (text) => { document.body.dataset.copied = text }`)
	p.presses(button)
	p.holds(`document.body.dataset.copied`)
	return evaluate[string](p, `document.body.dataset.copied`)
}

// What a topic said five minutes ago is two clicks from the first page, and the keyboard goes
// through time as well.
func TestFiveMinutesAgo(t *testing.T) {
	s := start(t)
	then := s.says("plant/boiler/heat", "61.5")
	s.says("plant/boiler/heat", "62.5")
	s.says("plant/door", "open")
	p := open(t, s.url, "/")
	p.presses("Topics")
	p.sees("plant /", "boiler/heat 62.5", "door open")
	// Nobody waits five minutes: for one click the page's clock says that they have passed.
	evaluate[chromedp.Void](p, `{
		const fetched = fetch, now = Date.now, then = Date.parse(%q) + 300_000
		window.fetch = async (...request) => new Response(JSON.stringify({ ...await (await fetched(...request)).json(), now: new Date(then) }))
		Date.now = () => then
		window.undo = () => { window.fetch = fetched; Date.now = now }
	}`, then)
	p.holds(`/[45] min/.test(document.querySelector('.tree').innerText)`)
	p.presses("5 min ago")
	p.sees("boiler/heat 61.5", "door nothing yet")
	p.holds(`location.hash.includes(%q)`, "at="+url.QueryEscape(then))
	evaluate[chromedp.Void](p, `undo(); document.querySelector('[name=at]').focus()`)
	p.do(chromedp.KeyEvent(kb.End))
	p.sees("Last said", "boiler/heat 62.5")
	p.do(chromedp.KeyEvent(kb.Home))
	p.sees("boiler/heat 61.5")
	p.types("moment", "2h"+kb.Enter)
	p.sees("That is before the history begins", "boiler/heat nothing yet")
}

// Numbers are picked by their paths, of several topics, and the plot says them as of the moment.
func TestPlot(t *testing.T) {
	s := start(t)
	s.says("spBv1.0/hall/NBIRTH/gate", sparkplugBirth("Heat"))
	s.says("spBv1.0/hall/NDATA/gate", sparkplugData(-9))
	then := s.says("tank", `{"ts": 1, "level": 40, "pump": {"on": false}}`)
	s.says("tank", `{"ts": 2, "level": 45.5, "pump": {"on": true}}`)
	p := open(t, s.url, "/topics")
	p.sees("NDATA/gate Heat=-9 C")
	p.presses("tank")
	p.sees("tank level 45.5")
	p.clicks(".numbers label:last-child")
	p.sees("tank pump.on 1")
	p.clicks(`[aria-label="Plot spBv1.0/hall/NDATA/gate"]`)
	p.sees("tank level 45.5", "NDATA/gate Heat -9")
	s.says("tank", `{"level": 47}`)
	p.sees("tank level 47", "tank pump.on 1")
	p.clicks(fmt.Sprintf(`button:has([datetime="%s"])`, then))
	p.sees("tank level 40", "tank pump.on 0")
	got := p.copies("Copy messages as CSV")
	if !strings.HasPrefix(got, "time,topic,client,payload,ts,level,pump.on\n"+then+",tank,admin/") || !strings.HasSuffix(got, `,"{""level"": 47}",,47,`+"\n") {
		t.Errorf("copied:\n%s", got)
	}
	// the second colour, which is orange in light and dark, is on the canvas
	const drawn = `{ const c = document.querySelector('.plot canvas'), d = c.getContext('2d').getImageData(0, 0, c.width, c.height).data
		d.some((red, i) => i %% 4 === 0 && red > d[i + 1] + 60 && d[i + 1] > d[i + 2] + 50) }`
	if !evaluate[bool](p, drawn) {
		t.Error("the second line is not drawn")
	}
}

// Two moments stand side by side, and what is copied of them cannot run in a spreadsheet.
func TestCompare(t *testing.T) {
	s := start(t)
	s.says("door", "open")
	then := s.says("tank", `{"level": 40.1, "rate": 3}`)
	s.says("tank", `{"level": 40.3, "rate": 3}`)
	s.says("door", "open")
	last := s.says("note", "=1+1")
	p := open(t, s.url, "/topics?versus="+then+"&at="+last)
	p.sees("door open open", "note nothing yet =1+1 new", "level +0.2")
	p.clicks("[name=differing]")
	p.misses("door")
	if got := strings.Split(p.copies("Copy as CSV"), "\n"); len(got) != 4 || got[1] != "note,,,"+last+",'=1+1" {
		t.Errorf("copied: %q", got)
	}
	p.presses("Compare")
	p.misses("level +0.2")
	p.sees("door open")
}

// An operator publishes a message again, byte for byte; a viewer is not offered to.
func TestPublishAgain(t *testing.T) {
	s := start(t, "admin.viewer_token=look")
	s.says("valve", "\xffshut")
	lamp := s.connects("lamp")
	if err := lamp.SubscribeTo(t.Context(), 2, "test/#"); err != nil {
		t.Fatal(err)
	}
	p := open(t, s.url, "/topics?topic=valve")
	p.presses("again…")
	p.types("topic", "test/+")
	p.presses("Publish")
	p.sees("Topic:")
	p.types("topic", "test/valve")
	p.presses("Publish")
	p.sees("Published to test/valve")
	if got := s.received(lamp); got != "test/valve \xffshut qos 1" {
		t.Errorf("%q", got)
	}
	evaluate[chromedp.Void](p, `sessionStorage.setItem('millrace-token', 'look')`)
	p.do(chromedp.Reload())
	p.sees("viewer", "ff 73 68 75 74")
	p.misses("again…")
}

// More topics than a page has are folded into their levels, and found by a part of their names.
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

func TestWithoutHistory(t *testing.T) {
	s := start(t, "history.enabled=false")
	s.asks("POST", "messages", `{"topic": "lamp", "payload": "is on", "retain": true}`)
	p := open(t, s.url, "/topics")
	p.sees("--set history.enabled=true")
	p.presses("Show")
	p.sees("is on")
}

// Who looks at a topic is told that some of its messages are not there.
func TestGapsAreShown(t *testing.T) {
	s := start(t, "history.topics.small.filters=[cam/#]", "history.topics.small.max_bytes=800")
	s.says("cam/door", "a picture")
	s.asks("POST", "messages", `{"topic": "cam/door", "payload": "`+strings.Repeat("large", 100)+`"}`)
	s.says("lamp", "on")
	open(t, s.url, "/topics?topic=cam/door").sees("a picture", "may be missing: a client published more than")
}
