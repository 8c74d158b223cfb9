package driver

import (
	"errors"
	"io"
	"syscall"
	"time"
)

// Errors that end a connection without blaming a message.
var (
	ErrNotLeader = errors.New("the connector is paused or has moved to another node")
	// ErrNoResponse is wrapped by the error of a timeout.
	ErrNoResponse = errors.New("no response")
	// ErrClosedBySender is the error of a Duplex's connection that the sender has closed. The
	// sender itself reports the underlying cause.
	ErrClosedBySender = errors.New("the connection was closed after a failure to send")
)

// OutageError ends a connection because of a failure that affects all messages.
type OutageError struct {
	Err   error
	Pause time.Duration // minimum delay before reconnecting
}

func (e *OutageError) Error() string { return e.Err.Error() }

// RefusalError ends a connection because one message was rejected. The message may be retried.
type RefusalError struct {
	Err   error
	Index uint16 // see Outgoing
}

func (e *RefusalError) Error() string { return e.Err.Error() }

// RequestError reports that the endpoint failed a request for an unknown cause. Unlike any other
// error from a sink, it leaves the sink usable, with no message in flight.
type RequestError struct {
	Err      error
	Messages []*Outgoing // those in the failed request
	// Rejects is true if the error blames the content. A message that was alone in the request is
	// then dead-lettered at once, unless an empty write gets the same answer.
	Rejects bool
	// IsTransient is true if the error suggests that the endpoint is slow or restarting. No message
	// then overtakes an earlier one with its key, because such an outage can end at any moment.
	IsTransient bool
	// IsOfRoute is true if the error may apply to all new messages of one route. Only the success
	// of a newer message of that route is then evidence against a message.
	IsOfRoute bool
	Answer    string // the endpoint's answer, without details that differ between requests
}

func (e *RequestError) Error() string { return e.Err.Error() }

func (e *RequestError) Unwrap() error { return e.Err }

// Advised is an error that can say which settings to check after a failed test.
type Advised interface {
	error
	Advice() string // may be empty
}

// IsClosedByPeer reports whether the endpoint closed or reset the connection.
func IsClosedByPeer(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, syscall.ECONNRESET)
}
