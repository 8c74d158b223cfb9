package main

import (
	"errors"
	"io"
	"os"

	"golang.org/x/term"
)

// passwordPrompt reads passwords from a terminal without echo. Echo is disabled before the first
// prompt is printed, because a script may send the password immediately.
type passwordPrompt struct {
	*term.Terminal
	fd  int
	old *term.State
}

// openPasswordPrompt puts the terminal in raw mode until close is called. It returns nil if in is
// not a terminal.
func openPasswordPrompt(in io.Reader, out io.Writer) (*passwordPrompt, error) {
	f, ok := in.(*os.File)
	if !ok || !term.IsTerminal(int(f.Fd())) {
		return nil, nil
	}
	a := &passwordPrompt{fd: int(f.Fd())}
	var err error
	if a.old, err = term.MakeRaw(a.fd); err != nil {
		return nil, err
	}
	a.Terminal = term.NewTerminal(struct {
		io.Reader
		io.Writer
	}{f, out}, "")
	return a, nil
}

func (p *passwordPrompt) close() { _ = term.Restore(p.fd, p.old) }

var errNoPassword = errors.New("no password was entered")

// read prints prompt and reads a password.
func (p *passwordPrompt) read(prompt string) ([]byte, error) {
	text, err := p.ReadPassword(prompt)
	if errors.Is(err, io.EOF) { // Ctrl-C, Ctrl-D
		err = errNoPassword
	}
	return []byte(text), err
}
