package catalog

import (
	"errors"
	"strings"
)

// maxName bounds the name of a queue, in bytes.
const maxName = 128

// DeadLetterSuffix makes the name of a queue's dead-letter queue.
const DeadLetterSuffix = ".dlq"

// History is the name of the queue with what was published. Clients and operators have none of that
// name: see queues.Set.History.
const History = ".history"

// Forgotten is the name of the document that says what of it nobody is to see any more.
const Forgotten = "history.forgotten"

// ErrName: it is no name for a queue.
var ErrName = errors.New("queue: a queue's name is 1 to 128 of A-Z a-z 0-9 . _ -")

// CheckName tells whether a queue may have the name. Names of dead-letter queues may be longer by
// their suffix.
func CheckName(name string) error {
	if len(strings.TrimSuffix(name, DeadLetterSuffix)) > maxName {
		return ErrName
	}
	return checkName(name)
}

func checkName[T string | []byte](name T) error {
	if s := string(name); s == "" || s == "." || s == ".." { // these mean other things in paths
		return ErrName
	}
	for i := range len(name) {
		switch c := name[i]; {
		case 'a' <= c && c <= 'z', 'A' <= c && c <= 'Z', '0' <= c && c <= '9', c == '.', c == '_', c == '-':
		default:
			return ErrName
		}
	}
	return nil
}

// IsDeadLetterQueue tells whether the name is that of a dead-letter queue. Such a queue has none of
// its own.
func IsDeadLetterQueue(name string) bool { return strings.HasSuffix(name, DeadLetterSuffix) }
