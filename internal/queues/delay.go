package queues

import (
	"errors"
	"time"
)

// ErrDelay is the error of Set.ParseDelay.
var ErrDelay = errors.New("must be a duration such as 5s or 2h, or a time such as 2027-03-01T06:00:00Z")

// ParseDelay returns the node time before which a message must not be delivered. text is a duration
// from now, or a time in the format of RFC 3339. A time in the past causes no delay.
func (s *Set) ParseDelay(text string, now int64) (notBefore int64, err error) {
	if d, err := time.ParseDuration(text); err == nil && d >= 0 {
		return now + d.Milliseconds(), nil
	}
	at, err := time.Parse(time.RFC3339, text)
	if err != nil {
		return 0, ErrDelay
	}
	return max(now, s.Clock().FromDate(at)), nil
}
