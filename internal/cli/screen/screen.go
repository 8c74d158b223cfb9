// Package screen runs a full-screen terminal UI that redraws periodically and handles key presses.
// It writes only the cells that changed, to avoid flicker. Colors come from the terminal's palette
// so that they suit the user's background; NO_COLOR disables them.
package screen

import (
	"context"
	"fmt"
	"time"

	"github.com/gdamore/tcell/v3"
)

// Page is a full-screen view. Run calls its methods from a single goroutine.
type Page interface {
	// Draw draws the whole page.
	Draw(c *Canvas)
	// Key handles a key press and returns false to quit. key is a character or one of Up, Down,
	// Left, Right, Home, End, PgUp, PgDn, Enter, Esc, Tab and Backspace.
	Key(key string) bool
}

// Run shows p on the terminal until its Key method returns false or ctx is canceled. It redraws
// after every key press and at the given interval. On Ctrl-C it returns context.Canceled.
func Run(ctx context.Context, p Page, every time.Duration) error {
	s, err := tcell.NewScreen(tcell.OptSanitizeContent(true))
	if err == nil {
		err = s.Init()
	}
	if err != nil {
		return fmt.Errorf("failed to initialize the terminal: %w", err)
	}
	defer s.Fini()
	for r, plain := range plainRunes {
		s.RegisterRuneFallback(r, plain)
	}
	s.HideCursor()
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		c := &Canvas{screen: s, colours: s.Colors() > 0}
		c.Width, c.Height = s.Size()
		s.Clear()
		p.Draw(c)
		s.Show()
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-tick.C:
		case e := <-s.EventQ():
			switch e := e.(type) {
			case *tcell.EventResize:
				s.Sync()
			case *tcell.EventKey:
				switch key := keyName(e); key {
				case "Ctrl-C":
					return context.Canceled
				case "Ctrl-L":
					s.Sync()
				default:
					if !p.Key(key) {
						return nil
					}
				}
			}
		}
	}
}

// keyName converts a key event to the name that is passed to Page.Key.
func keyName(e *tcell.EventKey) string {
	switch e.Key() {
	case tcell.KeyCtrlC:
		return "Ctrl-C"
	case tcell.KeyCtrlL:
		return "Ctrl-L"
	case tcell.KeyRune:
		return e.Str()
	}
	return tcell.KeyNames[e.Key()]
}
