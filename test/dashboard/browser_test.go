package dashboard

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"

	"github.com/millrace-mq/millrace/test/support/need"
)

// testTimeout is the timeout for expected events.
const testTimeout = 30 * time.Second

var browser struct { // shared by all tests; each test opens its own tab
	sync.Once
	ctx   context.Context
	close func()
	err   error
}

func TestMain(m *testing.M) {
	code := m.Run()
	if browser.close != nil {
		browser.close()
	}
	os.Exit(code)
}

func launch(program string) {
	options := append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.ExecPath(program), chromedp.Flag("disable-quic", true), chromedp.Flag("disable-component-update", true), chromedp.StartTimeout(testTimeout))
	// The sandbox does not start as root or without user namespaces. The browser loads only the
	// dashboard under test.
	options = append(options, chromedp.NoSandbox)
	allocator, end := chromedp.NewExecAllocator(context.Background(), options...)
	ctx, quit := chromedp.NewContext(allocator)
	browser.ctx, browser.close = ctx, func() { quit(); end() }
	browser.err = chromedp.Do(ctx)
}

// A tab is a browser tab that shows a node's dashboard. Its methods fail the test if they do not
// succeed.
type tab struct {
	t    *testing.T
	ctx  context.Context
	base string

	mu     sync.Mutex
	faults []string // script errors and Content Security Policy violations
}

// open opens a node's dashboard at a route such as /queues.
func open(t *testing.T, base, route string) *tab {
	t.Helper()
	program := need.Program(t, cmp.Or(os.Getenv("CHROMIUM"), "chromium"), "chromium-browser", "google-chrome")
	if browser.Do(func() { launch(program) }); browser.err != nil {
		t.Fatal(browser.err)
	}
	ctx, closeTab := chromedp.NewContext(browser.ctx)
	// Open the tab with ctx, because the tab closes when the context of its first action ends.
	if err := chromedp.Do(ctx); err != nil {
		t.Fatal(err)
	}
	p := &tab{t: t, ctx: ctx, base: base}
	t.Cleanup(func() {
		if t.Failed() {
			p.shoot(ctx)
		}
		closeTab()
		p.mu.Lock()
		defer p.mu.Unlock()
		for _, f := range p.faults {
			t.Error(f)
		}
	})
	if err := chromedp.Listen(ctx, p.watch); err != nil {
		t.Fatal(err)
	}
	p.do(chromedp.Navigate(base+"/#"+route), chromedp.WaitVisible(chromedp.CSS("h1")))
	return p
}

// shoot saves a screenshot of a failed test.
func (t *tab) shoot(ctx context.Context) {
	shot, err := chromedp.Run(ctx, chromedp.CaptureScreenshot())
	if err != nil {
		return
	}
	if file, err := os.CreateTemp("", "page-*.png"); err == nil {
		_, _ = file.Write(shot)
		_ = file.Close()
		t.t.Log("what the page showed:", file.Name())
	}
}

// watch records browser events that must not occur on any page.
func (t *tab) watch(event any) {
	fault := ""
	switch e := event.(type) {
	case *runtime.EventExceptionThrown:
		fault = "a script failed: " + e.ExceptionDetails.Text
		if e.ExceptionDetails.Exception != nil {
			fault += " " + e.ExceptionDetails.Exception.Description
		}
	case *log.EventEntryAdded:
		if e.Entry.Source == "security" || e.Entry.Source == "violation" {
			fault = "the browser says: " + e.Entry.Text
		}
	case *network.EventRequestWillBeSent:
		// WebSocket connections have separate events. The browser's date picker has an inline icon.
		if !strings.HasPrefix(e.Request.URL, t.base+"/") && !strings.HasPrefix(e.Request.URL, "data:image/svg") {
			fault = "something is loaded from outside: " + e.Request.URL
		}
	}
	if fault != "" {
		t.mu.Lock()
		t.faults = append(t.faults, fault)
		t.mu.Unlock()
	}
}

// step returns a context that limits one browser action. The test as a whole has no timeout,
// because a test with many steps takes minutes on a busy machine.
func (t *tab) step() (context.Context, context.CancelFunc) {
	return context.WithTimeout(t.ctx, 4*testTimeout)
}

