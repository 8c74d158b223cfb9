package target

import (
	"errors"

	"github.com/millrace-mq/millrace"
)

// Echo is the name of the enhanced authentication method that every test node offers. The other
// constants are values of the authentication data:
//
//   - If the client sends the value Right, it is accepted.
//   - If the client sends the value Ask, the server responds once with the value Question. The
//     client must then send the value Right.
//   - Any other data fails the authentication.
const (
	Echo     = "ECHO"
	Right    = "right"
	Ask      = "ask"
	Question = "question"
)

var errWrong = errors.New("wrong answer")

type echo struct{ asked bool }

func mechanisms(method string) (millrace.Mechanism, error) {
	if method != Echo {
		return nil, errors.New("no such method")
	}
	return &echo{}, nil
}

func (e *echo) Step(data []byte) (answer []byte, done bool, err error) {
	switch {
	case string(data) == Right:
		return []byte("welcome"), true, nil
	case string(data) == Ask && !e.asked:
		e.asked = true
		return []byte(Question), false, nil
	}
	return nil, false, errWrong
}
