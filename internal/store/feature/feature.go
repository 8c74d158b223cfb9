// Package feature defines feature levels. In a cluster whose nodes run different versions, feature
// levels prevent a node from writing a replicated command that another node cannot apply.
//
// Every binary supports the levels up to Supported. The catalog stores the level of the cluster,
// which rises when every node supports a higher one and never falls. Code that proposes a new kind
// of command, flag or setting must first check replicas.Controller.Allows.
package feature

import (
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/internal/config"
)

// Level identifies a set of replicated commands and settings. Each level includes the lower ones.
// The numbers are stored, so their meaning never changes.
type Level int

// The feature levels. New features may be added to a level until that level has been included in a
// release.
const (
	// Base is the level of the first release.
	Base Level = 0
	// Keep makes the default limits of stored messages follow the disk, and closes the other ways
	// in which Base loses acknowledged messages by default.
	Keep Level = 1

	// latest is the highest of the levels above.
	latest = Keep
)

// supported is constant after initialization.
var supported = func() Level {
	level := latest
	for _, key := range config.QueueKeys() {
		level = max(level, ofQueueSetting(key))
	}
	return level + testLevels
}()

// Supported returns the highest level that this binary can apply.
func Supported() Level { return supported }

// ofQueueSetting returns the level that introduced a queue setting. If no level was assigned to the
// setting, it returns a level that is higher than any defined level. The setting is then never sent
// to a node that does not support it.
func ofQueueSetting(key string) Level {
	if level, ok := config.QueueSettingLevel(key); ok {
		return Level(level)
	}
	return latest + 1
}

// OfQueue returns the level that is needed to store q, and the key of a setting that needs it.
// Settings at their zero value need no level. The key is empty for Base.
func OfQueue(q *config.Queue) (level Level, key string) {
	for _, k := range q.NonZeroKeys() {
		if l := ofQueueSetting(k); l > level {
			level, key = l, k
		}
	}
	return level, key
}

var (
	// ErrNotEnabled means that a command was not proposed because the cluster's level is too low.
	ErrNotEnabled = errors.New("feature not enabled")
	// ErrUnsupported means that this binary cannot apply committed data. The replica must stop,
	// because skipping the data would make it diverge from the other replicas.
	ErrUnsupported = errors.New("unsupported replicated data")
)

// Unsupported returns an ErrUnsupported that wraps cause. Its text tells the operator which version
// to run. The parameter needed is the level that the data declares, or Base if it declares none.
func Unsupported(needed Level, cause error) error {
	return fmt.Errorf("%w: %w: this version supports feature level %d; run a version of Millrace that supports level %d or higher (see millrace version)",
		ErrUnsupported, cause, supported, max(needed, supported+1))
}
