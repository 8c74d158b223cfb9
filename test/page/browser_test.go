package page

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/log"
	"github.com/chromedp/cdproto/network"
	"github.com/chromedp/cdproto/runtime"
	"github.com/chromedp/chromedp"
)

// patience bounds what is waited for.
const patience = 30 * time.Second

var browser struct { // one for all tests, in which each has a tab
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

func program() string {
	for _, name := range []string{os.Getenv("CHROMIUM"), "chromium", "chromium-browser", "google-chrome"} {
		if path, err := exec.LookPath(name); err == nil {
			return path
		}
	}
	return ""
}

func launch() {
	options := append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.ExecPath(program()), chromedp.Flag("disable-quic", true), chromedp.Flag("disable-component-update", true), chromedp.StartTimeout(patience))
	if os.Geteuid() == 0 {
		options = append(options, chromedp.NoSandbox) // it does not start as root otherwise
	}
	allocator, end := chromedp.NewExecAllocator(context.Background(), options...)
	ctx, quit := chromedp.NewContext(allocator)
	browser.ctx, browser.close = ctx, func() { quit(); end() }
	browser.err = chromedp.Do(ctx)
}

// A tab is a view of a node. Each of its methods ends the test if what it is for does not happen.
type tab struct {
	t    *testing.T
	ctx  context.Context
	base string

	mu     sync.Mutex
	faults []string // what the browser found wrong: scripts that failed, what the policy forbade
}

// open opens the page of a node at an address such as /queues.
func open(t *testing.T, base, route string) *tab {
	t.Helper()
	switch {
	case testing.Short():
		t.Skip("a browser takes seconds to start")
	case program() == "" && os.Getenv("CI") == "true":
		t.Fatal("no Chromium: scripts/deps installs it")
	case program() == "":
		t.Skip("no Chromium here, nor where CHROMIUM says (make deps installs it)")
	}
	if browser.Do(launch); browser.err != nil {
		t.Fatal(browser.err)
	}
	ctx, closeTab := chromedp.NewContext(browser.ctx)
	// the tab lives as long as the context that it was opened with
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

// shoot keeps a picture of a test that failed.
func (p *tab) shoot(ctx context.Context) {
	shot, err := chromedp.Run(ctx, chromedp.CaptureScreenshot())
	if err != nil {
		return
	}
	if file, err := os.CreateTemp("", "page-*.png"); err == nil {
		_, _ = file.Write(shot)
		_ = file.Close()
		p.t.Log("what the page showed:", file.Name())
	}
}

// watch notes what must not happen on any page.
func (p *tab) watch(event any) {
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
		if !strings.HasPrefix(e.Request.URL, p.base+"/") { // a WebSocket has events of its own
			fault = "something is loaded from outside: " + e.Request.URL
		}
	}
	if fault != "" {
		p.mu.Lock()
		p.faults = append(p.faults, fault)
		p.mu.Unlock()
	}
}

// step bounds one thing that the browser is asked. A whole test has no bound: on a busy machine
// one of many steps takes minutes.
func (p *tab) step() (context.Context, context.CancelFunc) {
	return context.WithTimeout(p.ctx, 4*patience)
}

func (p *tab) do(steps ...chromedp.Action[chromedp.Void]) {
	p.t.Helper()
	ctx, cancel := p.step()
	defer cancel()
	if err := chromedp.Do(ctx, steps...); err != nil {
		p.t.Fatal(err)
	}
}

// evaluate gives what an expression is, once a promise is kept.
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

// until waits for an expression to be true, as the page changes. (Poll of chromedp builds a
// function from text, which the page's policy forbids.)
func (p *tab) until(expression string, args ...any) bool {
	p.t.Helper()
	return evaluate[bool](p, `new Promise((resolve) => {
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
	})`, fmt.Sprintf(expression, args...), (patience / 2).Milliseconds())
}

const shown = `document.body.innerText.replace(/\s+/g, ' ').includes(%q)`

// sees waits until the page shows each text, however it is broken into lines.
func (p *tab) sees(texts ...string) {
	p.t.Helper()
	for _, text := range texts {
		if !p.until(shown, text) {
			p.t.Fatalf("the page does not show %q, but:\n%s", text, p.text())
		}
	}
}

// misses waits until the page shows none of the texts.
func (p *tab) misses(texts ...string) {
	p.t.Helper()
	for _, text := range texts {
		if !p.until("!"+shown, text) {
			p.t.Fatalf("the page still shows %q:\n%s", text, p.text())
		}
	}
}

func (p *tab) text() string { return evaluate[string](p, `document.body.innerText`) }

// within is what the user can reach: the dialog, if one is open.
const within = `(document.querySelector('dialog[open]') ?? document)`

// acts waits until an expression finds an element, and runs statements on it as e. Both happen in
// one turn of the page, which may draw itself anew between any two.
func (p *tab) acts(finds, statements string) bool {
	p.t.Helper()
	return p.until(`((e) => { if (e) { %s } return e })(%s)`, statements, finds)
}

// presses presses the button, or follows the link, with a text.
func (p *tab) presses(name string) {
	p.t.Helper()
	const named = `[...` + within + `.querySelectorAll('button, a')].find((e) => e.innerText.trim() === %q && !e.disabled)`
	if !p.acts(fmt.Sprintf(named, name), `e.click()`) {
		p.t.Fatalf("nothing to press is named %q:\n%s", name, p.text())
	}
}

// clicks clicks what a selector finds.
func (p *tab) clicks(selector string) {
	p.t.Helper()
	if !p.acts(fmt.Sprintf(`document.querySelector(%q)`, selector), `e.click()`) {
		p.t.Fatalf("nothing to click is %q:\n%s", selector, p.text())
	}
}

// types types a text into the field with a name.
func (p *tab) types(field, text string) {
	p.t.Helper()
	if !p.acts(within+`.querySelector('[name=`+field+`]')`, `e.focus(); e.select()`) {
		p.t.Fatalf("no field is named %q:\n%s", field, p.text())
	}
	p.do(chromedp.KeyEvent(text))
}

// goes goes to an address of the page.
func (p *tab) goes(route string) {
	p.t.Helper()
	evaluate[chromedp.Void](p, `location.hash = %q`, "#"+route)
}
