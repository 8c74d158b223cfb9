package main

import (
	"errors"
	"io"
	"os"

	"golang.org/x/term"
)

// passwordPrompt is a terminal that shows nothing of what is typed. That holds before a question is
// there, since programs answer at once.
type passwordPrompt struct {
	*term.Terminal
	fd  int
	old *term.State
}

// openAsking takes the terminal that in is; nil: it is none. close gives it back.
func openAsking(in io.Reader, out io.Writer) (*passwordPrompt, error) {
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

func (a *passwordPrompt) close() { _ = term.Restore(a.fd, a.old) }

var errNotAnswered = errors.New("no password was typed")

// read asks for a password.
func (a *passwordPrompt) read(prompt string) ([]byte, error) {
	text, err := a.ReadPassword(prompt)
	if errors.Is(err, io.EOF) { // Ctrl-C, Ctrl-D
		err = errNotAnswered
	}
	return []byte(text), err
}
