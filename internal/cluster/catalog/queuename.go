package catalog

import (
	"errors"
	"strings"

	"github.com/millrace-mq/millrace/internal/config"
	"github.com/millrace-mq/millrace/internal/protocol/tenant"
)

// maxName is the maximum length of a queue name, in bytes.
const maxName = 128

// DeadLetterSuffix is appended to a queue's name to form the name of its dead-letter queue.
const DeadLetterSuffix = config.DeadLetterSuffix

// History is the name of the internal queue that stores the message history. It is hidden from
// clients and operators; see queues.Set.History.
const History = ".history"

// HistoryDeletions is the name of the document that lists the messages to hide from history
// queries.
const HistoryDeletions = "history.forgotten"

// Bans and APIKeys are the names of the documents that list the bans and the admin API's keys.
const Bans, APIKeys = "bans", "api-keys"

// Losses is the name of the document that lists the recent losses of acknowledged messages.
const Losses = "losses"

// ErrName means that a queue name is invalid.
var ErrName = errors.New("queue: a queue name must be 1 to 128 characters from A-Z a-z 0-9 . _ -")

// CheckName returns ErrName if name is not a valid queue name. DeadLetterSuffix does not count
// towards the length limit, and neither does the prefix TENANT: of a tenant's queue.
func CheckName(name string) error {
	_, name = tenant.SplitQueue(name)
	if len(strings.TrimSuffix(name, DeadLetterSuffix)) > maxName {
		return ErrName
	}
	return checkName(name)
}

func checkName[T string | []byte](name T) error {
	if s := string(name); s == "" || s == "." || s == ".." { // these have special meanings in paths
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

// IsDeadLetterQueue reports whether name is the name of a dead-letter queue. A dead-letter queue
// has no dead-letter queue of its own.
func IsDeadLetterQueue(name string) bool {
	return strings.HasSuffix(name, DeadLetterSuffix) && !IsBacklog(name)
}