func (t *tab) do(steps ...chromedp.Action[chromedp.Void]) {
	t.t.Helper()
	ctx, cancel := t.step()
	defer cancel()
	if err := chromedp.Do(ctx, steps...); err != nil {
		t.t.Fatal(err)
	}
}

// evaluate returns the value of a JavaScript expression, awaiting it if it is a promise.
func evaluate[T any](p *tab, expression string, args ...any) T {
	p.t.Helper()
	ctx, cancel := p.step()
	defer cancel()
	v, err := chromedp.Run(ctx, chromedp.Evaluate[T](fmt.Sprintf(expression, args...), chromedp.EvalAwaitPromise))
	if err != nil {
		p.t.Fatal(err)
	}
	return v
}

// until waits for an expression to become true. It avoids chromedp.Poll, which builds a function
// from a string and so violates the dashboard's content security policy.
func (t *tab) until(expression string, args ...any) bool {
	t.t.Helper()
	return evaluate[bool](t, `new Promise((resolve) => {
		const look = () => {
			if (!(%s)) return
			observer.disconnect()
			clearTimeout(timer)
			resolve(true)
		}
		const observer = new MutationObserver(look)
		const timer = setTimeout(() => { observer.disconnect(); resolve(false) }, %d)
		observer.observe(document, { subtree: true, childList: true, characterData: true, attributes: true })
		look()
	})`, fmt.Sprintf(expression, args...), (testTimeout / 2).Milliseconds())
}

const shown = `document.body.innerText.replace(/\s+/g, ' ').includes(%q)`

// sees waits until the page shows each text, ignoring line breaks.
func (t *tab) sees(texts ...string) {
	t.t.Helper()
	for _, text := range texts {
		if !t.until(shown, text) {
			t.t.Fatalf("the page does not show %q, but:\n%s", text, t.text())
		}
	}
}

// misses waits until the page shows none of the texts.
func (t *tab) misses(texts ...string) {
	t.t.Helper()
	for _, text := range texts {
		if !t.until("!"+shown, text) {
			t.t.Fatalf("the page still shows %q:\n%s", text, t.text())
		}
	}
}

func (t *tab) text() string { return evaluate[string](t, `document.body.innerText`) }

// within selects the part of the page that the user can interact with: the open dialog, or else the
// document.
const within = `(document.querySelector('dialog[open]') ?? document)`

// acts waits until an expression finds an element, and runs statements with the element bound to e.
// Both happen in one JavaScript task, because the page may re-render between tasks.
func (t *tab) acts(finds, statements string) bool {
	t.t.Helper()
	return t.until(`((e) => { if (e) { %s } return e })(%s)`, statements, finds)
}

// presses clicks the button or link with the given text.
func (t *tab) presses(name string) {
	t.t.Helper()
	const named = `[...` + within + `.querySelectorAll('button, a')].find((e) => e.innerText.trim() === %q && !e.disabled)`
	if !t.acts(fmt.Sprintf(named, name), `e.click()`) {
		t.t.Fatalf("nothing to press is named %q:\n%s", name, t.text())
	}
}

// clicks clicks the element that matches a selector.
func (t *tab) clicks(selector string) {
	t.t.Helper()
	if !t.acts(fmt.Sprintf(`document.querySelector(%q)`, selector), `e.click()`) {
		t.t.Fatalf("nothing to click is %q:\n%s", selector, t.text())
	}
}

// types enters text into the named field.
func (t *tab) types(field, text string) {
	t.t.Helper()
	if !t.acts(within+`.querySelector('[name=`+field+`]')`, `e.focus(); e.select()`) {
		t.t.Fatalf("no field is named %q:\n%s", field, t.text())
	}
	t.do(chromedp.KeyEvent(text))
}

// resizes changes the width of the window.
func (t *tab) resizes(width int64) {
	t.t.Helper()
	t.do(chromedp.EmulateViewport(width, 1100))
}

// goes navigates to a route of the dashboard.
func (t *tab) goes(route string) {
	t.t.Helper()
	evaluate[chromedp.Void](t, `location.hash = %q`, "#"+route)
}
